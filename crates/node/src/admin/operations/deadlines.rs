//! Records the operations that make no progress, and aborts those that miss their deadline.
//!
//! # Invariants
//!
//! - Only time that a leader of the region group has observed counts, so downtime and clock steps do not.
//! - The time is stored in the region group, so a change of its leader does not restart a deadline.
//! - Time does not count during an outage that the operation has to wait for, nor while the operation is queued.
//! - A check takes at most one interval. It lists a few copies in each vault, one at a time.
//!
//! Tested by `cluster_tests/cancellation/deadlines.rs`.

use super::catalog::entries;
use super::entry::{Entry, Kind, Measure, StallWatch};
use super::retries::is_superseded;
use super::stop::stop;
use crate::node::Node;
use async_trait::async_trait;
use futures_util::future::join_all;
use meridian_archive::{ObjectName, Subject};
use meridian_backup::archive::backup_subject;
use meridian_backup::jobs::JobSteps;
use meridian_base::{BackupId, TableId};
use meridian_client::readable;
use meridian_control::global::operations::Outcome;
use meridian_control::region::{Command, OperationNote, ProgressMark, Stall};
use meridian_replica::currency::Pause;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_runtime as rt;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// With the default deadline of a day, a check is due every five minutes.
const CHECKS_PER_DEADLINE: u32 = 288;
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The number of checks without progress after which an operation is shown as stalled.
const IDLE_CHECKS: u32 = 3;
/// If more intervals than this pass between two checks, the process was paused, and so were the operations.
const OBSERVED_INTERVALS_MAX: u32 = 3;
/// The most unfinished partitions of a backup whose objects one check lists.
const LISTED_PARTITIONS_MAX: usize = 16;
/// The most copies in a vault whose objects one check lists.
const LISTED_COPIES_MAX: usize = 8;

fn interval(node: &Node) -> Duration {
    (node.context.options.operation_deadline / CHECKS_PER_DEADLINE)
        .clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// The part of the time between two checks that counts as a stall.
fn observed_ms(gap: Duration, interval: Duration) -> u64 {
    u64::try_from(gap.min(interval * OBSERVED_INTERVALS_MAX).as_millis()).unwrap_or(u64::MAX)
}

/// How long an operation has been stalled, and a description of the stall.
pub(super) fn stall_of(node: &Node, entry: &Entry) -> Option<(u64, String)> {
    let state = node.context.control.region_state();
    let watch = entry.watch.as_ref()?;
    let stall = state.operation_notes().stalls.get(&entry.operation.id)?;
    let idle = Duration::from_millis(stall.idle_ms);
    if stall.instance != watch.instance || idle < interval(node) * IDLE_CHECKS {
        return None;
    }
    let left = node
        .context
        .options
        .operation_deadline
        .saturating_sub(Duration::from_millis(stall.counted_ms));
    let suffix = match &stall.excuse {
        Some(excuse) => format!(", while {excuse}"),
        None if entry.is_aborted_at_deadline() => {
            format!(", and it is given up in {}", readable::duration(left))
        }
        None => String::new(),
    };
    Some((stall.idle_ms, format!("no progress for {}{suffix}", readable::duration(idle))))
}

/// Why a job that writes to a replicated table is paused.
pub(super) fn pause_of(node: &Node, entry: &Entry) -> Option<Pause> {
    let table = entry.watch.as_ref()?.table?;
    if !matches!(entry.kind, Kind::Rewind | Kind::BulkPut) {
        return None;
    }
    node.context.items.currency.check_background_writes(table).err()
}

/// The instance and the highest progress mark of each operation, by its id.
type ProgressMarks = BTreeMap<String, (u64, ProgressMark)>;

pub struct Deadlines {
    node: Arc<Node>,
    steps: JobSteps,
    /// The time of the previous check, and what it found.
    previous: Option<(rt::Instant, ProgressMarks)>,
}

impl Deadlines {
    pub fn new(node: Arc<Node>, steps: JobSteps) -> Self {
        Deadlines { node, steps, previous: None }
    }

    /// Measures an operation's progress. Work that cannot be observed by `until` counts as zero.
    async fn measure(&self, watch: &StallWatch, until: rt::Instant) -> ProgressMark {
        let work = async {
            match watch.measure {
                Measure::None => 0,
                Measure::Items(table) => count_items(&self.node, table).await,
                Measure::Chunks(backup) => {
                    count_uploaded_chunks(&self.node, backup).await.unwrap_or(0)
                }
                Measure::Copied(backup, ref vault) => {
                    self.node.archive.copied_objects(vault, backup).await.unwrap_or(0)
                }
                Measure::Steps(job) => self.steps.of(job).unwrap_or(0),
            }
        };
        let left = until.saturating_duration_since(rt::now());
        watch.mark(if left.is_zero() { 0 } else { rt::timeout(left, work).await.unwrap_or(0) })
    }

    /// Measures the copies in one vault sequentially and everything else concurrently, so that a slow vault delays only
    /// its own copies.
    async fn measure_all<'a>(
        &self,
        running: &'a [Entry],
    ) -> Vec<(&'a Entry, &'a StallWatch, ProgressMark)> {
        let until = rt::now() + interval(&self.node);
        let mut measured = Vec::new();
        let mut queues = Vec::new();
        let mut vaults = BTreeMap::new();
        for entry in running {
            let Some(watch) = &entry.watch else { continue };
            let Some((backup, vault)) = entry.copy() else {
                queues.push(vec![(entry, watch)]);
                continue;
            };
            let copies = vaults.entry(vault).or_insert_with(VecDeque::new);
            if self.node.archive.copy_attempts.contains(vault, backup) {
                copies.push_front((entry, watch));
            } else if watch.aborts_at_deadline {
                // The copy may have advanced in an attempt that has since failed.
                copies.push_back((entry, watch));
            } else {
                measured.push((entry, watch, watch.mark(0)));
            }
        }
        for mut copies in vaults.into_values().map(Vec::from) {
            let unlisted = copies.drain(copies.len().min(LISTED_COPIES_MAX)..);
            measured.extend(unlisted.map(|(entry, watch)| (entry, watch, watch.mark(0))));
            queues.push(copies);
        }
        let mut measuring = Vec::new();
        for queue in queues {
            measuring.push(async move {
                let mut marks = Vec::new();
                for (entry, watch) in queue {
                    marks.push((entry, watch, self.measure(watch, until).await));
                }
                marks
            });
        }
        measured.extend(join_all(measuring).await.into_iter().flatten());
        measured
    }

    /// Compares the marks with those of the previous check, and returns the operations that have not advanced.
    fn stalls(
        &mut self,
        measured: &[(&Entry, &StallWatch, ProgressMark)],
    ) -> BTreeMap<String, Stall> {
        let now = rt::now();
        let state = self.node.context.control.region_state();
        let (before, mut best) = self.previous.take().unwrap_or((now, BTreeMap::new()));
        let elapsed_ms = observed_ms(now - before, interval(&self.node));
        let mut idle = Vec::new();
        let mut marks = BTreeMap::new();
        let mut is_memory_used = false;
        let mut busy_vaults = BTreeSet::new();
        for &(entry, watch, mark) in measured {
            let id = &entry.operation.id;
            let instance = watch.instance;
            let stored =
                state.operation_notes().stalls.get(id).filter(|it| it.instance == instance);
            let known =
                best.remove(id).filter(|(known, _)| *known == instance).map(|(_, mark)| mark);
            marks.insert(id.clone(), (instance, known.map_or(mark, |known| known.max(mark))));
            match known.or(stored.map(|it| it.mark)) {
                Some(known) if mark <= known => {
                    idle.push((
                        entry,
                        watch,
                        Stall { instance, mark: known, ..stored.cloned().unwrap_or_default() },
                    ));
                }
                Some(_) => {
                    is_memory_used |= uses_restore_memory(entry.kind);
                    if let Measure::Copied(_, vault) = &watch.measure {
                        busy_vaults.insert(vault.clone());
                    }
                }
                None => {}
            }
        }
        self.previous = Some((now, marks));
        // Of the copies that have no deadline, the one that has waited longest represents its vault.
        idle.sort_by_key(|(entry, _, stall)| (Reverse(stall.idle_ms), entry.copy()));
        let mut represented = BTreeSet::new();
        idle.retain(|&(entry, watch, _)| {
            watch.aborts_at_deadline
                || entry.copy().is_none_or(|(_, vault)| represented.insert(vault))
        });
        let stalls = idle.into_iter().map(|(entry, watch, mut stall)| {
            let is_queued = match &watch.measure {
                Measure::Steps(job) => self.steps.of(*job).is_none(),
                Measure::Copied(_, vault) => busy_vaults.contains(vault),
                _ => false,
            };
            let waits = is_queued || is_memory_used && uses_restore_memory(entry.kind);
            stall.excuse = blocking_outage(&self.node, entry.kind, watch.table)
                .or_else(|| pause_of(&self.node, entry).map(|pause| pause.to_string()))
                .or_else(|| waits.then(|| "it waits for other operations".to_owned()));
            stall.idle_ms += elapsed_ms;
            stall.counted_ms += if stall.excuse.is_none() { elapsed_ms } else { 0 };
            (entry.operation.id.clone(), stall)
        });
        stalls.collect()
    }
}

#[async_trait]
impl RegionTask for Deadlines {
    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let node = Arc::clone(&self.node);
        // A global state that is still being replayed lacks the records of running operations.
        if !node.context.control.global_state().is_supported() {
            return Ok(Some(interval(&node)));
        }
        let all = entries(&node);
        for note in forget_superseded_commands(&node, &all) {
            node.context.propose_in_term(term, &note).await.map_err(|error| error.to_string())?;
        }
        let running = Vec::from_iter(all.into_iter().filter(Entry::is_running));
        let measured = self.measure_all(&running).await;
        let stalls = self.stalls(&measured);
        if stalls != node.context.control.region_state().operation_notes().stalls {
            let note = Command::Note(OperationNote::Stalls(stalls.clone()));
            node.context.propose_in_term(term, &note).await.map_err(|error| error.to_string())?;
        }
        let deadline = node.context.options.operation_deadline;
        for entry in running {
            let Some(stall) = stalls.get(&entry.operation.id).filter(|it| it.excuse.is_none())
            else {
                continue;
            };
            if entry.is_aborted_at_deadline() && Duration::from_millis(stall.counted_ms) >= deadline
            {
                abort_stalled(&node, entry, deadline).await;
            }
        }
        Ok(Some(interval(&node)))
    }
}

/// Commands that delete the records of cancelled or failed operations that a retry has superseded. Otherwise those
/// operations would be listed again when the retry's result is deleted.
fn forget_superseded_commands(node: &Node, entries: &[Entry]) -> Vec<Command> {
    let state = node.context.control.region_state();
    let mut commands = Vec::new();
    for (id, end) in &state.operation_notes().early_ends {
        if is_superseded(node, entries, id, end) {
            let note = OperationNote::Superseded { id: id.clone(), at_ms: end.at_ms };
            commands.push(Command::Note(note));
        }
    }
    commands
}

async fn abort_stalled(
    node: &Node,
    Entry { operation, cancellation, .. }: Entry,
    deadline: Duration,
) {
    let Ok(method) = cancellation else { return };
    let id = &operation.id;
    let reason = format!(
        "The operation made no progress for {} (operation_deadline_s), and was given up: {}",
        readable::duration(deadline),
        operation.progress
    );
    match stop(node, &operation, method, Outcome::Failed(reason)).await {
        Ok(_) => tracing::error!(
            id,
            progress = operation.progress,
            "an operation made no progress and was given up"
        ),
        Err(error) => tracing::warn!(id, %error, "cannot give up a stalled operation; retrying"),
    }
}

/// Whether operations of this kind queue for `backup_memory_bytes` and for the rate limit of restores.
fn uses_restore_memory(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Restore | Kind::RebuildArchive | Kind::VerifyBackup | Kind::Export | Kind::Rewind
    )
}

/// An outage that an operation has to wait for.
fn blocking_outage(node: &Node, kind: Kind, table: Option<TableId>) -> Option<String> {
    let global = node.context.control.global_state();
    let state = node.context.control.region_state();
    let own = &node.context.options.region;
    let shared = table.and_then(|id| global.table_by_id(id));
    let shared = shared.filter(|_| matches!(kind, Kind::AddReplica | Kind::RemoveReplica));
    for region in shared.into_iter().flat_map(|it| it.replicas.keys()).chain([own]) {
        let status = &global.regions().get(region)?.status;
        if !status.is_active() {
            return Some(format!("region {region} is {}", status.name()));
        }
        if !node.context.is_region_alive(region) {
            return Some(format!("region {region} does not respond"));
        }
    }
    let table = state.table_by_id(table?)?;
    let pauses = &node.replication.regions.pauses;
    if shared.is_some_and(|it| {
        it.replicas.keys().any(|other| pauses.pause_between(&table.name, [own, other]).is_some())
    }) {
        return Some("its replication is paused".to_owned());
    }
    let indexes = table.indexes.iter().filter_map(|index| state.table_by_id(index.id));
    let mut partitions = indexes
        .chain([table])
        .flat_map(|it| &it.partitions)
        .filter_map(|id| state.partitions().get(id));
    let down = partitions.find(|it| !node.context.is_majority_alive(&it.replicas.voters))?;
    Some(format!("partition {} has no majority", down.id))
}

/// Counts the items of a table and the entries of its global indexes, which may still be filling after the table is
/// complete.
async fn count_items(node: &Node, table: TableId) -> u64 {
    let state = node.context.control.region_state();
    let Some(table) = state.table_by_id(table) else { return 0 };
    let mut partitions = table.partitions.clone();
    for index in table.indexes.iter().filter_map(|index| state.table_by_id(index.id)) {
        partitions.extend(&index.partitions);
    }
    let known = node.context.collect_contents(partitions).await;
    let stored = known.values().filter_map(|contents| contents.sizes.first());
    // A replica that is being loaded is not open yet.
    let loaded = table.restore.iter().filter(|it| it.is_bulk).flat_map(|it| it.progress.values());
    stored.map(|(items, _)| *items).chain(loaded.map(|progress| progress.items)).sum()
}

/// The chunks that unfinished partitions have uploaded. A retry uploads the same numbers again, which is no progress.
async fn count_uploaded_chunks(node: &Node, backup: BackupId) -> Option<u64> {
    let backup = node.context.control.region_state().all_backups().get(&backup)?.clone();
    // A manifest may wait for the base backups of its table.
    let shared = backup.is_manifest().then_some(Subject::Table(backup.table));
    let objects = node.archive.objects_of(shared.unwrap_or(backup_subject(&backup)))?;
    let unfinished = backup.parts.iter().filter(|(_, part)| part.covered_ms == 0);
    let unfinished = Vec::from_iter(unfinished.map(|(id, _)| *id).take(LISTED_PARTITIONS_MAX));
    let mut chunks = BTreeSet::new();
    for partition in unfinished {
        for name in objects.list(&ObjectName::partition_prefix(partition)).await.ok()? {
            if let ObjectName::BaseBackupChunk { chunk, .. } = name {
                chunks.insert((partition, chunk));
            }
        }
    }
    Some(chunks.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_process_counts_as_a_few_intervals() {
        assert_eq!(observed_ms(Duration::from_secs(301), INTERVAL_MAX), 301_000);
        assert_eq!(observed_ms(Duration::from_secs(86_400), INTERVAL_MAX), 900_000);
    }
}
