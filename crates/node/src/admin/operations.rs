//! Lists and cancels long operations. Those on regions have records; the others are derived from the control states.
//!
//! Tested by `cluster_tests/cancellation`, which has a row for each phase of each [`Kind`].

mod catalog;
pub(crate) mod deadlines;
mod drill;
mod entry;
mod jobs;
mod members;
mod retries;
mod stop;
mod tables;

pub use entry::Kind;

use crate::node::Node;
use entry::{Cancellation, Entry};
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Operation, OperationState, Operations};
use meridian_control::global::operations::{self as recorded, Outcome};
use meridian_control::region::EarlyEnd;
use std::collections::BTreeMap;

/// How long an operation on a node or table stays listed after its end.
const LISTED_MS: u64 = 24 * 3_600_000;

pub async fn list_operations(node: &Node) -> Operations {
    let revision = node.context.control.global_state().revision();
    let region_revision = Some(node.context.control.region_state().applied().0);
    let mut operations =
        Vec::from_iter(entries(node).await.iter().map(|it| describe_entry(node, it)));
    let mut ended = early_ends(node);
    ended.retain(|ended| operations.iter().all(|it| it.id != ended.id));
    operations.extend(ended);
    Operations { operations, revision, region_revision }
}

pub async fn cancel_operation(node: &Node, id: &str) -> Result<Operation, AdminError> {
    futures_util::join!(node.replication.confirm_global(), node.context.confirmed_region_state());
    let Some(entry) = entries(node).await.into_iter().find(|it| it.operation.id == id) else {
        let unknown = || {
            AdminError::NotFound(format!(
                "there is no operation {id}: `meridian admin operations` lists them"
            ))
        };
        return already_ended_result(
            early_ends(node).into_iter().find(|it| it.id == id).ok_or_else(unknown)?,
        );
    };
    if has_ended(&entry) {
        return already_ended_result(entry.operation);
    }
    let Entry { operation, cancellation, .. } = entry;
    // An import is still listed as running while its table is deleted.
    let is_repeated = |it: &Operation| {
        it.id == id
            && it.state == OperationState::Cancelled
            && it.started_ms == operation.started_ms
    };
    if let Some(earlier) = early_ends(node)
        .into_iter()
        .find(is_repeated)
        .filter(|_| cancellation.is_err() && operation.started_ms.is_some())
    {
        return Ok(earlier);
    }
    let method = cancellation
        .map_err(|reason| AdminError::Refused(format!("{id} cannot be cancelled: {reason}")))?;
    let progress = stop::stop(node, &operation, method, Outcome::Cancelled).await?;
    tracing::info!(id, "an operation was cancelled");
    let ended_ms = Some(node.context.options.clock.now_ms());
    Ok(Operation { state: OperationState::Cancelled, progress, ended_ms, ..operation })
}

pub(super) fn incomplete_regions(node: &Node) -> Vec<Operation> {
    let global = node.context.control.global_state();
    let additions = global.operations().iter().filter(|it| it.work.kind() == recorded::Kind::Add);
    additions
        .map(members::recorded_operation)
        .filter(|it| matches!(it.state, OperationState::Running | OperationState::Failed))
        .collect()
}

/// The operations that make no progress, and those that were recently aborted for that reason.
pub(super) fn stalled_operations(node: &Node) -> Vec<Operation> {
    let mut found = early_ends(node);
    found.retain(|it| it.state == OperationState::Failed);
    if !node.context.control.region_state().operation_notes().stalls.is_empty() {
        let entries = catalog::entries(node);
        let mut vaults = BTreeMap::new();
        for entry in &entries {
            let operation = describe_entry(node, entry);
            match entry.copy() {
                Some((_, vault)) => vaults.entry(vault).or_insert_with(Vec::new).push(operation),
                None => found.extend(operation.stalled_ms.is_some().then_some(operation)),
            }
        }
        found.extend(vaults.into_values().filter_map(longest_stalled));
    }
    found
}

/// Selects one of the pending copies to a vault to represent them all, because an outage can leave thousands.
fn longest_stalled(copies: Vec<Operation>) -> Option<Operation> {
    let count = copies.len();
    let stalled = copies.into_iter().filter(|it| it.stalled_ms.is_some());
    let mut longest = stalled.max_by_key(|it| it.stalled_ms)?;
    if count > 1 {
        longest.progress =
            format!("{}; {count} copies to this vault are pending", longest.progress);
    }
    Some(longest)
}

/// A completed drain does not count as ended, because it can still be undone.
fn has_ended(entry: &Entry) -> bool {
    !entry.is_running() && !matches!(entry.cancellation, Ok(Cancellation::CancelDrain(_)))
}

fn already_ended_result(operation: Operation) -> Result<Operation, AdminError> {
    if operation.state == OperationState::Cancelled {
        return Ok(operation);
    }
    Err(AdminError::Refused(format!(
        "{} is {}, and cannot be cancelled",
        operation.id, operation.state
    )))
}

fn is_recent(node: &Node, operation: &Operation) -> bool {
    operation
        .ended_ms
        .is_none_or(|ended| node.context.options.clock.now_ms().saturating_sub(ended) < LISTED_MS)
}

async fn entries(node: &Node) -> Vec<Entry> {
    let global = node.context.control.global_state();
    let mut entries = catalog::entries(node);
    entries.retain(|it| is_recent(node, &it.operation));
    let mut checks = Vec::new();
    for entry in entries.iter_mut().filter(|it| it.kind == Kind::Convert) {
        checks.push(tables::note_quorum_loss(node, entry));
    }
    join_all(checks).await;
    entries.extend(global.drills().lease.as_ref().map(|lease| drill::lease_entry(node, lease)));
    entries.extend(
        join_all(global.operations().iter().map(|it| members::region_entry(node, it))).await,
    );
    entries
}

fn describe_entry(node: &Node, entry: &Entry) -> Operation {
    let cancellable = !has_ended(entry) && entry.cancellation.is_ok();
    let mut operation = Operation { cancellable, ..entry.operation.clone() };
    if entry.is_running() {
        let (stalled_ms, stall) = deadlines::stall_of(node, entry).unzip();
        let refusal =
            entry.cancellation.as_ref().err().map(|it| format!("not cancellable, because {it}"));
        let pause = deadlines::pause_of(node, entry).map(|it| format!("paused, because {it}"));
        let stall = stall.filter(|_| pause.is_none());
        let parts = [Some(operation.progress), pause, stall, refusal].into_iter().flatten();
        (operation.progress, operation.stalled_ms) = (Vec::from_iter(parts).join("; "), stalled_ms);
    }
    operation
}

fn early_ends(node: &Node) -> Vec<Operation> {
    let state = node.context.control.region_state();
    let ends = &state.operation_notes().early_ends;
    let entries = if ends.is_empty() { Vec::new() } else { catalog::entries(node) };
    let latest = ends.iter().filter(|(id, end)| !retries::is_superseded(node, &entries, id, end));
    let ended = latest.map(|(id, end)| {
        let EarlyEnd { region, started_ms, at_ms, outcome, .. } = end.clone();
        let (state, failure) = OperationState::of(Some(&(at_ms, outcome)));
        let id = id.clone();
        let progress = failure.unwrap_or_default();
        let ended_ms = Some(at_ms);
        Operation { id, region, state, progress, started_ms, ended_ms, ..Operation::default() }
    });
    ended.filter(|it| is_recent(node, it)).collect()
}
