//! Admin calls about regions.

use crate::node::Node;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    Conflict, ConflictingWrite, Conflicts, FailurePolicy, Lag, Lags, NodeEndpoints, Region,
    RegionState, Regions, TableState,
};
use meridian_base::{NodeId, TableId, Version};
use meridian_control::global::{GlobalState, NodeRecord, RegionStatus};
use meridian_geo::ReceivedTimestamps;
use meridian_partition::ConflictRecord;
use meridian_placement::planner::passes::global_voters;
use meridian_replica::errors::unavailable_error;
use meridian_replica::messages::regions::Findings;
use meridian_replication::replication_status::RegionReplicationStatus;
use meridian_replication::watch::{holders, lag_ms};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The regions of the cluster and their states.
pub async fn list_regions(node: &Node, survivors: bool) -> Regions {
    let global = node.context.control.global_state();
    let (voters, is_settled) = global_voters(&node.context);
    let regions = global.regions().iter().map(async |(name, region)| {
        let survivors_equal = match region.status {
            RegionStatus::Lost if survivors => {
                Some(node.replication.survivors_have_same_changes(&global, name).await)
            }
            _ => None,
        };
        let target = match &region.status {
            RegionStatus::Draining { target } => Some(target.clone()),
            RegionStatus::Active
            | RegionStatus::Evacuated
            | RegionStatus::Lost
            | RegionStatus::Recovering => None,
        };
        let silent = global.silences().get(name).map(|by| by.keys().cloned().collect());
        let silent: Vec<String> = silent.unwrap_or_default();
        Region {
            name: name.clone(),
            number: Some(region.id.number),
            state: RegionState::from(&region.status),
            epoch: region.epoch,
            since_ms: region.since_ms,
            restored_ms: region.restored_ms,
            incarnation: region.id.incarnation.into(),
            rebuild_completed: global.has_completed_rebuild(name),
            is_witness: region.is_witness,
            lost_automatically: region.automatic_loss.is_some(),
            handover: Some((&region.handover).into()),
            target,
            silent_to: silent,
            silent_ms: silent_ms(node, name),
            round_trip_ms: round_trip_ms(node, name),
            votes: Some(global.nodes_of(name).filter(|(id, _)| voters.contains(id)).count()),
            rival: node
                .membership
                .groups
                .rivals
                .lock()
                .expect("the lock is not poisoned")
                .contains(name),
            endpoints: endpoints(&global, name),
            survivors_equal,
        }
    });
    Regions {
        own: node.context.options.region.clone(),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        applied: Some(global.revision()),
        tables_digest: tables_digest(node),
        votes_settled: is_settled,
        region_failure_policy: if node.context.options.auto_fail_ms.is_some() {
            FailurePolicy::Auto
        } else {
            FailurePolicy::Manual
        },
        regions: join_all(regions).await,
        notices: node.context.notices.list(),
        table_routes: super::table_routes::list(&global),
        records_outages: global.records_outages(),
    }
}

/// A hash of the names and states of this region's tables. Routers list the tables only when it changes.
fn tables_digest(node: &Node) -> String {
    let mut hasher = DefaultHasher::new();
    let state = node.context.control.region_state();
    for table in state.tables().values().filter(|table| table.restore_test().is_none()) {
        (&table.name, TableState::from(table.status).as_str()).hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

/// The conflicts that this region found in a table.
pub async fn list_conflicts(node: &Node, table: &str) -> Result<Conflicts, AdminError> {
    let catalog = node.context.catalog();
    let unknown = || AdminError::table_not_found(table);
    let record = catalog.table(table).ok_or_else(unknown)?;
    let id = record.id;
    let listed = record.retired_partitions().chain(record.partitions.iter().copied());
    let partitions = listed.filter_map(|id| catalog.partition(id)).map(|partition| async move {
        node.replication
            .findings(partition.id, &holders(&node.replication, partition), Findings::Conflicts)
            .await
    });
    let mut conflicts = Vec::new();
    for records in join_all(partitions).await {
        for bytes in records.map_err(unavailable_error)? {
            let record = ConflictRecord::decode(&bytes).map_err(unavailable_error)?;
            conflicts.push(describe_conflict(node, table, id, &record));
        }
    }
    Ok(Conflicts { conflicts })
}

fn describe_conflict(node: &Node, table: &str, id: TableId, record: &ConflictRecord) -> Conflict {
    let side = |version: Version, deleted: bool| {
        let region = node.context.region_name(version.region.number);
        ConflictingWrite { version: version.to_string(), region, deleted }
    };
    Conflict {
        table: table.to_owned(),
        found_in: node.context.options.region.clone(),
        found_ms: record.found_ms,
        key: node.context.key_json(id, &record.key),
        kept: side(record.kept, record.kept_deleted),
        lost: side(record.lost, record.lost_deleted),
        diverged: record.diverged,
    }
}

/// The replication lag from each other region: the age of the newest closed timestamp that covers a whole table.
pub async fn lags(node: &Node) -> Lags {
    lags_in(node, &node.replication.status_of_region(&node.context.options.region).await)
}

pub(super) fn lags_in(node: &Node, replication_status: &RegionReplicationStatus) -> Lags {
    let now_ms = node.context.options.clock.now_ms();
    let lags = replication_status.origins().into_iter().map(|(table, region)| {
        let received = replication_status.received_of(table);
        let closed = ReceivedTimestamps::new(&received).closed_timestamp(region, &[], None);
        let closed = closed.filter(|closed| closed.0 > 0);
        let parked_ms = replication_status.parked_delay_ms(table, region);
        let lag_ms = closed.map(|closed| lag_ms(closed, now_ms)).max(parked_ms);
        let (table, origin) = node.context.table_and_region_names(table, region);
        Lag { table, origin, target: node.context.options.region.clone(), lag_ms }
    });
    Lags { lag: lags.collect() }
}

/// The time since the last message from any node of a region, or `None` if there was none or the region has no nodes.
fn silent_ms(node: &Node, region: &str) -> Option<u64> {
    if region == node.context.options.region {
        return Some(0);
    }
    let global = node.context.control.global_state();
    let silent =
        global.nodes_of(region).filter_map(|(id, _)| node.context.peers.link(id).silent).min();
    silent.map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX))
}

/// The shortest round trip that this node recently measured to another node of a region.
fn round_trip_ms(node: &Node, region: &str) -> Option<f64> {
    let global = node.context.control.global_state();
    let shortest =
        global.nodes_of(region).filter_map(|(id, _)| node.context.peers.round_trip(id)).min();
    shortest.map(|took| took.as_micros() as f64 / 1000.0)
}

/// The addresses of a region's nodes.
fn endpoints(global: &GlobalState, region: &str) -> Vec<NodeEndpoints> {
    let endpoint = |(id, node): (NodeId, &NodeRecord)| {
        let addresses = &node.addresses;
        NodeEndpoints {
            node: id.0,
            client: addresses.client.clone(),
            admin: addresses.admin.clone(),
        }
    };
    global.nodes_of(region).map(endpoint).collect()
}
