//! The record of the handovers that return traffic to a region.
//!
//! Requests that would move to the region carry its handover epoch as a fencing token. An attempt fences that epoch
//! in the other regions, and ends here by being completed or cancelled.
//!
//! # Invariants
//!
//! - An epoch ends once: it is either completed or cancelled, and the next one is greater.
//! - A proof counts only if, when it is committed, it includes every region whose writes the target may lack.
//!
//! Tested below.

use crate::global::{CommandResult, Done, GlobalState, Refusal, RegionStatus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Handover {
    /// The fencing token that senders attach now, and that the next attempt fences.
    pub epoch: u64,
    /// The latest handover that was completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed: Option<Completed>,
    /// The regions that were evacuated while this region was not Active. Their evacuation proofs do not show that this
    /// region has their writes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missed_evacuations: BTreeSet<String>,
    /// The target of the region's drain, from the end of that drain until the region is Active or removed. Routers keep
    /// the region's traffic there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuated_to: Option<String>,
}

impl Handover {
    pub(in crate::global) fn is_unused(&self) -> bool {
        *self == Handover::default()
    }
}

/// A completed handover. Senders whose fencing token is at most `epoch` return to the region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completed {
    pub epoch: u64,
    /// False if an operator forced the handover.
    pub is_proven: bool,
}

/// A command that makes a region Active, and lets the requests that were held during the handover go to that region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    pub region: String,
    /// The epoch of the region's record that the proposer has seen.
    pub expected_epoch: u64,
    /// The handover epoch that was fenced.
    pub handover_epoch: u64,
    /// The regions whose writes `region` is proven to have; `None` if the handover is forced.
    pub proven: Option<BTreeSet<String>>,
    /// Whether the handover ends a failback, which advances `restored_ms` even if the region is Active.
    pub is_failback: bool,
    pub at_ms: u64,
}

/// Makes a region Draining, unless traffic has moved to it whose earlier writes the target may lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainStart {
    pub region: String,
    pub target: String,
    /// The epoch of the region's record that the proposer has seen.
    pub expected_epoch: u64,
    /// The region's latest handover before the proposer saw the target catch up with the third regions.
    pub completed: Option<Completed>,
    pub at_ms: u64,
}

impl GlobalState {
    /// The regions that must be fenced, and whose writes `region` must have, before traffic returns to it. The other
    /// regions relay the writes of a Lost one.
    pub fn handover_sources(&self, region: &str) -> BTreeSet<String> {
        let Some(target) = self.regions.get(region) else { return BTreeSet::new() };
        let sources = self.regions.iter().filter(|(name, other)| {
            let is_missed = target.handover.missed_evacuations.contains(*name);
            *name != region
                && (other.takes_traffic() || is_missed && other.status != RegionStatus::Lost)
        });
        sources.map(|(name, _)| name.clone()).collect()
    }

    pub(in crate::global) fn complete_handover(
        &mut self,
        completion: &Completion,
    ) -> CommandResult {
        let Completion { region: name, expected_epoch, handover_epoch, at_ms, .. } = completion;
        let region = self.region_at_epoch(name, *expected_epoch)?;
        let is_current = |proven: &BTreeSet<String>| {
            region.handover.epoch == *handover_epoch
                && self.handover_sources(name).is_subset(proven)
        };
        if !completion.proven.as_ref().is_none_or(is_current) {
            return Err(Refusal::StaleHandover);
        }
        let was_active = region.status.is_active();
        if !was_active {
            self.set_region_state(name, &RegionStatus::Active, *expected_epoch, *at_ms)?;
        } else if completion.is_failback {
            self.record_outage_status(name, &RegionStatus::Active, *at_ms);
        }
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        if was_active && completion.is_failback {
            region.restored_ms = Some(*at_ms);
            region.epoch += 1;
        }
        let epoch = region.handover.epoch;
        let is_proven = completion.proven.is_some();
        region.handover = Handover {
            epoch: epoch + 1,
            completed: Some(Completed { epoch, is_proven }),
            ..Handover::default()
        };
        let done = Done::Epoch(region.epoch);
        self.record_handover_outcome(completion);
        Ok(done)
    }

    /// Advances the handover epoch beyond `fenced`. That epoch can be ahead of the record if the region was added
    /// again, or the global group was replaced.
    pub(in crate::global) fn cancel_handover(&mut self, name: &str, fenced: u64) -> CommandResult {
        let handover = &mut self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?.handover;
        handover.epoch = handover.epoch.max(fenced.saturating_add(1));
        Ok(Done::Changed)
    }

    /// A region that is being drained to `target`. Only the end of that drain proves that third regions have its writes.
    pub fn region_draining_to(&self, target: &str) -> Option<&String> {
        let status = RegionStatus::Draining { target: target.to_owned() };
        self.regions.iter().find(|(_, it)| it.status == status).map(|(name, _)| name)
    }

    pub(in crate::global) fn start_drain(&mut self, start: &DrainStart) -> CommandResult {
        let DrainStart { region: name, target, expected_epoch, completed, at_ms } = start;
        let region = self.region_at_epoch(name, *expected_epoch)?;
        if region.handover.completed != *completed || self.region_draining_to(name).is_some() {
            return Err(Refusal::StaleHandover);
        }
        let draining = RegionStatus::Draining { target: target.clone() };
        self.set_region_state(name, &draining, *expected_epoch, *at_ms)
    }

    pub(in crate::global) fn interrupt_drain(
        &mut self,
        name: &str,
        expected_epoch: u64,
    ) -> CommandResult {
        self.region_at_epoch(name, expected_epoch)?;
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        if !matches!(region.status, RegionStatus::Draining { .. }) {
            return Err(Refusal::IllegalMove { from: region.status.clone() });
        }
        region.epoch += 1;
        Ok(Done::Epoch(region.epoch))
    }

    /// Records what later handovers must know about a region's change of status from `before`.
    pub(in crate::global) fn record_status_change(&mut self, moved: &str, before: RegionStatus) {
        if !self.rules().has_handovers {
            return;
        }
        let Some(region) = self.regions.get_mut(moved) else { return };
        match (before, &region.status) {
            (RegionStatus::Draining { target }, RegionStatus::Evacuated) => {
                region.handover.evacuated_to = Some(target);
                for (name, other) in &mut self.regions {
                    if name != moved && !other.status.is_active() {
                        other.handover.missed_evacuations.insert(moved.to_owned());
                    }
                }
            }
            (RegionStatus::Draining { target }, RegionStatus::Lost) => {
                region.handover.evacuated_to = Some(target);
            }
            (_, RegionStatus::Lost | RegionStatus::Recovering) => {}
            _ => region.handover.evacuated_to = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::Command;
    use crate::global::tests::Cluster;
    use crate::region;
    use crate::tests::{check, level_of};
    use RegionStatus::{Active, Draining, Evacuated, Lost, Recovering};

    fn cluster() -> Cluster {
        let mut cluster = Cluster::of(&["a", "b", "c"], 0);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster
    }

    fn evacuate(cluster: &mut Cluster, region: &str) {
        cluster.moved(region, Draining { target: "c".to_owned() }).unwrap();
        cluster.moved(region, Evacuated).unwrap();
    }

    fn complete(cluster: &Cluster, handover_epoch: u64, proven: Option<&[&str]>) -> Command {
        Command::CompleteHandover(Completion {
            region: "a".to_owned(),
            expected_epoch: cluster.state.regions["a"].epoch,
            handover_epoch,
            proven: proven.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
            is_failback: true,
            at_ms: 70,
        })
    }

    fn cancel(handover_epoch: u64) -> Command {
        Command::CancelHandover { region: "a".to_owned(), handover_epoch }
    }

    #[test]
    fn an_epoch_is_either_completed_or_cancelled() {
        let mut cluster = cluster();
        cluster.done(cancel(0));
        let late = complete(&cluster, 0, Some(&["b", "c"]));
        assert_eq!(cluster.refused(late), Refusal::StaleHandover);
        cluster.done(complete(&cluster, 1, Some(&["b", "c"])));
        cluster.done(cancel(1));
        let region = &cluster.state.regions["a"];
        let completed = Some(Completed { epoch: 1, is_proven: true });
        assert_eq!((region.handover.epoch, region.handover.completed), (2, completed));
        assert_eq!((&region.status, region.epoch, region.restored_ms), (&Active, 2, Some(70)));
    }

    #[test]
    fn a_proof_covers_the_regions_that_were_evacuated_meanwhile() {
        let mut cluster = cluster();
        evacuate(&mut cluster, "a");
        evacuate(&mut cluster, "b");
        assert_eq!(cluster.state.handover_sources("b"), ["c".to_owned()].into(), "b has all of a");
        cluster.moved("a", Recovering).unwrap();
        assert_eq!(cluster.refused(complete(&cluster, 0, Some(&["c"]))), Refusal::StaleHandover);
        cluster.moved("b", Lost).unwrap();
        cluster.done(complete(&cluster, 0, Some(&["c"])));
        assert_eq!(cluster.state.regions["a"].status, Active);
    }

    fn start_drain(expected_epoch: u64, completed: Option<Completed>) -> Command {
        let region = "a".to_owned();
        let target = "c".to_owned();
        Command::StartDrain(DrainStart { region, target, expected_epoch, completed, at_ms: 80 })
    }

    #[test]
    fn a_drain_does_not_start_while_traffic_arrives() {
        let mut cluster = cluster();
        cluster.done(complete(&cluster, 0, Some(&["b", "c"])));
        assert_eq!(cluster.refused(start_drain(2, None)), Refusal::StaleHandover);
        let start = start_drain(2, cluster.state.regions["a"].handover.completed);
        cluster.moved("b", Draining { target: "a".to_owned() }).unwrap();
        assert_eq!(cluster.refused(start.clone()), Refusal::StaleHandover);
        cluster.moved("b", Evacuated).unwrap();
        cluster.done(start);
        assert_eq!(cluster.state.region_draining_to("c").unwrap(), "a");
    }

    #[test]
    fn a_forced_handover_is_recorded_as_unproven() {
        let mut cluster = cluster();
        cluster.done(cancel(4));
        cluster.done(complete(&cluster, 0, None));
        let completed = cluster.state.regions["a"].handover.completed;
        assert_eq!(completed, Some(Completed { epoch: 5, is_proven: false }));
    }

    #[test]
    fn handovers_match_their_samples() {
        let sample = include_bytes!("../../../samples/handover-state-3.bin");
        let mut cluster = Cluster::of(&["a", "b", "c"], 0);
        cluster.finalize(level_of(sample));
        let interrupt = Command::InterruptDrain { region: "a".to_owned(), expected_epoch: 2 };
        let commands = [cancel(0), complete(&cluster, 1, Some(&["b", "c"])), interrupt];
        let sample = include_bytes!("../../../samples/handover-commands-1.bin");
        check("handover-commands-1", sample, &commands);
        let results = commands.map(|command| cluster.answer(&command));
        assert_eq!(results[2], Err(Refusal::IllegalMove { from: Active }));
        evacuate(&mut cluster, "a");
        evacuate(&mut cluster, "b");
        let sample = include_bytes!("../../../samples/handover-state-3.bin");
        check("handover-state-3", sample, &[cluster.state]);
        let start = start_drain(6, Some(Completed { epoch: 2, is_proven: true }));
        check("drain-command-1", include_bytes!("../../../samples/drain-command-1.bin"), &[start]);

        let fence = |epoch| region::Command::FenceHandover { region: "a".to_owned(), epoch };
        check(
            "fence-command-1",
            include_bytes!("../../../samples/fence-command-1.bin"),
            &[fence(4)],
        );
        let mut region = region::tests::Region::with_nodes(0);
        region.done(fence(4));
        region.done(fence(3));
        assert_eq!(region.state.handover_fences()["a"], 4, "a fence only advances");
        check(
            "fence-state-1",
            include_bytes!("../../../samples/fence-state-1.bin"),
            &[region.state],
        );
    }
}
