//! Tracks which replicas of a global table are complete, and handles a table that has no complete replica.
//!
//! # Invariants
//!
//! - Only `ReplicaActive` makes a replica Active that was never complete.
//! - That command advances the table's epoch, which fences the requests that the replica has forwarded.
//!
//! Tested below, and by `cluster_tests/regions/backfills.rs` of `meridian-node`.

use crate::global::{
    CommandResult, Done, GlobalState, GlobalTable, Refusal, RegionStatus, Replica,
};
use crate::table::ReplicaStatus;
use crate::table_settings::table_route::RouteRefusal;

impl GlobalTable {
    /// Whether the table's last complete replica is gone, so that a backfill can never finish.
    pub fn is_partial(&self) -> bool {
        self.strong.is_none()
            && self.has_replica(ReplicaStatus::Creating)
            && !self.has_replica(ReplicaStatus::Active)
    }

    /// Without an Active replica, the undrained replicas hold the only remaining data, so their removal is undone.
    pub(in crate::global) fn keep_undrained_replicas(&mut self) {
        if self.has_replica(ReplicaStatus::Active) {
            return;
        }
        for (region, replica) in &mut self.replicas {
            if replica.status == ReplicaStatus::Deleting && !self.drained.contains(region) {
                let is_backfilling = self.unfilled.remove(region);
                replica.status =
                    if is_backfilling { ReplicaStatus::Creating } else { ReplicaStatus::Active };
            }
        }
    }
}

impl GlobalState {
    /// The regions whose replicas of a table are incomplete, if no complete one is left outside Lost regions.
    pub fn stranded_backfills<'t>(&self, table: &'t GlobalTable) -> Vec<&'t String> {
        let with_status = |status| {
            let replicas = table.replicas.iter().filter(move |(_, it)| it.status == status);
            replicas.map(|(region, _)| region)
        };
        let is_lost =
            |name: &String| self.regions.get(name).is_none_or(|it| it.status == RegionStatus::Lost);
        if table.strong.is_some() || !with_status(ReplicaStatus::Active).all(is_lost) {
            return Vec::new();
        }
        with_status(ReplicaStatus::Creating).collect()
    }

    pub(in crate::global) fn is_backfilling(&self, name: &str, region: &str) -> bool {
        let status = self.tables.get(name).and_then(|table| table.status_in(region));
        self.rules().has_takeovers && status == Some(ReplicaStatus::Creating)
    }

    pub(in crate::global) fn activate_replica(
        &mut self,
        name: &str,
        region: &str,
        at_ms: u64,
    ) -> CommandResult {
        let is_new = self.is_backfilling(name, region);
        let revision = self.revision();
        // The epoch of a move identifies its operation.
        if is_new && self.tables.get(name).is_some_and(|table| table.write_region.is_moving) {
            return Err(RouteRefusal::Moving { table: name.to_owned() }.into());
        }
        let done = self.finish_replica(name, region, ReplicaStatus::Active, at_ms)?;
        let inherits = self.tables.get(name).is_some_and(|table| {
            let Some(writer) = &table.write_region.region else { return false };
            match self.regions.get(writer).map(|it| &it.status) {
                Some(RegionStatus::Draining { target }) => target == region,
                _ => self
                    .evacuation_successor(table, writer)
                    .is_some_and(|(successor_region, _)| successor_region == region),
            }
        });
        let is_temporary = self.rules().has_former_write_regions;
        let Some(table) = self.tables.get_mut(name).filter(|_| is_new) else { return Ok(done) };
        self.settings_copies.record_replacement(table.table, region);
        table.write_region.epoch = revision;
        table.activations.insert(region.to_owned(), revision);
        if inherits {
            // The write region has been evacuated, and is about to freeze the table. The backfill that has just
            // completed proves that this replica has its writes.
            table.set_write_region(Some(region.to_owned()), is_temporary);
        }
        if table.replicas.len() == 1 {
            self.tables.remove(name);
            return Ok(Done::Changed);
        }
        Ok(done)
    }

    pub(in crate::global) fn remove_backfilling_replica(
        &mut self,
        name: &str,
        region: &str,
        at_ms: u64,
    ) -> CommandResult {
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        if table.is_partial() {
            // The replica counts as drained immediately, because no complete replica exists that could confirm its
            // writes.
            table.drained.insert(region.to_owned());
        }
        table.unfilled.insert(region.to_owned());
        self.settings_copies.withdraw_offer(table.table, region, at_ms);
        let replica = Replica { status: ReplicaStatus::Deleting, since_ms: at_ms };
        table.replicas.insert(region.to_owned(), replica);
        Ok(table.advance_version())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::Command;
    use crate::global::tests::Cluster;
    use crate::region::tests::definition;
    use ReplicaStatus::{Active, Creating};
    use meridian_base::TableId;

    /// Table "t" is complete in "a", and is being backfilled in these regions.
    fn backfilling(regions: &[&str]) -> Cluster {
        let mut cluster = Cluster::of(&["a", "b", "c"], 1);
        let name = "t".into();
        let table = TableId(1);
        let definition = definition();
        cluster.done(Command::CreateGlobalTable {
            name,
            table,
            definition,
            region: "a".into(),
            at_ms: 1,
        });
        for region in regions {
            cluster.done(add(region));
        }
        cluster.finalize(FeatureLevel::FLOOR);
        cluster
    }

    fn add(region: &str) -> Command {
        Command::AddReplica { name: "t".into(), region: region.into(), at_ms: 2 }
    }

    fn activate(region: &str) -> Command {
        Command::ReplicaActive { name: "t".into(), region: region.into(), at_ms: 3 }
    }

    fn change(cluster: &mut Cluster, command: Command) {
        cluster.done(cluster.state.if_table_unchanged("t", command));
    }

    fn retire(cluster: &mut Cluster, region: &str) {
        cluster.moved(region, RegionStatus::Lost).unwrap();
        let expected_epoch = cluster.state.regions[region].epoch;
        cluster.done(Command::RetireRegion { region: region.into(), expected_epoch, at_ms: 9 });
    }

    fn status(cluster: &Cluster, region: &str) -> Option<ReplicaStatus> {
        cluster.state.tables().get("t")?.status_in(region)
    }

    #[test]
    fn an_evacuation_has_not_frozen_a_table_whose_backfill_ended_later() {
        for is_draining in [false, true] {
            let mut cluster = backfilling(&["b"]);
            let table = cluster.state.tables.get_mut("t").unwrap();
            table.write_region.region = is_draining.then(|| "a".into());
            // No evacuation has an operation record, so each counts as begun at revision 0.
            table.generations = [(1, 0), (2, 0)].into();
            let region = cluster.state.regions.get_mut("a").unwrap();
            region.handover.evacuated_to = Some("b".into());
            region.status = match is_draining {
                true => RegionStatus::Draining { target: "b".into() },
                false => RegionStatus::Evacuated,
            };
            change(&mut cluster, activate("b"));
            let table = &cluster.state.tables()["t"];
            assert!(cluster.state.move_sources(table, "b").contains("a"));
            assert_eq!(table.write_region.is("b"), is_draining);
        }
    }

    #[test]
    fn the_last_partial_replica_is_kept_until_it_is_promoted() {
        let mut cluster = backfilling(&["b"]);
        assert!(cluster.state.stranded_backfills(&cluster.state.tables()["t"]).is_empty());
        retire(&mut cluster, "a");
        assert_eq!(status(&cluster, "b"), Some(Creating));
        assert_eq!(cluster.state.stranded_backfills(&cluster.state.tables()["t"]), ["b"]);
        assert_eq!(
            cluster.refused(cluster.state.if_table_unchanged("t", add("c"))),
            Refusal::Partial
        );
        change(&mut cluster, activate("b"));
        assert!(cluster.state.tables().is_empty());
    }

    #[test]
    fn an_undone_removal_does_not_complete_a_replica() {
        for (was_complete, expected) in [(false, Creating), (true, Active)] {
            let mut cluster = backfilling(&["b", "c"]);
            if was_complete {
                change(&mut cluster, activate("b"));
            }
            change(
                &mut cluster,
                Command::RemoveReplica { name: "t".into(), region: "b".into(), at_ms: 4 },
            );
            retire(&mut cluster, "a");
            assert_eq!(
                [status(&cluster, "b"), status(&cluster, "c")],
                [Some(expected), Some(Creating)]
            );
        }
    }

    #[test]
    fn a_partial_table_goes_with_its_last_region() {
        let mut cluster = backfilling(&["b"]);
        retire(&mut cluster, "a");
        retire(&mut cluster, "b");
        assert!(cluster.state.tables().is_empty());
    }
}
