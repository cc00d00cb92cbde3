//! Removes the replicas and nodes of a Lost region.
//!
//! # Invariants
//!
//! - [`Command::RetireRegion`] takes every step in one log entry, and only at the epoch that its proposer saw. A failback
//!   therefore either prevents the removal or finds it complete.
//! - The steps are part of that command's meaning. Changing them changes how stored entries are replayed.

use crate::global::{
    Command, CommandResult, Done, GlobalState, GlobalTable, Refusal, RegionStatus,
};
use crate::table::ReplicaStatus;
use meridian_base::{NodeId, RegionId};

impl GlobalTable {
    /// Whether the table is lost with `region`, because no other replica holds any of its data.
    pub fn is_lost_with(&self, region: &str) -> bool {
        self.status_in(region) != Some(ReplicaStatus::Deleting)
            && self.other_replica(region, ReplicaStatus::Active).is_none()
            && self.other_replica(region, ReplicaStatus::Creating).is_none()
            && !self.has_undrained_replica(region)
    }

    /// Whether another region has a Deleting replica that it certainly has not deleted yet.
    fn has_undrained_replica(&self, region: &str) -> bool {
        !self.generations.is_empty()
            && self
                .other_replicas(region, ReplicaStatus::Deleting)
                .any(|other| !self.drained.contains(other))
    }

    fn other_replica(&self, region: &str, status: ReplicaStatus) -> Option<&String> {
        self.other_replicas(region, status).next()
    }

    fn other_replicas(&self, region: &str, status: ReplicaStatus) -> impl Iterator<Item = &String> {
        let others = self.replicas.iter().filter(move |(name, _)| *name != region);
        others.filter(move |(_, replica)| replica.status == status).map(|(name, _)| name)
    }
}

impl GlobalState {
    /// Whether a node was removed, alone or with its `region`.
    ///
    /// A global group that has replaced another can lack the record of a node. Such a node counts as removed once the
    /// incarnation of its region has been removed or rebuilt.
    pub fn was_node_removed(&self, node: NodeId, region: Option<RegionId>) -> bool {
        if let Some(known) = self.nodes.get(&node) {
            return known.state.is_removed();
        }
        let Some(region) = region else { return false };
        let Some((name, known)) = self.region_numbered(region.number) else { return false };
        let is_retired = known.status == RegionStatus::Lost && self.nodes_of(name).next().is_none();
        region.incarnation < known.id.incarnation || (region == known.id && is_retired)
    }

    /// The next commands that remove a Lost region's replica of a table; empty when nothing remains to be done.
    fn retirement_steps(&self, name: &str, region: &str, at_ms: u64) -> Vec<Command> {
        let table = self.tables.get(name).filter(|table| table.strong.is_none());
        let Some(table) =
            table.filter(|it| it.replicas.contains_key(region) && !it.is_lost_with(region))
        else {
            return Vec::new();
        };
        if table.status_in(region) == Some(ReplicaStatus::Active) {
            // This command also keeps the replicas that hold the only remaining data of the table.
            return vec![self.replica_removal_command(name, region)];
        }
        let mut steps = Vec::new();
        if table.other_replica(region, ReplicaStatus::Active).is_none()
            && !self.rules().has_takeovers
        {
            // Incomplete replicas hold the only remaining data, and would be discarded once the rebuilt region reports the
            // table missing.
            steps.extend(table.other_replicas(region, ReplicaStatus::Creating).map(|other| {
                Command::ReplicaActive { name: name.to_owned(), region: other.clone(), at_ms }
            }));
        }
        steps.push(if table.status_in(region) == Some(ReplicaStatus::Deleting) {
            self.replica_removal_command(name, region)
        } else {
            Command::RemoveReplica { name: name.to_owned(), region: region.to_owned(), at_ms }
        });
        steps
    }

    pub(in crate::global) fn retire_region(
        &mut self,
        region: &str,
        expected_epoch: u64,
        at_ms: u64,
    ) -> CommandResult {
        let status = &self.region_at_epoch(region, expected_epoch)?.status;
        if *status != RegionStatus::Lost {
            return Err(Refusal::IllegalMove { from: status.clone() });
        }
        let mut next = self.clone();
        next.record_removal(region, at_ms);
        next.change_open_outage(region, |outage| outage.is_discarded = true);
        next.record_lost_replicas(region);
        next.abandon_deliveries(region, at_ms);
        for (name, table, _) in self.tables_of(region) {
            if self.rules().has_takeovers && table.is_partial() && table.is_lost_with(region) {
                // The next incarnation would create an empty replica that nothing can fill.
                next.tables.remove(name);
            }
            while let steps @ [_, ..] = next.retirement_steps(name, region, at_ms).as_slice() {
                steps.iter().try_for_each(|step| next.apply_to_tables(step).map(drop))?;
            }
        }
        self.nodes_of(region).try_for_each(|(node, _)| next.remove_node(node, None).map(drop))?;
        let record = next.regions.get_mut(region).ok_or(Refusal::RegionNotFound)?;
        // Fences a failback that has read the epoch but not yet proposed its first command.
        record.epoch += 1;
        // Routers that still list the region must agree with those that no longer do.
        record.handover.evacuated_to = None;
        *self = next;
        Ok(Done::Epoch(expected_epoch + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::global::tests::Cluster;
    use crate::region::tests::definition;
    use crate::stored::Stored;
    use meridian_base::TableId;

    /// Region "a" is Lost at epoch 2. "shared" has complete replicas elsewhere, "copying" incomplete ones, and "alone" none.
    fn with_lost_region() -> Cluster {
        let mut cluster = Cluster::of(&["a", "b", "c"], 2);
        for (id, name) in (1..).zip(["shared", "copying", "alone"]) {
            let name = name.into();
            let table = TableId(id);
            let region = "a".into();
            cluster.done(Command::CreateGlobalTable {
                name,
                table,
                definition: definition(),
                region,
                at_ms: 1,
            });
        }
        for region in ["b", "c"] {
            for name in ["shared", "copying"] {
                cluster.done(Command::AddReplica {
                    name: name.into(),
                    region: region.into(),
                    at_ms: 2,
                });
            }
            cluster.done(Command::ReplicaActive {
                name: "shared".into(),
                region: region.into(),
                at_ms: 3,
            });
        }
        cluster.finalize(FeatureLevel::FLOOR);
        cluster.moved("a", RegionStatus::Lost).unwrap();
        cluster
    }

    fn retire(expected_epoch: u64) -> Command {
        Command::RetireRegion { region: "a".into(), expected_epoch, at_ms: 9 }
    }

    #[test]
    fn one_command_removes_the_replicas_and_nodes_and_fences_a_failback() {
        let mut cluster = with_lost_region();
        cluster.done(retire(2));
        assert_eq!(cluster.state.nodes_of("a").count(), 0);
        assert_eq!(cluster.state.members().count(), 4);
        for (name, status) in
            [("shared", ReplicaStatus::Active), ("copying", ReplicaStatus::Creating)]
        {
            let statuses =
                ["a", "b", "c"].map(|region| cluster.state.tables()[name].status_in(region));
            assert_eq!(statuses, [None, Some(status), Some(status)]);
        }
        assert!(cluster.state.tables()["alone"].is_lost_with("a"));
        let region = "a".into();
        let to = RegionStatus::Recovering;
        let failback = Command::SetRegionState { region, to, expected_epoch: 2, at_ms: 9 };
        assert_eq!(cluster.refused(failback), Refusal::StaleEpoch { current: 3 });
    }

    #[test]
    fn an_unknown_node_is_removed_with_the_incarnation_of_its_region() {
        let mut cluster = with_lost_region();
        let old = cluster.state.regions()["a"].id;
        let new = RegionId { incarnation: old.incarnation + 1, ..old };
        let removed = |cluster: &Cluster| {
            [Some(old), Some(new), None].map(|it| cluster.state.was_node_removed(NodeId(99), it))
        };
        assert_eq!(removed(&cluster), [false; 3], "the region can still be failed back");
        cluster.done(retire(2));
        assert_eq!(removed(&cluster), [true, false, false]);
        cluster.done(Command::RebuildRegion { region: "a".into(), expected_epoch: 3 });
        // A rebuild does this before it invites any node into the new incarnation.
        cluster.moved("a", RegionStatus::Recovering).unwrap();
        assert_eq!(removed(&cluster), [true, false, false]);
    }

    #[test]
    fn a_failback_fences_a_delayed_retirement() {
        let mut cluster = with_lost_region();
        cluster.moved("a", RegionStatus::Recovering).unwrap();
        assert_eq!(cluster.refused(retire(2)), Refusal::StaleEpoch { current: 3 });
        assert_eq!(
            cluster.refused(retire(3)),
            Refusal::IllegalMove { from: RegionStatus::Recovering }
        );
    }

    #[test]
    fn the_command_matches_its_sample() {
        let sample = include_bytes!("../../../samples/retirement-command-1.bin").trim_ascii_end();
        assert_eq!(retire(2).encode(), sample);
        assert_eq!(Command::decode(sample), Ok(retire(2)));
    }
}
