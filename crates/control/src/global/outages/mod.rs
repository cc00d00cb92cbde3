//! Records the outages of regions, from their changes of status and from the routers' observations.
//!
//! # Invariants
//!
//! - A change of status is recorded by its own log entry, so recording neither delays it nor makes it fail.
//! - Observations of one region with the same `restored_ms` and overlapping times belong to one outage.
//! - An outage whose routers have vanished expires. A router can reopen it until the region has a newer one.
//! - Nothing is stored before [`OutageCommand::Begin`].
//!
//! Tested by `tests.rs`.

#[cfg(test)]
mod tests;

use super::operations::Kind;
use super::{CommandResult, Done, GlobalState, Refusal, RegionRecord, RegionStatus};
use crate::collections::shared::Shared;
use crate::outages::{Copies, DrillMark, History, Impact, Observation, Outage, Return, Stranded};
use crate::table::ReplicaStatus;
use serde::{Deserialize, Serialize};

/// A cluster that begins to record within this time of its creation, without an earlier change of status, has a complete
/// history.
const CREATION_MS_MAX: u64 = 60_000;
/// For this long after a region has returned by itself, a failback still belongs to that outage.
const LATE_FAILBACK_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutageCommand {
    /// Begins the recording. Repeating it changes nothing.
    Begin {
        at_ms: u64,
    },
    Observe(Observation),
    /// A router still does not use the region of this outage.
    Confirm {
        outage: String,
        at_ms: u64,
    },
    /// Ends an overdue outage. The proposer has checked that its region responds.
    Expire {
        outage: String,
        at_ms: u64,
    },
    CountStranded {
        outage: String,
        stranded: Stranded,
    },
}

impl GlobalState {
    pub fn outages(&self) -> &History {
        &self.outages
    }

    pub fn records_outages(&self) -> bool {
        self.outages.recorded_since_ms.is_some()
    }

    /// Whether committing an observation would change the history.
    pub fn lacks_observation(&self, observation: &Observation) -> bool {
        let mut next = self.clone();
        next.observe(observation);
        next.outages != self.outages
    }

    /// The command that keeps the outage of an open observation from expiring, if one is due.
    pub fn outage_confirmation(
        &self,
        observation: &Observation,
        at_ms: u64,
    ) -> Option<OutageCommand> {
        let outage = &self.outages.outages[self.latest_outage(&observation.region)?];
        let is_due = observation.ended_ms.is_none()
            && outage.observations.contains_key(&observation.id)
            && outage.needs_confirmation(at_ms);
        is_due.then(|| OutageCommand::Confirm { outage: outage.id.clone(), at_ms })
    }

    fn latest_outage(&self, region: &str) -> Option<usize> {
        self.outages.outages.iter().rposition(|it| it.region == region)
    }

    pub(super) fn change_outages(&mut self, command: &OutageCommand) -> CommandResult {
        match command {
            OutageCommand::Begin { at_ms } => self.begin_recording(*at_ms),
            OutageCommand::Observe(_) if !self.records_outages() => {
                return Err(Refusal::NotFinalized);
            }
            OutageCommand::Observe(observation) => self.observe(observation),
            OutageCommand::Confirm { outage, at_ms } => self.confirm_outage(outage, *at_ms),
            OutageCommand::Expire { outage, at_ms } => self.expire_outage(outage, *at_ms),
            OutageCommand::CountStranded { outage, stranded } => {
                self.record_stranded(outage, stranded);
            }
        }
        Ok(Done::Changed)
    }

    fn begin_recording(&mut self, at_ms: u64) {
        if self.records_outages() {
            return;
        }
        let created_ms = self.cluster.as_ref().map_or(0, |cluster| cluster.created_ms);
        let is_new = at_ms.saturating_sub(created_ms) <= CREATION_MS_MAX
            && self.regions.values().all(|region| region.epoch == 1);
        self.outages.recorded_since_ms = Some(if is_new { created_ms } else { at_ms });
        for (name, region) in self.regions.clone() {
            // A removed region stays Lost.
            if !region.status.is_active() && self.nodes_of(&name).next().is_some() {
                self.record_outage_status(&name, &region.status, region.since_ms);
            }
        }
    }

    /// Records that a region is about to get the status `to`. For an Active region, `Active` is the end of a failback.
    pub(super) fn record_outage_status(&mut self, name: &str, to: &RegionStatus, at_ms: u64) {
        let Some(region) = self.regions.get(name).filter(|_| self.records_outages()).cloned()
        else {
            return;
        };
        let failback_began_ms =
            self.running_operation(name, Kind::Failback).map(|it| it.started_ms);
        let is_draining = matches!(region.status, RegionStatus::Draining { .. });
        let began_ms = match to {
            RegionStatus::Lost => self.last_heard_ms(name),
            RegionStatus::Active => failback_began_ms,
            RegionStatus::Draining { .. } | RegionStatus::Evacuated | RegionStatus::Recovering => {
                None
            }
        };
        let began_ms = began_ms.unwrap_or(at_ms).min(at_ms);
        let is_failback_of_active = region.status.is_active() && to.is_active();
        let continued = self.outages.outages.iter().rposition(|outage| {
            outage.region == name
                && (outage.ended_ms().is_none()
                    || is_failback_of_active && awaits_late_failback(outage, at_ms))
        });
        let index =
            continued.unwrap_or_else(|| self.add_outage(name, Absence::of(&region), began_ms));
        self.change_outage(index, |outage| match to {
            RegionStatus::Draining { .. } => {
                outage.drain_began_ms.get_or_insert(at_ms);
                outage.drain_undone_ms = None;
            }
            RegionStatus::Evacuated => {
                outage.drain_began_ms.get_or_insert(at_ms);
                outage.evacuated_ms = Some(at_ms);
            }
            RegionStatus::Lost => {
                outage.lost_ms.get_or_insert(at_ms);
                outage.began_ms = outage.began_ms.min(began_ms);
            }
            RegionStatus::Recovering => outage.failback_began_ms = Some(at_ms),
            RegionStatus::Active if is_draining => outage.drain_undone_ms = Some(at_ms),
            RegionStatus::Active => {
                outage.failback_began_ms = outage.failback_began_ms.or(failback_began_ms);
                outage.returned =
                    Some(Return { at_ms, has_caught_up: failback_began_ms.is_some() });
            }
        });
    }

    /// Changes the outage of a region that is out of service, if it is recorded.
    pub(super) fn change_open_outage(&mut self, name: &str, change: impl FnOnce(&mut Outage)) {
        let is_open = |it: &Shared<Outage>| it.region == name && it.ended_ms().is_none();
        if let Some(index) = self.outages.outages.iter().rposition(is_open) {
            self.change_outage(index, change);
        }
    }

    fn observe(&mut self, observation: &Observation) {
        let Some(index) = self.place_observation(observation) else { return };
        let tables = self.tables.clone();
        let region = observation.region.as_str();
        let copies = |name: &str, impact: &Impact| {
            let table = tables.get(name).filter(|it| it.replicas.contains_key(region));
            let mut replicas = table.into_iter().flat_map(|it| &it.replicas);
            if replicas.any(|(other, it)| other != region && it.status == ReplicaStatus::Active) {
                Copies::Replicated
            } else if impact.had_copy || table.is_some() {
                Copies::OnlyThere
            } else {
                Copies::Elsewhere
            }
        };
        self.change_outage(index, |outage| outage.merge(observation, copies));
    }

    /// The index of the outage to which an observation belongs, which is added if necessary. `None` if that outage
    /// precedes the history.
    fn place_observation(&mut self, observation: &Observation) -> Option<usize> {
        let outages = &self.outages.outages;
        let is_same_absence = |outage: &Outage| {
            outage.region == observation.region && outage.restored_ms == observation.restored_ms
        };
        let overlaps = |outage: &Outage| {
            outage.ended_ms().is_none_or(|ended_ms| observation.began_ms <= ended_ms)
                && observation.ended_ms.is_none_or(|ended_ms| outage.began_ms <= ended_ms)
        };
        let known = outages.iter().position(|it| it.observations.contains_key(&observation.id));
        let overlapping = || outages.iter().position(|it| is_same_absence(it) && overlaps(it));
        if let Some(index) = known.or_else(overlapping) {
            return Some(index);
        }
        // A router that has started away from the region has inherited its absence.
        let is_inherited = |index: &usize| {
            let outage = &outages[*index];
            observation.is_late
                && is_same_absence(outage)
                && outage.expired_ms.is_some()
                && outage.returned.is_none()
        };
        if let Some(index) = self.latest_outage(&observation.region).filter(is_inherited) {
            return Some(index);
        }
        let region = self.regions.get(&observation.region)?;
        if observation.restored_ms < region.restored_ms.unwrap_or(0) {
            // A failback has ended the absence, so only the clocks disagree.
            return outages.iter().rposition(|it| is_same_absence(it));
        }
        if Some(observation.began_ms) <= self.outages.dropped_until_ms {
            return None;
        }
        let absence =
            Absence { incarnation: observation.incarnation, restored_ms: observation.restored_ms };
        Some(self.add_outage(&observation.region, absence, observation.began_ms))
    }

    fn confirm_outage(&mut self, id: &str, at_ms: u64) {
        let Some(outage) = self.outages.outages.iter().find(|it| it.id == id) else { return };
        let is_confirmed = |index: &usize| self.outages.outages[*index].id == id;
        if let Some(index) = self.latest_outage(&outage.region).filter(is_confirmed) {
            self.change_outage(index, |outage| {
                outage.confirmed_ms = outage.confirmed_ms.max(at_ms);
                outage.expired_ms = None;
            });
        }
    }

    fn expire_outage(&mut self, id: &str, at_ms: u64) {
        let is_due = |it: &Shared<Outage>| it.id == id && it.is_overdue(at_ms);
        if let Some(index) = self.outages.outages.iter().position(is_due) {
            self.change_outage(index, |outage| outage.expired_ms = Some(at_ms));
        }
    }

    fn record_stranded(&mut self, id: &str, stranded: &Stranded) {
        let is_due = |it: &Shared<Outage>| {
            it.id == id && it.awaits_stranded_count() && it.ended_ms() == Some(stranded.ended_ms)
        };
        if let Some(index) = self.outages.outages.iter().position(is_due) {
            self.change_outage(index, |outage| outage.stranded = Some(stranded.clone()));
        }
    }

    fn add_outage(&mut self, region: &str, absence: Absence, began_ms: u64) -> usize {
        let Absence { incarnation, restored_ms } = absence;
        let mut id = format!("{region}-{incarnation}-{restored_ms}");
        // A region can leave and return several times without a failback.
        let outages = &self.outages.outages;
        if outages.iter().any(|it| it.region == region && it.restored_ms == restored_ms) {
            id = format!("{id}-{}", self.revision());
        }
        let is_empty_witness = self.is_empty_witness(region);
        let region = region.to_owned();
        let outage =
            Outage { id, region, restored_ms, began_ms, is_empty_witness, ..Outage::default() };
        self.outages.outages.push(Shared::new(outage));
        self.outages.outages.len() - 1
    }

    /// Changes an outage, attributes it to the drill that has disrupted its region, and enforces the limits.
    fn change_outage(&mut self, index: usize, change: impl FnOnce(&mut Outage)) {
        let Some(outage) = self.outages.outages.get_mut(index) else { return };
        change(outage);
        if let Some(lease) = &self.drills.lease
            && outage.drill.is_none()
            && lease.terms.began_ms <= outage.began_ms
            && lease.claims.regions.get(&outage.region).is_some_and(|claim| claim.disrupted)
        {
            let id = lease.terms.id.clone();
            outage.drill = Some(DrillMark { id, began_ms: lease.terms.began_ms });
        }
        self.outages.enforce_limits();
    }
}

/// The values of a region's record that identify an absence, as in the routers' notices.
#[derive(Clone, Copy)]
struct Absence {
    incarnation: u64,
    restored_ms: u64,
}

impl Absence {
    fn of(region: &RegionRecord) -> Self {
        let incarnation = region.id.incarnation.into();
        Absence { incarnation, restored_ms: region.restored_ms.unwrap_or(0) }
    }
}

/// Whether the region has recently returned from this outage without a failback.
fn awaits_late_failback(outage: &Outage, at_ms: u64) -> bool {
    let is_recent = |ended_ms: u64| at_ms.saturating_sub(ended_ms) <= LATE_FAILBACK_MS_MAX;
    outage.returned.is_none() && !outage.is_planned() && outage.ended_ms().is_some_and(is_recent)
}
