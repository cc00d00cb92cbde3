//! Records whether an operator or the `auto` policy marked a region Lost.
//!
//! A region that the policy has marked Lost may still serve clients, because the policy knows only that the other
//! regions cannot reach it. An operator who marks a region Lost asserts that it serves no clients.
//!
//! # Invariants
//!
//! - A region has an automatic loss only while it is Lost or Recovering.
//!
//! Tested below.

use crate::global::{Command, CommandResult, Done, GlobalState, Refusal, RegionStatus};
use meridian_base::NodeId;
use serde::{Deserialize, Serialize};

/// The votes with which the `auto` policy marked a region Lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutomaticLoss {
    /// The majority of the global group spanned at least two regions.
    SeveralRegions,
    /// One region held the majority. That region may be the one that is isolated.
    OneRegion,
}

impl GlobalState {
    /// The command with which the `auto` policy marks a region Lost. `voters` are the voters of the global group.
    pub fn automatic_loss(
        &self,
        region: &str,
        expected_epoch: u64,
        voters: &[NodeId],
        at_ms: u64,
    ) -> Command {
        let region = region.to_owned();
        let decided_by = if self.has_majority_in_one_region(voters) {
            AutomaticLoss::OneRegion
        } else {
            AutomaticLoss::SeveralRegions
        };
        Command::MarkLostAutomatically { region, expected_epoch, decided_by, at_ms }
    }

    /// Whether one region can decide without the others, given the voters of the global group.
    fn has_majority_in_one_region(&self, voters: &[NodeId]) -> bool {
        let votes =
            |name: &String| self.nodes_of(name).filter(|(id, _)| voters.contains(id)).count();
        self.regions.keys().any(|name| 2 * votes(name) > voters.len())
    }

    pub(in crate::global) fn mark_lost_automatically(
        &mut self,
        name: &str,
        expected_epoch: u64,
        decided_by: AutomaticLoss,
        at_ms: u64,
    ) -> CommandResult {
        let done = self.set_region_state(name, &RegionStatus::Lost, expected_epoch, at_ms)?;
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        region.automatic_loss = Some(decided_by);
        self.change_open_outage(name, |outage| outage.is_lost_automatically = true);
        Ok(done)
    }

    pub(in crate::global) fn confirm_loss(
        &mut self,
        name: &str,
        expected_epoch: u64,
    ) -> CommandResult {
        self.region_at_epoch(name, expected_epoch)?;
        let region = self.regions.get_mut(name).ok_or(Refusal::RegionNotFound)?;
        if region.status != RegionStatus::Lost {
            return Err(Refusal::IllegalMove { from: region.status.clone() });
        }
        region.automatic_loss = None;
        // Routers read only the records whose epoch has advanced.
        region.epoch += 1;
        Ok(Done::Epoch(region.epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::tests::Cluster;
    use crate::tests::check;

    fn cluster() -> Cluster {
        let mut cluster = Cluster::of(&["a", "b"], 0);
        cluster.finalize(FeatureLevel::FLOOR);
        cluster
    }

    fn mark() -> Command {
        Command::MarkLostAutomatically {
            region: "b".to_owned(),
            expected_epoch: 1,
            decided_by: AutomaticLoss::OneRegion,
            at_ms: 7,
        }
    }

    fn confirm(expected_epoch: u64) -> Command {
        Command::ConfirmLoss { region: "b".to_owned(), expected_epoch }
    }

    #[test]
    fn an_automatic_loss_is_recorded_until_the_region_is_active() {
        let mut cluster = cluster();
        cluster.done(mark());
        cluster.moved("b", RegionStatus::Recovering).unwrap();
        assert_eq!(cluster.state.regions["b"].automatic_loss, Some(AutomaticLoss::OneRegion));
        assert!(matches!(cluster.refused(confirm(3)), Refusal::IllegalMove { .. }));
        cluster.moved("b", RegionStatus::Active).unwrap();
        assert_eq!(cluster.state.regions["b"].automatic_loss, None);
    }

    #[test]
    fn an_operator_takes_over_an_automatic_loss() {
        let mut cluster = cluster();
        cluster.done(mark());
        assert_eq!(cluster.done(confirm(2)), Done::Epoch(3));
        let region = &cluster.state.regions["b"];
        assert_eq!((&region.status, region.automatic_loss), (&RegionStatus::Lost, None));
    }

    #[test]
    fn losses_match_their_samples() {
        let sample = include_bytes!("../../../samples/loss-commands-1.bin");
        check("loss-commands-1", sample, &[mark(), confirm(2)]);
        let mut cluster = cluster();
        cluster.done(mark());
        check(
            "loss-state-3",
            include_bytes!("../../../samples/loss-state-3.bin"),
            &[cluster.state],
        );
    }
}
