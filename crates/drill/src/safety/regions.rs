//! A drill's changes to the states of regions.
//!
//! `meridian_admin::drill_claims` decides which states the drill has caused. The drill does not change a region that
//! is in any other state.
//!
//! Tested by `rehearsal.rs`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_admin::drill_claims::{ChangedByOthers, RegionChange, explains, outcomes};
use meridian_admin::types::{
    EvacuateRequest, FailRequest, Failback, FailbackRequest, RegionState, RegionSummary,
};
use meridian_admin::{Body, calls};
use meridian_control::drills::lease::RegionClaim;

use super::departures::Departure;
use super::lease::Revoked;
use super::operator::Operator;
use crate::cluster::admin::{self, StrandedWrite};
use crate::errln;
use crate::scenario::Operation;
use crate::workload::load::retry;

/// Longest time for which a failback is retried.
const FAILBACK_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest time for which the router is asked to return to a region.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(10);
const FAILBACK_BACKOFF: Duration = Duration::from_millis(500);

impl Operator {
    /// Records that a fault is about to hit a region.
    pub fn record_disruption(&self, region: &str) -> anyhow::Result<()> {
        self.journal.record(|changes| {
            changes.claims.regions.entry(region.to_owned()).or_default().disrupted = true;
            if changes.planned.insert(region.to_owned()) {
                self.has_unplanned_fault.set(true);
            }
        })
    }

    /// Records that a region was observed to stop serving. This is not journaled in advance, because the resulting
    /// failback would take a healthy region out of service.
    pub fn record_outage(&self, region: &str) -> anyhow::Result<()> {
        self.edit_claim(region, |claim| claim.had_outage = true)?;
        self.record_departure(region, Departure::Loss)
    }

    /// Journals the region that the run is about, so that the cluster also knows it if the drill is killed.
    pub fn record_departure(&self, region: &str, departure: Departure) -> anyhow::Result<()> {
        self.departures.borrow_mut().add(region, departure);
        self.record_subject()
    }

    /// Records that the run is evidence for no region.
    pub fn record_missed_clients(&self) -> anyhow::Result<()> {
        self.departures.borrow_mut().has_missed_clients = true;
        self.record_subject()
    }

    fn record_subject(&self) -> anyhow::Result<()> {
        let departures = self.departures.borrow();
        self.journal.record(|changes| {
            changes.claims.subject = departures.subject().map(str::to_owned);
            changes.claims.is_planned = departures.is_planned();
        })
    }

    fn edit_claim(&self, region: &str, edit: impl FnOnce(&mut RegionClaim)) -> anyhow::Result<()> {
        self.journal.record(|changes| edit(changes.regions.entry(region.to_owned()).or_default()))
    }

    /// The region's present state, if the drill caused it.
    async fn drill_caused_state(&self, name: &str) -> anyhow::Result<(RegionSummary, RegionClaim)> {
        let regions = admin::regions(&self.access.cluster()?).await?;
        self.record_moves(&regions)?;
        let region = regions.regions.into_iter().find(|region| region.name == name);
        let region = region.with_context(|| format!("the cluster has no region {name}"))?;
        let claim = self.journal.changes().claims.regions.remove(name).unwrap_or_default();
        if !explains(&claim, &region, regions.auto_fail) {
            return Err(ChangedByOthers(region).into());
        }
        Ok((region, claim))
    }

    /// Makes one attempt at an operation, if possible through a node of another region. Returns the stranded writes that a
    /// failback lists. Only an evacuation uses `evacuation`.
    pub async fn operate(
        &self,
        name: &str,
        operation: Operation,
        evacuation: &EvacuateRequest,
    ) -> anyhow::Result<Vec<StrandedWrite>> {
        let cluster = self.access.cluster()?;
        let (region, earlier_claim) = self.drill_caused_state(name).await?;
        let node = admin::ready_node(&cluster, name).await?;
        let change = match operation {
            Operation::Evacuate => RegionChange::Evacuate,
            Operation::Fail => RegionChange::Fail,
            Operation::Failback => RegionChange::Failback,
        };
        if operation == Operation::Evacuate {
            self.record_departure(name, Departure::Evacuation)?;
        }
        // The earlier claim also covers a request that a killed drill has sent, and an automatic failback.
        let mut first_epoch = earlier_claim.expected.first().map_or(region.epoch, |it| it.0);
        if operation == Operation::Failback && region.state != RegionState::Draining {
            let mut unanswered = self.unanswered_failbacks.borrow_mut();
            first_epoch = *unanswered.entry(name.to_owned()).or_insert(first_epoch);
        }
        self.edit_claim(name, |claim| {
            claim.expected = outcomes(&region, change);
            claim.disrupted = true;
        })?;
        self.publish().await?;
        match operation {
            Operation::Evacuate => {
                let call = calls::evacuate_region(name, evacuation);
                let done = node.send(&self.attach_lease(call)).await?;
                self.narrow_claim(name, done.epoch, &done.state)?;
            }
            Operation::Fail => {
                let request = FailRequest {
                    force: true,
                    override_epoch: Some(region.epoch),
                    without_majority: false,
                };
                let done =
                    node.send(&self.attach_lease(calls::fail_region(name, &request))).await?;
                self.narrow_claim(name, done.epoch, &done.state)?;
            }
            Operation::Failback if region.state == RegionState::Draining => {
                let request = EvacuateRequest { abort: true, ..EvacuateRequest::default() };
                node.send(&self.attach_lease(calls::evacuate_region(name, &request))).await?;
            }
            Operation::Failback => {
                let call = calls::fail_back_region(name, &FailbackRequest::default());
                let done = node.send(&self.attach_lease(call)).await?;
                self.unanswered_failbacks.borrow_mut().remove(name);
                self.narrow_claim(name, done.epoch, &done.state)?;
                // The writes of an earlier failback do not belong to this outage. However, if the epoch has advanced,
                // the response repeats that of the drill's own failback, or of an automatic one.
                let is_of_earlier_outage = done.unchanged && done.epoch == first_epoch;
                let done = if is_of_earlier_outage { Failback::default() } else { done };
                // The claim is cleared first, so that an unreachable router never causes a second failback.
                self.edit_claim(name, |claim| claim.had_outage = false)?;
                self.save_failback(name, &done);
                // A router that is down learns of the failback from the nodes when it restarts.
                for (router, view) in admin::responding_routers(&cluster).await? {
                    if view.abandoned.iter().any(|left| left == name) {
                        retry(ROUTER_TIMEOUT, async || router.return_to(name).await).await?;
                    }
                }
                return Ok(admin::stranded_writes(&done.stranded));
            }
        }
        Ok(Vec::new())
    }

    /// Saves a failback's response if it concerns the user's tables: no later command lists these writes again.
    fn save_failback(&self, region: &str, response: &Failback) {
        let own = self.journal.changes().tables;
        let stranded =
            Vec::from_iter(response.stranded.iter().filter(|write| !own.contains(&write.table)));
        if stranded.is_empty() && response.made_meanwhile.is_empty() {
            return;
        }
        if self.logs_stranded_writes {
            for write in stranded {
                errln!("stranded write of {region}: {}", serde_json::json!(write));
            }
            for table in &response.made_meanwhile {
                errln!("table created while {region} was away: {table}");
            }
        }
        let file = self.output.join(format!("failback-{region}-{}.json", response.epoch));
        let response = response.to_json();
        let saved = std::fs::create_dir_all(&self.output)
            .and_then(|()| std::fs::write(&file, format!("{response:#}\n")));
        self.notices.borrow_mut().insert(match saved {
            Ok(()) => format!(
                "application tables had writes stranded in {region}, or were created while it was away; see {}",
                self.output.join(format!("failback-{region}-*.json")).display()
            ),
            Err(error) => format!("cannot write {} ({error}): {response}", file.display()),
        });
    }

    /// Moves tables back to the regions that are in service again, and releases the claims on those regions, so that
    /// their later changes are not attributed to the drill.
    pub async fn release_region_claims(&self) -> anyhow::Result<()> {
        for (name, _) in self.journal.changes().regions.iter().filter(|(_, claim)| claim.disrupted)
        {
            if !self.needs_failback(name).await? {
                self.restore_write_regions(name).await?;
                self.edit_claim(name, |claim| claim.disrupted = false)?;
            }
        }
        self.journal.record(|changes| changes.planned.clear())
    }

    /// Narrows the claim to the outcome that the response names.
    fn narrow_claim(&self, name: &str, epoch: u64, state: &RegionState) -> anyhow::Result<()> {
        self.edit_claim(name, |claim| claim.expected = vec![(epoch, state.to_string())])
    }

    /// Whether the drill has taken a region out of service, or still lacks the stranded writes of its failback.
    pub async fn needs_failback(&self, name: &str) -> anyhow::Result<bool> {
        let cluster = self.access.cluster()?;
        if cluster.regions.len() < 2 {
            return Ok(false);
        }
        let (region, claim) = self.drill_caused_state(name).await?;
        let is_unanswered = self.unanswered_failbacks.borrow().contains_key(name);
        // Only an automatic failback leaves an Active region at an epoch that the drill has not claimed.
        let is_unlisted = claim.expected.iter().all(|(epoch, _)| *epoch != region.epoch);
        if region.state != RegionState::Active || claim.had_outage || is_unanswered || is_unlisted {
            return Ok(true);
        }
        let routers = admin::responding_routers(&cluster).await?;
        ensure!(!routers.is_empty() || cluster.router_admin.is_none(), "no router responds");
        Ok(routers.iter().any(|(_, view)| view.abandoned.iter().any(|left| left == name)))
    }

    /// The disrupted regions that the cluster has failed back by itself, or is failing back, and whose stranded writes
    /// the drill still lacks.
    pub async fn automatic_failbacks(&self) -> anyhow::Result<Vec<String>> {
        let view = admin::regions(&self.access.cluster()?).await?;
        let claims = self.journal.changes().claims.regions;
        let mut names = Vec::new();
        for region in view.regions {
            let Some(claim) = claims.get(&region.name) else { continue };
            let is_automatic =
                explains(claim, &region, view.auto_fail) && !explains(claim, &region, false);
            if is_automatic && region.state != RegionState::Lost {
                names.push(region.name);
            }
        }
        Ok(names)
    }

    /// The regions that a router has left although the drill did not disrupt them.
    pub(super) async fn unexplained_failovers(&self) -> Vec<String> {
        let abandoned = async { admin::abandoned_regions(&self.access.cluster()?).await }.await;
        let claims = self.journal.changes().claims.regions;
        let is_other = |name: &String| claims.get(name).is_none_or(|claim| !claim.disrupted);
        abandoned.into_iter().flatten().filter(is_other).collect()
    }

    /// Fails a region back if it needs that, with retries. Returns the stranded writes if it did.
    pub async fn restore_region(&self, name: &str) -> anyhow::Result<Option<Vec<StrandedWrite>>> {
        let deadline = tokio::time::Instant::now() + FAILBACK_TIMEOUT;
        let attempt = async || match self.needs_failback(name).await? {
            true => {
                self.operate(name, Operation::Failback, &EvacuateRequest::default()).await.map(Some)
            }
            false => Ok(None),
        };
        loop {
            match attempt().await {
                Ok(stranded) => return Ok(stranded),
                Err(error) if error.is::<ChangedByOthers>() || error.is::<Revoked>() => {
                    return Err(error);
                }
                Err(error) if tokio::time::Instant::now() >= deadline => {
                    return Err(error.context(format!("cannot fail back {name}")));
                }
                Err(_) => tokio::time::sleep(FAILBACK_BACKOFF).await,
            }
        }
    }
}
