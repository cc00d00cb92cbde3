//! Swaps two tables so that the consumers of each name miss no write of its new table.
//!
//! Tested by `cluster_tests/delivery/swaps.rs` of `meridian-node`.

use super::subscription::Subscription;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_admin::backend::AdminError;
use meridian_base::{TableId, boxed};
use meridian_control::global::{self, ProgressInheritance};
use meridian_control::region::{
    Command, CommandResult, RegionState, Setting, Swap, TableRecord, TableSettings,
};
use meridian_control::table::StreamView;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the partitions may take to begin retaining their changes.
const RETENTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an earlier swap's consumers may take to finish.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a swap, which needs only its own region, waits for the global group.
const INHERITANCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Partitions that are prepared at a time. Each may have to be woken.
const PARALLEL_PARTITIONS_MAX: usize = 16;

pub async fn swap(
    node: &NodeContext,
    first: &str,
    second: &str,
) -> Result<CommandResult, AdminError> {
    let state = node.await_region_quorum().await?;
    // A global state that is still being replayed lacks the triggers that the swap must carry over.
    if !node.control.global_state().is_supported() {
        return Err(unavailable_error(
            "nothing was swapped, because this node is still starting; repeat the command",
        ));
    }
    if let Err(refusal) = state.check_swap(first, second) {
        return Ok(Err(refusal));
    }
    await_backlogs(node, [first, second]).await?;
    keep_tombstones(node, first, second).await?;
    keep_tombstones(node, second, first).await?;
    let temporary =
        [retain_changes(node, first, second).await?, retain_changes(node, second, first).await?];
    let state = node.control.region_state();
    let names = [first, second].map(|name| (name.to_owned(), triggers_of(node, &state, name)));
    let swap = Swap { names, at_ms: node.options.clock.now_ms(), records_predecessors: true };
    let done = node.control.region(&Command::Swap(swap)).await.map_err(unavailable_error)?;
    close_backlogs(node).await;
    for name in [first, second] {
        inherit_progress(node, name).await;
    }
    for id in temporary.into_iter().flatten() {
        let state = node.control.region_state();
        let Some(table) = state.table_by_id(id) else { continue };
        // A stream that stays enabled does no harm.
        let _ = node.control.region(&set_stream(node, table, Setting::Unset)).await;
    }
    Ok(done)
}

/// Makes `successor` remember its deletes, if `name` has consumers in regions whose replicas were removed. This precedes
/// the swap, because a delete can reach a partition before its leader learns of the swap.
#[boxed]
async fn keep_tombstones(
    node: &NodeContext,
    name: &str,
    successor: &str,
) -> Result<(), AdminError> {
    let state = node.control.region_state();
    let global = node.control.global_state();
    let Some(old) = state.tables().get(name) else { return Ok(()) };
    let Some(new) = state.tables().get(successor) else { return Ok(()) };
    if global.undelivered_after_ms(old.id, state.name()).is_none() {
        return Ok(());
    }
    let table = new.id;
    let requests = stream::iter(new.partitions.clone()).map(|partition| async move {
        let request = ItemRequest::KeepTombstones;
        node.items.send_to_partition(table, partition, &request).await.map(drop)
    });
    let kept: Result<(), ItemError> =
        requests.buffer_unordered(PARALLEL_PARTITIONS_MAX).boxed().try_collect().await;
    kept.map_err(|error| {
        unavailable_error(format!(
            "nothing was swapped, because table {successor} does not remember its deletes yet ({error}); repeat the \
             command"
        ))
    })
}

/// Carries the progress of the consumers in other regions over to the new table of a name, so that a further swap can
/// pass it on. If this fails, adding a replica repeats it.
async fn inherit_progress(node: &NodeContext, name: &str) {
    let state = node.control.region_state();
    let Some(table) = state.tables().get(name) else { return };
    let Some(inheritance) = ProgressInheritance::of(table) else { return };
    let global = node.control.global_state();
    if global.undelivered_after_ms(inheritance.predecessor.table, state.name()).is_some() {
        let command = global::Command::InheritProgress(inheritance);
        let _ = rt::timeout(INHERITANCE_TIMEOUT, node.control.global(&command)).await;
    }
}

/// Closes the open backlogs of swapped tables. The region's leader also calls this, in case the swapping node has
/// failed.
pub(super) async fn close_backlogs(node: &NodeContext) {
    let state = node.control.region_state();
    let at_ms = node.options.clock.now_ms();
    for (table, backlog) in state.backlogs().iter().filter(|(_, it)| !it.is_closed) {
        let _ = node
            .control
            .region(&Command::CloseBacklog { table: *table, end_ms: backlog.end_ms, at_ms })
            .await;
    }
}

fn set_stream(node: &NodeContext, table: &TableRecord, stream: Setting<StreamView>) -> Command {
    let settings = Box::new(TableSettings { stream, ..TableSettings::default() });
    Command::UpdateTable { name: table.name.clone(), settings, at_ms: node.options.clock.now_ms() }
        .only_for(table)
}

fn triggers_of(node: &NodeContext, state: &RegionState, table: &str) -> BTreeSet<u64> {
    let subscriptions = Subscription::of_name(&node.control.global_state(), state, table, None);
    subscriptions.iter().filter_map(Subscription::trigger).collect()
}

async fn await_backlogs(node: &NodeContext, [first, second]: [&str; 2]) -> Result<(), AdminError> {
    let blocking = |state: &RegionState| {
        [(first, second), (second, first)].into_iter().find_map(|(table, name)| {
            let backlog = state.blocking_backlog(state.tables().get(table)?.id, name)?;
            Some(AdminError::Refused(format!(
                "table {table} still delivers the changes that it had as {}; see `meridian admin trigger status`, and \
                 repeat the command once that backlog is gone",
                backlog.name
            )))
        })
    };
    let mut states = node.control.watch_region();
    drop(rt::timeout(BACKLOG_TIMEOUT, states.wait_for(|state| blocking(state).is_none())).await);
    blocking(&node.control.region_state()).map_or(Ok(()), Err)
}

/// Makes `successor` retain its changes for the consumers of `name`. Returns the successor's id if this enabled a
/// temporary stream, which is needed only until the successor has the Kinesis destination.
async fn retain_changes(
    node: &NodeContext,
    name: &str,
    successor: &str,
) -> Result<Option<TableId>, AdminError> {
    let state = node.control.region_state();
    let Some(old) = state.tables().get(name) else {
        return Ok(None);
    };
    let Some(new) = state.tables().get(successor) else {
        return Ok(None);
    };
    let for_triggers =
        old.definition.stream.filter(|_| !triggers_of(node, &state, name).is_empty());
    let for_kinesis = (old.enabled_kinesis_destination().is_some()
        && new.enabled_kinesis_destination().is_none())
    .then_some(StreamView::NewAndOldImages);
    let view = for_triggers.or(for_kinesis).filter(|_| new.definition.stream.is_none());
    let not_retained = || {
        unavailable_error(format!(
            "nothing was swapped, because table {successor} does not retain its changes yet; repeat the command"
        ))
    };
    if let Some(view) = view {
        // Wait until this node's state includes the stream. Otherwise the check below would find no partition waiting
        // for it.
        let enabled = node
            .control
            .propose_region_and_await_catalog(&set_stream(node, new, Setting::Set(view)))
            .await;
        admin_result(Ok(enabled.map_err(|_| not_retained())?))?;
    }
    let mut states = node.control.watch_region();
    let is_ready = |state: &RegionState| {
        state
            .table_by_id(new.id)
            .is_none_or(|it| it.streamless.is_empty() && !it.has_pending_change())
    };
    let is_retained = matches!(
        rt::timeout(RETENTION_TIMEOUT, states.wait_for(|it| is_ready(it))).await,
        Ok(Ok(_))
    );
    if !is_retained {
        return Err(not_retained());
    }
    let is_temporary = view.is_some() && for_triggers.is_none();
    Ok(is_temporary.then_some(new.id))
}
