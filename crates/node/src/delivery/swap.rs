//! Prepares a swap of two tables, so that the consumers of each name miss no write of its new table.
//!
//! Tested by `cluster_tests/delivery/swaps.rs`.

use super::subscription::Subscription;
use meridian_admin::backend::AdminError;
use meridian_control::region::{Command, KinesisChange, RegionState, Setting, Swap, TableSettings};
use meridian_raft::rt;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::{refused, unavailable};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the partitions may take to retain their changes.
const RETENTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an earlier swap's consumers may take to finish.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The command that swaps two tables. It is refused if they cannot be swapped.
pub async fn prepare(node: &NodeContext, first: &str, second: &str) -> Result<Command, AdminError> {
    if !node.control.global_state().has_succession() {
        return Ok(Command::SwapTables { first: first.to_owned(), second: second.to_owned() });
    }
    let state = node
        .region_as_of_now()
        .await
        .ok_or_else(|| unavailable("the region group has no quorum"))?;
    if state.check_swap(first, second).is_ok() {
        await_backlogs(node, [first, second]).await?;
        retain_changes(node, first, second).await?;
        retain_changes(node, second, first).await?;
    }
    let state = node.control.region_state();
    let names = [first, second].map(|name| (name.to_owned(), triggers_of(node, &state, name)));
    Ok(Command::Swap(Swap { names, at_ms: node.options.clock.now_ms() }))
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

/// Makes `successor` retain its changes for the consumers of `name`.
async fn retain_changes(node: &NodeContext, name: &str, successor: &str) -> Result<(), AdminError> {
    let (state, at_ms) = (node.control.region_state(), node.options.clock.now_ms());
    let (Some(old), Some(new)) = (state.tables().get(name), state.tables().get(successor)) else {
        return Ok(());
    };
    let view = old.definition.stream.filter(|_| new.definition.stream.is_none());
    let view = view.filter(|_| !triggers_of(node, &state, name).is_empty());
    let kinesis = old
        .live_kinesis()
        .filter(|_| new.live_kinesis().is_none() && new.definition.stream.is_none());
    let command = match (view, kinesis) {
        (Some(view), _) => {
            let settings =
                Box::new(TableSettings { stream: Setting::Set(view), ..TableSettings::default() });
            Some(Command::UpdateTable { name: successor.to_owned(), settings, at_ms })
        }
        (None, Some(it)) => {
            let change = KinesisChange::Enable {
                stream_arn: it.stream_arn.clone(),
                precision: it.precision,
                at_ms,
            };
            Some(Command::Kinesis { table: new.id, change })
        }
        (None, None) => None,
    };
    if let Some(command) = command {
        refused(node.control.region(&command.only_for(new)).await)?;
    }
    let mut states = node.control.watch_region();
    let is_ready = |state: &RegionState| {
        state.table_by_id(new.id).is_none_or(|it| it.streamless.is_empty() && !it.is_settling())
    };
    let is_retained = matches!(
        rt::timeout(RETENTION_TIMEOUT, states.wait_for(|it| is_ready(it))).await,
        Ok(Ok(_))
    );
    is_retained.then_some(()).ok_or_else(|| {
        unavailable(format!("nothing was swapped, because table {successor} does not retain its changes yet; repeat the command"))
    })
}
