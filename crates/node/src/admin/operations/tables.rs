//! The long operations that are derived from the records of a region's tables.
//!
//! Tested by `cluster_tests/cancellation`.

use super::entry::{Cancellation, Entry, Kind, Measure, StallWatch, past_point_of_no_return};
use crate::node::Node;
use meridian_control::global::operations::Outcome;
use meridian_control::region::{IndexRecord, RegionState, TableRecord};
use meridian_control::strong::Phase;
use meridian_control::table::{IndexStatus, ReplicaStatus, TableStatus};
use meridian_replication::global_tables::conversions::Conversion;
use meridian_runtime as rt;
use std::time::Duration;

/// How long the list waits for the other regions to tell whether a strong table has lost its quorum.
const QUORUM_LOSS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn table_entries(state: &RegionState, table: &TableRecord) -> Vec<Entry> {
    let mut entries = Vec::from_iter(conversion_entry(state, table));
    if table.has_split_in_progress() {
        let cancellation =
            past_point_of_no_return("the partition's leader completes the split or rolls it back");
        let progress = "splitting a partition".to_owned();
        let finished = table.partitions.len() as u64;
        let entry = Entry::new(Kind::Split, state.name(), &table.name, progress, cancellation);
        entries.push(entry.with_watch(StallWatch::of_table(
            table.id,
            table.id.0,
            finished,
            Measure::None,
        )));
    }
    let creating = table.indexes.iter().filter(|index| index.status == IndexStatus::Creating);
    entries.extend(creating.map(|index| index_entry(state, table, index)));
    entries.extend(table_split_entry(state, table));
    entries.extend(restore_entry(state, table));
    entries
}

fn describe_fill_progress(table: &TableRecord, pending: usize) -> String {
    let total = table.partitions.len();
    format!("{} of {total} partitions are done", total.saturating_sub(pending))
}

fn conversion_entry(state: &RegionState, table: &TableRecord) -> Option<Entry> {
    let Conversion { progress, is_cancellable } = Conversion::of(state, table)?;
    let (progress, cancellation) = match is_cancellable {
        true => (progress, Ok(Cancellation::Conversion(Box::new(table.clone())))),
        false => ("changing the table's consistency".to_owned(), Err(progress)),
    };
    let global = table.global.as_ref()?;
    let strong = global.strong.as_ref()?;
    // A reversal, and the cancellation of either change, has its own measure of progress.
    let stage = 2 * u64::from(strong.round) + u64::from(strong.phase != Phase::Shared);
    let joined = global.statuses().filter(|(_, status)| *status == ReplicaStatus::Active).count();
    let shared = table.partitions.iter().filter(|id| id.is_cluster_wide());
    let voters: usize =
        shared.filter_map(|id| state.partitions().get(id)).map(|it| it.replicas.voters.len()).sum();
    let done = (joined + voters) as u64;
    let watch = StallWatch::of_table(table.id, strong.since_ms + stage, done, Measure::None);
    let entry = Entry::new(Kind::Convert, state.name(), &table.name, progress, cancellation);
    // One region does not see the progress of the others, so it must not undo their work.
    Some(entry.with_watch(StallWatch { aborts_at_deadline: false, ..watch }))
}

/// Corrects the entry of a strong table that can never commit again, which neither a cancellation nor a reversal helps.
pub(super) async fn note_quorum_loss(node: &Node, entry: &mut Entry) {
    let state = node.context.control.region_state();
    let id = entry.watch.as_ref().and_then(|watch| watch.table);
    let Some(table) = id.and_then(|id| state.table_by_id(id)) else { return };
    let global = node.context.control.global_state();
    // Only the removal of nodes loses a quorum permanently, so other conversions cost no requests.
    let has_removed_nodes = global.nodes().values().any(|it| it.state.is_removed());
    if !has_removed_nodes || table.strong().is_some_and(|it| it.phase == Phase::Abandoned) {
        return;
    }
    let loss = rt::timeout(QUORUM_LOSS_TIMEOUT, node.replication.quorum_loss(table)).await;
    if matches!(loss, Ok(Some(_))) {
        entry.operation.progress = "the change cannot finish".to_owned();
        entry.cancellation = Err(
            "a partition has permanently lost its majority: copy the items if a region can still read them, and delete \
             the table with DeleteTable"
                .to_owned(),
        );
    }
}

fn index_entry(state: &RegionState, table: &TableRecord, index: &IndexRecord) -> Entry {
    let subject = format!("{}/{}", table.name, index.name());
    let progress = describe_fill_progress(table, index.unfilled.len());
    let entry =
        |cancellation| Entry::new(Kind::AddIndex, state.name(), &subject, progress, cancellation);
    if !table.serves() || state.is_incomplete(table) {
        return entry(Err("it is a part of the creation of its table or replica".to_owned()));
    }
    // The index of a global table may be serving in another region, where a deadline must not delete it.
    let is_regional = !table.is_shared();
    let cancellation = match is_regional {
        true => Cancellation::AbortIndex { table: table.id, index: index.id },
        false => {
            Cancellation::DeleteIndex { table: table.name.clone(), index: index.name().to_owned() }
        }
    };
    let done = StallWatch::remaining(index.unfilled.len());
    let watch = StallWatch::of_table(table.id, index.id.0, done, Measure::Items(index.id));
    entry(Ok(cancellation)).with_watch(StallWatch { aborts_at_deadline: is_regional, ..watch })
}

fn table_split_entry(state: &RegionState, table: &TableRecord) -> Option<Entry> {
    let split = table.requested_split.as_ref()?;
    let done = split.done.len();
    let progress = format!("{done} of {} partitions are split", done + split.pending.len());
    let cancellation = Ok(Cancellation::TableSplit { table: table.id, number: split.number });
    let entry = Entry::new(Kind::SplitTable, state.name(), &table.name, progress, cancellation);
    let watch = StallWatch::of_table(table.id, split.started_ms, done as u64, Measure::None);
    Some(entry.with_watch(watch).with_times(split.started_ms, split.ended.clone()))
}

fn restore_entry(state: &RegionState, table: &TableRecord) -> Option<Entry> {
    let restore = table.restore.as_ref().filter(|_| table.status != TableStatus::Deleting)?;
    let failure = restore.failures.values().next().cloned();
    let progress = failure.unwrap_or_else(|| describe_fill_progress(table, restore.pending.len()));
    let entry = Entry::new(
        Kind::Restore,
        state.name(),
        &table.name,
        progress,
        Ok(Cancellation::DropTable(table.id)),
    );
    let done = StallWatch::remaining(restore.pending.len());
    let watch = StallWatch::of_table(table.id, table.id.0, done, Measure::Items(table.id));
    let end =
        table.serves().then(|| (restore.done_ms.unwrap_or(table.created_ms), Outcome::Completed));
    Some(entry.with_watch(watch).with_times(table.created_ms, end))
}
