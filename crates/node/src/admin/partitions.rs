//! Lists and splits the partitions of a table.

use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::OperationState;
use meridian_admin::types::{
    Partition, PartitionState, Partitions, Split, StrongPlacement, TableSplit, TableSplitRequest,
};
use meridian_base::{GroupId, PartitionId, hex};
use meridian_control::planner::Observed;
use meridian_control::region::{Command, PartitionRecord, RegionState, Stage, TableSplitChange};
use meridian_model::key::HASH_BYTES;
use meridian_placement::splits::procedure::catalog_obstacle;
use meridian_placement::strong::members::voter_counts_by_region;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_runtime as rt;
use std::time::Duration;

/// How long a call waits for the split of a table to end.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Only the hash of a boundary is shown. The rest is an item's key, which the read permission does not reveal.
fn hash_of(boundary: &[u8]) -> String {
    let padded = boundary.iter().copied().chain(std::iter::repeat(0));
    hex::encode(&padded.take(HASH_BYTES).collect::<Vec<u8>>())
}

/// A partition as the catalog records it and as its leader reports it.
pub(super) fn describe_partition(
    node: &Node,
    record: &PartitionRecord,
    observed: Option<&Observed>,
) -> Partition {
    let learners = || record.replicas.learners.iter();
    Partition {
        region: node.context.options.region.clone(),
        partition: record.id.0,
        state: PartitionState::from(record.stage),
        parent: record.parent.map(|parent| parent.0),
        start: hash_of(&record.range.start),
        end: record.range.end.as_deref().map(hash_of),
        bytes: observed.and_then(|observed| observed.bytes),
        requests_per_s: observed.and_then(|observed| observed.requests_per_s),
        leader: observed.map(|observed| observed.leader.0),
        replicas: record.replicas.nodes().map(|node| node.0).collect(),
        learners: learners().map(|learner| learner.node.0).collect(),
        replaces: learners().map(|learner| learner.replaces.map(|node| node.0)).collect(),
        strong: node
            .context
            .catalog()
            .state()
            .is_strong(record.id)
            .then(|| strong_placement(node, observed)),
    }
}

fn strong_placement(node: &Node, observed: Option<&Observed>) -> StrongPlacement {
    let global = node.context.control.global_state();
    let leader = observed.and_then(|observed| global.nodes().get(&observed.leader));
    let voters = observed.map(|observed| {
        let counts = voter_counts_by_region(&global, &observed.all_voters()).into_iter();
        counts.map(|(region, count)| (region.to_owned(), count)).collect()
    });
    StrongPlacement {
        strong: true,
        leader_region: leader.map(|leader| leader.region.clone()),
        voters,
    }
}

/// Whether this node reaches a majority of a partition's voters, counting those in all regions.
pub(super) fn has_majority(
    node: &Node,
    record: &PartitionRecord,
    observed: Option<&Observed>,
) -> bool {
    if !node.context.catalog().state().is_strong(record.id) {
        return node.context.is_majority_alive(&record.replicas.voters);
    }
    match node
        .context
        .hosting
        .partition(record.id)
        .filter(|_| record.replicas.voters.contains(&node.context.id()))
    {
        Some(hosted) => hosted.group.is_quorum(|voter| node.context.is_alive(voter)),
        None => observed
            .is_some_and(|it| node.context.is_majority_alive(&Vec::from_iter(it.all_voters()))),
    }
}

/// Lists the partitions of a table without waking any. Those that serve requests are in the order of their ranges.
pub(super) async fn list_partitions(node: &Node, table: &str) -> Result<Partitions, AdminError> {
    let catalog = node.context.catalog();
    let table = catalog.table(table).ok_or_else(|| table_not_found_error(node, table))?;
    let seen = observe_region(
        &node.context,
        &Scope::Some(table.all_partitions().map(GroupId::Partition).collect()),
    )
    .await;
    let rows = table.all_partitions().filter_map(|id| {
        let observed = seen.groups.get(&GroupId::Partition(id)).map(|(_, observed)| observed);
        Some(describe_partition(node, catalog.partition(id)?, observed))
    });
    let (routed, unrouted) = rows.partition(Partition::is_routed);
    Ok(Partitions { table: table.name.clone(), partitions: routed, unrouted_partitions: unrouted })
}

pub(super) async fn partition_split(
    node: &Node,
    table: &str,
    partition: u64,
) -> Result<Split, AdminError> {
    let catalog = node.context.catalog();
    let id = PartitionId(partition);
    let table_id = catalog.table(table).ok_or_else(|| table_not_found_error(node, table))?.id;
    let hint = format!("see `meridian admin partition list {table}`");
    let Some(record) = catalog.partition(id).filter(|record| record.table == table_id) else {
        let region = &node.context.options.region;
        let text = format!("table {table} has no partition {partition} in {region}; {hint}");
        return Err(AdminError::NotFound(text));
    };
    if record.stage == Stage::Retired {
        return Err(AdminError::Refused(format!("the partition has already been split; {hint}")));
    }
    let children = node.splits.split_partition(id).await?;
    Ok(Split { partition, children: children.map(|child| child.0).to_vec() })
}

pub async fn table_split(
    node: &Node,
    request: &TableSplitRequest,
) -> Result<TableSplit, AdminError> {
    let state = node.context.await_region_quorum().await?;
    let name = &request.table;
    let record = match request.table_id.as_ref().filter(|_| request.number.is_some()) {
        Some(id) => state.tables().values().find(|table| table.id.0.to_string() == *id),
        None => state.tables().get(name),
    };
    let table = record.ok_or_else(|| table_not_found_error(node, name))?.id;
    let latest = |state: &RegionState| state.table_by_id(table)?.requested_split.clone();
    let at_ms = node.context.options.clock.now_ms();
    let (number, change) = match (request.number, latest(&state)) {
        (Some(number), Some(split)) if number == split.number => {
            (number, request.acknowledge.then_some(TableSplitChange::Acknowledge))
        }
        (Some(number), _) => {
            return Err(AdminError::NotFound(format!(
                "split {number} is not the latest of table {name}; see `meridian admin operations`"
            )));
        }
        (None, _) if request.acknowledge => {
            return Err(AdminError::Invalid("`acknowledge` requires `number`".to_owned()));
        }
        (None, Some(split)) if split.is_current(at_ms) => (split.number, None),
        (None, split) => {
            let mut records =
                state.tables()[name].partitions.iter().filter_map(|id| state.partitions().get(id));
            if let Some(reason) =
                records.find_map(|record| catalog_obstacle(&node.context, &state, record))
            {
                return Err(AdminError::Refused(format!("cannot split table {name}: {reason}")));
            }
            (split.map_or(1, |it| it.number + 1), Some(TableSplitChange::Start { at_ms }))
        }
    };
    if let Some(change) = change {
        admin_result(
            node.context.control.region(&Command::TableSplit { table, number, change }).await,
        )?;
    } else {
        let mut states = node.context.control.watch_region();
        let ended = states.wait_for(|state| latest(state).is_none_or(|it| !it.is_running()));
        let _ = rt::timeout(POLL_TIMEOUT, ended).await;
    }
    let split = latest(&node.context.control.region_state()).filter(|it| it.number == number);
    let split = split.ok_or_else(|| {
        unavailable_error("the catalog does not show the split; repeat the command")
    })?;
    let (state, failure) = OperationState::of(split.ended.as_ref());
    let splits = split
        .done
        .iter()
        .map(|it| Split { partition: it.parent.0, children: it.children.map(|id| id.0).to_vec() });
    let pending = split.pending.iter().map(|id| id.0).collect();
    let table_id = Some(table.0.to_string());
    Ok(TableSplit { table_id, number, state, failure, splits: splits.collect(), pending })
}

fn table_not_found_error(node: &Node, table: &str) -> AdminError {
    AdminError::TableNotFound(format!(
        "there is no table {table} in {}",
        node.context.options.region
    ))
}
