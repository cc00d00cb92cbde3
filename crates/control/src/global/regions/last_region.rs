//! The failure of the last region that serves its tables, and the *standby* that is reactivated in its place.
//!
//! These functions guide proposers. Applying a command checks only that some region takes traffic, so they also protect
//! a cluster that has not declared its witnesses.
//!
//! Tested below.

use crate::global::failover::{self, RegionSummary};
use crate::global::{Command, Completion, GlobalState, RegionRecord, RegionStatus};

impl GlobalState {
    /// The inputs of the decisions in [`failover`], in the order of the regions' names.
    pub fn region_summaries(&self) -> Vec<RegionSummary<'_>> {
        let summaries = self.regions.iter().map(|(name, region)| RegionSummary {
            name: name.as_str(),
            number: region.id.number.into(),
            takes_traffic: region.takes_traffic(),
            is_witness: region.is_witness,
            is_draining: matches!(region.status, RegionStatus::Draining { .. }),
            is_evacuated: region.status == RegionStatus::Evacuated,
            is_lost: region.status == RegionStatus::Lost,
            evacuated_to: match region.status {
                RegionStatus::Evacuated | RegionStatus::Recovering => {
                    region.handover.evacuated_to.as_deref()
                }
                RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Lost => None,
            },
        });
        summaries.collect()
    }

    /// Whether `other` has a replica of one of the global tables of `region`, or there is no such table.
    pub fn has_tables_of(&self, other: &str, region: &str) -> bool {
        let tables = self.tables.values().filter(|table| table.replicas.contains_key(region));
        failover::shares_tables(tables.map(|table| table.replicas.contains_key(other)))
    }

    /// Another region that takes traffic, and could serve the clients of `region`.
    pub fn replacement_region_for(&self, region: &str) -> Option<(&String, &RegionRecord)> {
        let has_tables = |other: &str| self.has_tables_of(other, region);
        let name = failover::replacement(&self.region_summaries(), region, has_tables)?;
        self.regions.get_key_value(name)
    }

    /// Whether a region takes traffic that no other region in service could take.
    pub fn is_last_serving_region(&self, region: &str) -> bool {
        let has_tables = |other: &str| self.has_tables_of(other, region);
        failover::is_last_serving(&self.region_summaries(), region, has_tables)
    }

    /// The records of the [`failover::standbys`] for `failed`, in order of preference.
    pub fn standbys(&self, failed: &str) -> Vec<(&String, &RegionRecord)> {
        let has_tables = |other: &str| self.has_tables_of(other, failed);
        let names = failover::standbys(&self.region_summaries(), failed, has_tables);
        names.into_iter().filter_map(|name| self.regions.get_key_value(name)).collect()
    }

    /// The command that makes a standby Active without a proof, and then applies `loss` to the failed region. It is
    /// one log entry, whose completed handover makes the routers return.
    pub fn reactivation_command(&self, name: &str, loss: Command, at_ms: u64) -> Command {
        let Some(standby) = self.regions.get(name) else { return loss };
        let region = name.to_owned();
        let mut expected_epoch = standby.epoch;
        let mut commands = Vec::new();
        if standby.status != RegionStatus::Recovering {
            let to = RegionStatus::Recovering;
            commands.push(Command::SetRegionState {
                region: region.clone(),
                to,
                expected_epoch,
                at_ms,
            });
            expected_epoch += 1;
        }
        let completion = Completion {
            region,
            expected_epoch,
            handover_epoch: standby.handover.epoch,
            proven: None,
            // The status change already ends a running failback, and the record of an earlier failback must not change.
            is_failback: false,
            at_ms,
        };
        commands.extend([Command::CompleteHandover(completion), loss]);
        Command::If { expected: Vec::new(), commands }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::tests::Cluster;
    use crate::global::{AutoPolicy, Completed, Refusal};

    /// The regions `a` and `b` have a table, and `a` is Evacuated. `w` has no tables, and no role.
    fn evacuated() -> Cluster {
        let mut cluster = Cluster::of(&["w", "a", "b"], 1);
        cluster.add_table("t", &["a", "b"]);
        cluster.finalize(FeatureLevel::FLOOR);
        assert!(cluster.state.standbys("b").is_empty());
        cluster.moved("a", RegionStatus::Draining { target: "b".to_owned() }).unwrap();
        cluster.moved("a", RegionStatus::Evacuated).unwrap();
        cluster
    }

    fn loss(expected_epoch: u64) -> Command {
        let region = "b".to_owned();
        Command::SetRegionState { region, to: RegionStatus::Lost, expected_epoch, at_ms: 50 }
    }

    #[test]
    fn a_region_without_tables_does_not_replace_the_last_serving_one() {
        let mut cluster = evacuated();
        for (by, since_ms) in [("a", 1_000), ("w", 2_000)] {
            cluster.done(Command::ReportSilence {
                by: by.to_owned(),
                about: "b".to_owned(),
                since_ms: Some(since_ms),
                at_ms: 9_000,
            });
        }
        let policy = AutoPolicy::default();
        assert!(cluster.state.regions_to_fail(&policy, 9_000).is_empty());
        assert_eq!(cluster.state.silent_regions(&policy, 9_000), [("b".to_owned(), 1)]);
        assert_eq!(cluster.state.last_heard_ms("b"), Some(2_000));
        assert_eq!(Vec::from_iter(cluster.state.standbys("b").into_iter().map(|it| it.0)), ["a"]);
    }

    #[test]
    fn one_entry_reactivates_the_standby_and_releases_the_routers() {
        let mut cluster = evacuated();
        let stale = cluster.state.reactivation_command("a", loss(7), 50);
        assert_eq!(cluster.refused(stale), Refusal::StaleEpoch { current: 1 });
        let entry = cluster.state.reactivation_command("a", loss(1), 50);
        cluster.done(entry);
        let standby = &cluster.state.regions["a"];
        assert_eq!((&standby.status, standby.restored_ms), (&RegionStatus::Active, Some(50)));
        assert_eq!(standby.handover.completed, Some(Completed { epoch: 0, is_proven: false }));
        assert_eq!(cluster.state.regions["b"].status, RegionStatus::Lost);
    }
}
