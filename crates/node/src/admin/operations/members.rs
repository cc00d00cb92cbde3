//! The long operations on regions, on nodes and on the replicas of global tables.
//!
//! Tested by `cluster_tests/cancellation`.

use super::entry::{Cancellation, Entry, Kind, Measure, StallWatch, past_point_of_no_return};
use crate::node::Node;
use meridian_admin::types::{Operation, OperationState};
use meridian_control::global::operations::{self as recorded, Work};
use meridian_control::global::{Command, GlobalState};
use meridian_control::node::Intent;
use meridian_control::region::RegionState;
use meridian_control::table::ReplicaStatus;
use meridian_membership::regions::operations::operation_id;

pub(super) async fn region_entry(node: &Node, record: &recorded::Operation) -> Entry {
    let end = Ok(Cancellation::End(record.executor));
    let (kind, cancellation) = match &record.work {
        Work::Evacuate(_) => (Kind::Evacuate, Ok(Cancellation::AbortEvacuation)),
        Work::Failback(_) => (Kind::Failback, end),
        Work::Move(_) => (Kind::MoveTables, Ok(Cancellation::Move(record.id))),
        Work::Remove(_) => (Kind::RemoveRegion, past_point_of_no_return("the region is removed")),
        Work::Add(work) => {
            let kind = if work.is_rebuild { Kind::RebuildRegion } else { Kind::AddRegion };
            let joining = "its nodes are joining, which ends or fails within two minutes";
            (kind, if work.has_joined { end } else { Err(joining.to_owned()) })
        }
    };
    let mut operation = recorded_operation(record);
    if record.is_running() {
        operation.progress = (node.regions.progress_of(record).await)
            .unwrap_or_else(|| "waiting for the leader of the global group to continue it".into());
    }
    Entry { kind, operation, cancellation, watch: None }
}

pub(super) fn recorded_operation(record: &recorded::Operation) -> Operation {
    let (state, failure) = OperationState::of(record.ended.as_ref());
    let progress = failure.unwrap_or_else(|| match &record.work {
        Work::Move(work) => Vec::from_iter(work.tables.clone()).join(", "),
        _ => String::new(),
    });
    Operation {
        id: operation_id(&record.region, &record.work),
        region: record.region.clone(),
        state,
        progress,
        started_ms: Some(record.started_ms),
        ended_ms: record.ended.as_ref().map(|(at_ms, _)| *at_ms),
        executor: record.is_running().then_some(record.executor.node),
        ..Operation::default()
    }
}

pub(super) fn node_entries(node: &Node, state: &RegionState) -> Vec<Entry> {
    let entries = state.nodes().iter().filter_map(|(id, known)| {
        let lifecycle = known.lifecycle();
        let undrain = Ok(Cancellation::CancelDrain(*id));
        let held = || {
            node.membership.remaining_replicas_or_vote(*id).map(|held| format!("it holds {held}"))
        };
        let (kind, progress, cancellation) = match lifecycle.intent {
            Intent::Active => return None,
            Intent::Joining => {
                let progress = Some("waiting for the node to join".to_owned());
                (Kind::AddNode, progress, Ok(Cancellation::RemoveJoining(*id, lifecycle)))
            }
            Intent::Draining => {
                let progress =
                    held().map(|held| node.membership.missing_spare_warning(*id).unwrap_or(held));
                (Kind::Drain, progress, undrain)
            }
            Intent::Removing => {
                (Kind::RemoveNode, held().or(Some("recording the removal".to_owned())), undrain)
            }
            Intent::Removed => {
                (Kind::RemoveNode, held(), past_point_of_no_return("the node is removed"))
            }
        };
        let is_leaving = matches!(lifecycle.intent, Intent::Draining | Intent::Removing);
        let operation = Operation {
            id: format!("{}/{id}", kind.verb()),
            region: state.name().to_owned(),
            state: if progress.is_some() {
                OperationState::Running
            } else {
                OperationState::Completed
            },
            started_ms: Some(lifecycle.since_ms).filter(|since| *since > 0),
            ended_ms: (progress.is_none() && !is_leaving).then_some(lifecycle.since_ms),
            progress: progress.unwrap_or_default(),
            ..Operation::default()
        };
        // A deadline would return replicas to a node that is about to be turned off, or remove one that is only down.
        let watch = StallWatch {
            instance: lifecycle.version,
            done: StallWatch::remaining(state.replica_count(*id)),
            measure: Measure::None,
            table: None,
            aborts_at_deadline: false,
        };
        Some(Entry { kind, operation, cancellation, watch: Some(watch) })
    });
    entries.collect()
}

/// Every region lists these, so that they can be cancelled while the replica's own region is down.
pub(super) fn replica_entries(node: &Node, global: &GlobalState) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (name, table) in global.tables().iter().filter(|(_, table)| table.strong.is_none()) {
        for (region, replica) in &table.replicas {
            let (kind, progress, cancellation) = match replica.status {
                ReplicaStatus::Active | ReplicaStatus::CreationFailed => continue,
                ReplicaStatus::Deleting => {
                    let reason = "the other regions have stopped replicating to it; add the replica again afterwards";
                    (
                        Kind::RemoveReplica,
                        "delivering its last writes",
                        past_point_of_no_return(reason),
                    )
                }
                ReplicaStatus::Creating if !global.stranded_backfills(table).is_empty() => {
                    let reason =
                        "it may hold all that is left of the table; see `meridian admin status`";
                    (Kind::AddReplica, "waiting for a complete replica", Err(reason.to_owned()))
                }
                ReplicaStatus::Creating => {
                    let at_ms = node.context.options.clock.now_ms();
                    let remove = Command::RemoveReplica {
                        name: name.clone(),
                        region: region.clone(),
                        at_ms,
                    };
                    let command = Box::new(global.if_table_unchanged(name, remove));
                    (
                        Kind::AddReplica,
                        "waiting for the backfill",
                        Ok(Cancellation::RemoveReplica { table: name.clone(), command }),
                    )
                }
            };
            let mut entry = Entry::new(kind, region, name, progress.to_owned(), cancellation)
                .with_times(replica.since_ms, None);
            if *region == node.context.options.region {
                entry = entry.with_watch(StallWatch::of_table(
                    table.table,
                    replica.since_ms,
                    0,
                    Measure::Items(table.table),
                ));
            }
            entries.push(entry);
        }
    }
    entries
}
