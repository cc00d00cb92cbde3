//! The proof that an evacuated region holds no write that the other regions lack.

use crate::replication_status::RegionReplicationStatus;
use meridian_admin::types::PartitionProof;
use meridian_base::{PartitionId, Position, TableId};
use meridian_control::global::{GlobalState, GlobalTable};
use meridian_control::table::ReplicaStatus;
use meridian_geo::{FrozenPartition, unmet_evacuation_conditions};
use meridian_replica::context::NodeContext;
use std::collections::{BTreeMap, BTreeSet};

/// The numbers of the other Active regions that have a replica of each global table of `region`.
pub fn other_active_regions(
    global: &GlobalState,
    region: &str,
) -> BTreeMap<TableId, BTreeSet<u16>> {
    let others = |table: &GlobalTable| {
        let holds = table
            .replicas
            .iter()
            .filter(|(name, replica)| *name != region && replica.status == ReplicaStatus::Active);
        let records = holds.filter_map(|(name, _)| global.regions().get(name));
        records.filter(|r| r.status.is_active()).map(|r| r.id.number).collect()
    };
    global.tables_of(region).map(|(_, table, _)| (table.table, others(table))).collect()
}

/// The tables of a region that have no Active replica in the target.
pub(super) fn unmovable_tables(
    global: &GlobalState,
    status: &RegionReplicationStatus,
    region: &str,
    target: &str,
) -> BTreeSet<TableId> {
    let movable =
        global.tables().values().filter(|it| it.status_in(target) == Some(ReplicaStatus::Active));
    let movable: BTreeSet<TableId> = movable.map(|table| table.table).collect();
    // A witness has no clients to move, and cannot receive any.
    let strong = global.strong_tables().filter(|(_, table, _)| table.replicas.contains_key(region));
    let tables = status.partitions.values().copied().chain(strong.map(|(_, table, _)| table.table));
    tables.filter(|table| !movable.contains(table)).collect()
}

/// The tables that initially stayed in service in an Evacuated region, and so are not included in the proof of its
/// drain.
pub(super) fn tables_frozen_late(global: &GlobalState, region: &str) -> BTreeSet<TableId> {
    let late = global.tables_of(region).filter(|(_, table, own)| {
        own.status == ReplicaStatus::Active
            && global.evacuation_successor(table, region).is_some()
            && !global.was_frozen_by_evacuation(table, region)
    });
    late.map(|(_, table, _)| table.table).collect()
}

/// The reason why an evacuation is not complete.
pub(super) enum Unproven {
    /// The table has no Active replica elsewhere. Its name may be known only to the evacuated region.
    NoReplica(TableId),
    Reason(String),
}

/// The proof that the other regions have every write of a region, or the first missing piece of evidence.
pub(super) fn prove_drain(
    node: &NodeContext,
    replication_status: &RegionReplicationStatus,
    global: &GlobalState,
    region: &str,
    epoch: u64,
    kept: &BTreeSet<TableId>,
) -> Result<Vec<PartitionProof>, Unproven> {
    if replication_status.answered == 0 {
        return Err(Unproven::Reason("no quorum of the region responds".to_owned()));
    }
    if let Some(led) = replication_status.strong.iter().find(|replica| replica.is_leader) {
        let table = node.table_name(TableId(led.table));
        return Err(Unproven::Reason(format!(
            "it still leads partition {} of the strong table {table}",
            led.partition
        )));
    }
    let active = other_active_regions(global, region);
    let none = BTreeSet::new();
    let mut proof = Vec::new();
    for (partition, table) in
        replication_status.partitions.iter().filter(|(_, it)| !kept.contains(it))
    {
        let frozen = prove_partition_drained(*partition, replication_status, epoch);
        let others = active.get(table).unwrap_or(&none);
        if others.is_empty() {
            return Err(Unproven::NoReplica(*table));
        }
        if let Some(missing) =
            unmet_evacuation_conditions(std::slice::from_ref(&frozen), others).first()
        {
            let reason = missing.describe(&node.table_name(*table), |n| node.region_name(n));
            return Err(Unproven::Reason(reason));
        }
        let acked: BTreeMap<String, u64> = frozen
            .cursors
            .iter()
            .map(|(region, position)| (region.to_string(), position.0))
            .collect();
        proof.push(PartitionProof {
            table: table.0,
            table_name: Some(node.table_name(*table)),
            partition: partition.0,
            frozen_at: frozen.frozen_at.map(|position| position.0),
            acknowledged: acked,
        });
    }
    Ok(proof)
}

pub fn prove_partition_drained(
    partition: PartitionId,
    replication_status: &RegionReplicationStatus,
    epoch_min: u64,
) -> FrozenPartition {
    let led = replication_status.led.get(&partition);
    // A leader whose global state lags may still lift the freeze of an earlier epoch.
    let freeze = led.and_then(|led| led.frozen_at).filter(|(_, epoch)| *epoch >= epoch_min);
    FrozenPartition {
        partition,
        frozen_at: freeze.map(|(position, _)| Position(position)),
        cursors: led.map(|led| led.cursors()).unwrap_or_default(),
    }
}
