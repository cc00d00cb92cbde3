//! Swaps two tables so that the consumers of each name miss no write of its new table.
//!
//! Tested by `cluster_tests/delivery/swaps.rs` of `meridian-node`.

use super::subscription::Subscription;
use meridian_admin::backend::AdminError;
use meridian_base::TableId;
use meridian_control::region::{
    Command, CommandResult, RegionState, Setting, Swap, TableRecord, TableSettings,
};
use meridian_control::table::StreamView;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::{refused, unavailable};
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the partitions may take to retain their changes.
const RETENTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an earlier swap's consumers may take to finish.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn swap(
    node: &NodeContext,
    first: &str,
    second: &str,
) -> Result<CommandResult, AdminError> {
    let state = node.await_region_quorum().await?;
    if !node.control.global_state().has_succession() {
        let swap = Command::SwapTables { first: first.to_owned(), second: second.to_owned() };
        return node.control.region(&swap).await.map_err(unavailable);
    }
    if let Err(refusal) = state.check_swap(first, second) {
        return Ok(Err(refusal));
    }
    await_backlogs(node, [first, second]).await?;
    let temporary =
        [retain_changes(node, first, second).await?, retain_changes(node, second, first).await?];
    let state = node.control.region_state();
    let names = [first, second].map(|name| (name.to_owned(), triggers_of(node, &state, name)));
    let done = node
        .control
        .region(&Command::Swap(Swap { names, at_ms: node.options.clock.now_ms() }))
        .await;
    let done = done.map_err(unavailable)?;
    close_backlogs(node).await;
    for id in temporary.into_iter().flatten() {
        let state = node.control.region_state();
        let Some(table) = state.table_by_id(id) else { continue };
        // A stream that stays enabled does no harm.
        let _ = node.control.region(&set_stream(node, table, Setting::Unset)).await;
    }
    Ok(done)
}

/// The region's leader repeats this, in case the node that swapped has failed.
pub(super) async fn close_backlogs(node: &NodeContext) {
    let (state, at_ms) = (node.control.region_state(), node.options.clock.now_ms());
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

/// Makes `successor` retain its changes for the consumers of `name`. Returns its id if that has taken a stream which it
/// needs only until it has the Kinesis destination.
async fn retain_changes(
    node: &NodeContext,
    name: &str,
    successor: &str,
) -> Result<Option<TableId>, AdminError> {
    let state = node.control.region_state();
    let (Some(old), Some(new)) = (state.tables().get(name), state.tables().get(successor)) else {
        return Ok(None);
    };
    let for_triggers =
        old.definition.stream.filter(|_| !triggers_of(node, &state, name).is_empty());
    let for_kinesis = (old.live_kinesis().is_some() && new.live_kinesis().is_none())
        .then_some(StreamView::NewAndOldImages);
    let view = for_triggers.or(for_kinesis).filter(|_| new.definition.stream.is_none());
    let not_retained = || {
        unavailable(format!(
            "nothing was swapped, because table {successor} does not retain its changes yet; repeat the command"
        ))
    };
    if let Some(view) = view {
        // In a state that lacks the stream, no partition would seem to be waiting for it.
        let enabled = node.control.region_visibly(&set_stream(node, new, Setting::Set(view))).await;
        refused(Ok(enabled.map_err(|_| not_retained())?))?;
    }
    let mut states = node.control.watch_region();
    let is_ready = |state: &RegionState| {
        state.table_by_id(new.id).is_none_or(|it| it.streamless.is_empty() && !it.is_settling())
    };
    let is_retained = matches!(
        rt::timeout(RETENTION_TIMEOUT, states.wait_for(|it| is_ready(it))).await,
        Ok(Ok(_))
    );
    is_retained
        .then_some((view.is_some() && for_triggers.is_none()).then_some(new.id))
        .ok_or_else(not_retained)
}
