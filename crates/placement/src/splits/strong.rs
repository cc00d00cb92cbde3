//! Begins the split of a strong partition in every catalog of its table, on the parent's leader.
//!
//! # Invariants
//!
//! - The children's ids belong to the table's first region, whose catalog records them before any other. No other
//!   partition can therefore have them, and of two splits that chose the same ids, one proceeds.
//! - The catalogs together list exactly the parent's voters, so every node keeps the children that its seal creates.
//!
//! Tested by `cluster_tests/strong/splits.rs` of `meridian-node`, and by the cluster simulation.

use super::errors::{Obstacle, StepError};
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::region::{PartitionMap, PartitionRecord, RegionState, StrongBegin};
use meridian_replica::context::NodeContext;
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replication::global_tables::partition_maps::{begin_in, map_in};
use meridian_runtime as rt;
use std::collections::BTreeSet;

/// How often ids are chosen, because the first region may assign them to another partition meanwhile.
const ATTEMPTS_MAX: u32 = 4;

/// The catalog of a region in which a partition may begin to split.
pub(super) struct ReadyCatalog {
    region: String,
    map: Box<PartitionMap>,
    parent_epoch: u64,
}

/// The reason why the other regions of a table prevent a split, as far as this node knows.
pub(super) fn obstacle(
    node: &NodeContext,
    state: &RegionState,
    record: &PartitionRecord,
) -> Option<Obstacle> {
    if !state.is_split_blocked_by_conversion(record) {
        return None;
    }
    let global = node.control.global_state();
    let is_present = |region: &str| {
        global.regions().get(region).is_some_and(|it| it.status.is_active())
            && node.is_region_alive(region)
    };
    let table = state.table_by_id(record.table).filter(|table| table.has_zero_rpo());
    let shared = table.and_then(|table| table.global.as_ref());
    if shared.is_some_and(|shared| shared.statuses().all(|(region, _)| is_present(region))) {
        None
    } else {
        Some(Obstacle::RegionsNotReady)
    }
}

/// The node in any region that reports itself as the leader of a strong partition.
pub(super) async fn find_leader(node: &NodeContext, id: PartitionId) -> Option<NodeId> {
    let group = GroupId::Partition(id);
    let seen = observe_region(node, &Scope::Some(vec![group])).await;
    seen.groups.get(&group).map(|(_, observed)| observed.leader)
}

/// Reads all catalogs of the table, in the order of its regions, and fails unless each allows the partition to split.
pub(super) async fn survey(
    node: &NodeContext,
    hosted: &HostedPartition,
) -> Result<Vec<ReadyCatalog>, StepError> {
    let state = node.control.region_state();
    let table = hosted.spec.table;
    let shared = state.table_by_id(table).and_then(|table| table.global.as_ref());
    let shared = shared.ok_or(StepError::NoPartition)?;
    let regions = Vec::from_iter(shared.statuses().map(|(region, _)| region.to_owned()));
    let mut asked = Vec::new();
    for region in &regions {
        asked.push(map_in(node, region, table, shared));
    }
    let maps = join_all(asked).await;
    let mut catalogs = Vec::new();
    let mut voters = BTreeSet::new();
    for (region, map) in regions.into_iter().zip(maps) {
        let map = map?.filter(|map| map.version == shared.version);
        let map = map.ok_or(Obstacle::RegionsNotReady)?;
        let parent = map.records.get(&hosted.spec.partition).ok_or(StepError::NoPartition)?;
        if !parent.stage.is_active() {
            return Err(Obstacle::InProgress.into());
        }
        if !map.may_split {
            return Err(Obstacle::TableBusy.into());
        }
        if !parent.replicas.learners.is_empty() {
            return Err(Obstacle::ReplicaMoving.into());
        }
        voters.extend(parent.replicas.voters.iter().copied());
        let parent_epoch = parent.epoch;
        catalogs.push(ReadyCatalog { region, map, parent_epoch });
    }
    if voters != BTreeSet::from_iter(hosted.group.status().voters.iter().copied()) {
        return Err(Obstacle::ReplicaMoving.into());
    }
    Ok(catalogs)
}

/// Returns the children once every catalog has recorded them. After an error, each region aborts what it has begun.
pub(super) async fn begin(
    node: &NodeContext,
    hosted: &HostedPartition,
    key: &[u8],
) -> Result<[PartitionId; 2], StepError> {
    let mut attempts = 0;
    loop {
        let mut catalogs = survey(node, hosted).await?;
        let counter = catalogs.iter().map(|catalog| catalog.map.next_counter).fold(0, u64::max);
        rt::planted!(SealAfterTwoConfirmations, catalogs.truncate(2));
        let (first, others) = catalogs.split_first().ok_or(Obstacle::RegionsNotReady)?;
        let children = [counter, counter + 1]
            .map(|counter| PartitionId::cluster_wide(first.map.region, counter));
        let begin = |catalog: &ReadyCatalog| StrongBegin {
            parent: hosted.spec.partition,
            expected_epoch: catalog.parent_epoch,
            expected_version: catalog.map.version,
            key: key.to_vec(),
            children,
        };
        attempts += 1;
        match begin_in(node, &first.region, begin(first)).await {
            Ok(()) => {}
            Err(_) if attempts < ATTEMPTS_MAX => continue,
            Err(error) => return Err(error.into()),
        }
        rt::intercept(rt::Point::Progress("split begun in one region")).await;
        let mut asked = Vec::new();
        for catalog in others {
            asked.push(begin_in(node, &catalog.region, begin(catalog)));
        }
        for confirmation in join_all(asked).await {
            confirmation?;
        }
        return Ok(children);
    }
}
