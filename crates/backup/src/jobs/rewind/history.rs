//! The archived history of a table for a rewind, and the refusal of one that does not show the old state.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

use super::doubts::Doubts;
use super::host::Host;
use super::selection::Selection;
use crate::archive::Archive;
use crate::catalog::histories::Lookup;
use crate::jobs::JobError;
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::PartitionReader;
use meridian_archive::{RestorePart, Subject};
use meridian_base::hex;
use meridian_control::global::RegionStatus;
use meridian_control::region::{JobId, TableRecord};
use meridian_control::table::ReplicaStatus;
use meridian_control::time::iso_label;
use meridian_model::KeyRange;
use meridian_partition::replica::{CONFLICTS_KEPT, MISSED_KEPT};
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The `Failure::code` if the region does not know the state at the start of the period.
pub const STATE_UNKNOWN: &str = "StateUnknown";
/// How long the archive may take to catch up, in addition to [`UPLOAD_INTERVALS_MAX`] of its intervals.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);
const UPLOAD_INTERVALS_MAX: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub struct Times {
    pub to_ms: u64,
    pub until_ms: u64,
    /// The last commit time that is read.
    pub read_ms: u64,
}

pub struct History {
    objects: Arc<Objects>,
    /// In key order.
    pub parts: Vec<RestorePart>,
    times: Times,
}

pub fn format_time(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

impl History {
    /// Waits until the archive has reached `times.read_ms`.
    pub async fn open(
        archive: &Archive,
        table: &TableRecord,
        times: Times,
    ) -> Result<Self, JobError> {
        let unknown =
            |reason: String| state_unknown_error(&archive.node, table, times.to_ms, &reason, None);
        if archive.node.control.region_state().is_incomplete(table) {
            return Err(unknown("its replica is being backfilled".to_owned()));
        }
        let Some(recovery) = table.own.recovery else {
            return Err(no_recovery_error(&archive.node, table, times.to_ms));
        };
        let deadline =
            rt::now() + ARCHIVE_TIMEOUT + archive.upload_interval() * UPLOAD_INTERVALS_MAX;
        loop {
            let window = archive.restorable_window(table).await;
            let window =
                window.map_err(|_| JobError::transient("cannot read the archive; see the log"))?;
            // A rewind also reads the history up to the present, to find the items that have changed since.
            for at_ms in [times.to_ms, times.until_ms, times.read_ms] {
                let period = archive.ambiguous_period(None, table.id, at_ms).await;
                let period = period
                    .map_err(|_| JobError::transient("cannot read the archive; see the log"))?;
                if let Some(period) = period {
                    let message = format!(
                        "a rewind of table {} needs its state at {}, but {period}, and start the rewind after its end",
                        table.name,
                        format_time(at_ms)
                    );
                    return Err(JobError::failed(STATE_UNKNOWN, message));
                }
            }
            let earliest_ms = window.map_or(recovery.since_ms, |it| it.earliest_ms);
            if earliest_ms > times.to_ms {
                return Err(before_history_error(archive, table, times.to_ms, earliest_ms).await);
            }
            if window.is_some_and(|it| it.latest_ms >= times.read_ms) {
                break;
            }
            if rt::now() >= deadline {
                return Err(JobError::transient(
                    "the archive has not caught up with the table; see `meridian admin status`",
                ));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        let objects = archive.objects_of(Subject::Table(table.id));
        let objects = objects.ok_or_else(|| JobError::transient("this node has no archive"))?;
        let history = objects.history(times.read_ms, &KeyRange::full()).await?;
        let (_, lineage) =
            history.ok_or_else(|| JobError::transient("the archive lacks the table"))?;
        Ok(History { parts: lineage.parts_at(times.read_ms), objects, times })
    }

    /// The parts that have keys in a range, limited to those.
    pub fn parts_within(&self, range: &KeyRange) -> Vec<RestorePart> {
        self.parts.iter().filter_map(|part| part.clone().within(range)).collect()
    }

    pub async fn read(&self, part: &RestorePart) -> Result<PartitionReader<'_>, JobError> {
        let Times { to_ms, until_ms, read_ms } = self.times;
        Ok(PartitionReader::open(&self.objects, part, to_ms + 1..until_ms + 1, Some(read_ms))
            .await?)
    }

    pub async fn seal_filter(&self, id: JobId, filter: &str) -> Result<String, JobError> {
        Ok(hex::encode(&self.objects.seal_value(&filter_label(id), filter.as_bytes()).await?))
    }

    pub async fn open_filter(&self, id: JobId, sealed: &str) -> Result<String, JobError> {
        let sealed = hex::decode(sealed).unwrap_or_default();
        let plain = self.objects.open_value(&filter_label(id), &sealed).await?;
        String::from_utf8(plain).map_err(JobError::transient)
    }

    /// Fails if this region may have missed the old state of a selected item. Calls `advance` as it reads.
    pub async fn check_old_state_known(
        &self,
        archive: &Archive,
        host: &dyn Host,
        table: &TableRecord,
        selection: &Selection,
        advance: &(dyn Fn() + Sync),
    ) -> Result<(), JobError> {
        let node = &archive.node;
        let to_ms = self.times.to_ms;
        let unknown = |reason: &str, origin: Option<&str>| {
            Err(state_unknown_error(node, table, to_ms, reason, origin))
        };
        let mut doubts = Doubts::new(to_ms);
        let is_unrecorded = predates_missed_write_records(node, table, to_ms);
        let state = node.control.region_state();
        let global = node.control.global_state();
        // If a region is lost or no longer has a replica, its writes that precede a missed write will never arrive.
        let has_stopped = |region: u16| {
            global.region_numbered(region).is_none_or(|(name, record)| {
                record.status == RegionStatus::Lost
                    || table.global.as_ref().is_none_or(|it| !it.replicas.contains_key(name))
            })
        };
        for partition in
            Vec::from_iter(table.retired_partitions().chain(table.partitions.iter().copied()))
        {
            if state
                .partitions()
                .get(&partition)
                .is_some_and(|it| !it.range.overlaps(&selection.range))
            {
                continue;
            }
            let missed = host.missed_writes(partition).await?;
            let conflicts =
                if is_unrecorded { host.conflicts(partition).await? } else { Vec::new() };
            if missed.len() as u64 >= MISSED_KEPT && missed.iter().all(|it| it.found_ms > to_ms)
                || conflicts.len() as u64 >= CONFLICTS_KEPT
                    && conflicts.iter().all(|it| it.found_ms > to_ms)
            {
                return unknown(
                    "the writes that it has missed since then are no longer all recorded",
                    None,
                );
            }
            for mut write in missed {
                write.may_lack_earlier_writes |= has_stopped(write.version.region.number);
                doubts.add(write);
            }
            conflicts.into_iter().for_each(|it| doubts.add_conflict(it));
            advance();
        }
        if doubts.is_empty() && !is_unrecorded {
            return Ok(());
        }
        for part in self.parts_within(&selection.range) {
            let mut reader = self.read(&part).await?;
            while let Some(batch) = reader.next_batch().await? {
                for undo in
                    selection.select(batch)?.iter().filter(|it| selection.needs_old_state(it))
                {
                    if let Some(missed) = doubts.hiding_write(&undo.key, undo.old_version) {
                        let origin = node.region_name(missed.region.number);
                        let reason = format!(
                            "it has missed the write that {origin} made to a selected item at {}",
                            format_time(missed.hlc.ms())
                        );
                        return unknown(&reason, Some(&origin));
                    }
                    if is_unrecorded && undo.received_ms().is_some() {
                        let reason = "the cluster did not record missed writes at that time, and a later write of \
                                      another region to a selected item may hide an earlier one";
                        return unknown(reason, None);
                    }
                }
                advance();
            }
        }
        Ok(())
    }
}

/// Fails if another table had the name at `to_ms`, before a swap or a re-creation. Only a request is checked: a rewind
/// that has started identifies its table by id.
pub async fn check_same_table(
    archive: &Archive,
    table: &TableRecord,
    to_ms: u64,
) -> Result<(), JobError> {
    let Some(own) = archive.own_archive().filter(|_| archive.is_configured()) else {
        return Ok(());
    };
    let unreadable_error = |error: ObjectError| {
        tracing::warn!(table = table.name, why = %error, "the archive cannot be read");
        JobError::transient("cannot read the archive; see the log")
    };
    let name = &table.name;
    let owners = archive.incarnations(&own).await.map_err(unreadable_error)?;
    let found =
        archive.history_named(&owners, name, Some(to_ms)).await.map_err(unreadable_error)?;
    // A global table keeps its id when its region is rebuilt.
    if !matches!(found, Lookup::Stored(history) if history.id != table.id) {
        return Ok(());
    }
    let at = format_time(to_ms);
    // The precision keeps the new name within the limit of 255 characters.
    let new_name = format!("{name:.240}-{}", to_ms / 1000);
    let message = format!(
        "another table had the name {name} at {at}, and a rewind cannot cross a swap or a re-creation; choose a \
         later time, or run `meridian admin restore {name} {new_name} --at {at} --all-settings --in {}`",
        archive.node.options.region
    );
    Err(JobError::failed(STATE_UNKNOWN, message))
}

/// Whether the table's partitions may have missed writes after this time without recording them.
fn predates_missed_write_records(node: &NodeContext, table: &TableRecord, at_ms: u64) -> bool {
    let since_ms = node.control.region_state().missed_writes_since_ms();
    table.strong().is_none() && is_upgraded(node) && since_ms.is_none_or(|ms| at_ms < ms)
}

/// Whether the cluster has history from before it recorded missed writes.
pub fn is_upgraded(node: &NodeContext) -> bool {
    !node.control.global_state().has_always_recorded_misses()
}

fn filter_label(id: JobId) -> String {
    format!("rewinds/{id}/filter")
}

/// The error for an unknown state, which names the regions that may know it. `origin` made the writes that this region
/// lacked.
pub fn state_unknown_error(
    node: &NodeContext,
    table: &TableRecord,
    at_ms: u64,
    reason: &str,
    origin: Option<&str>,
) -> JobError {
    let mut regions = other_archiving_regions(node, table);
    if let Some(origin) = origin.filter(|origin| regions.iter().any(|it| it == origin)) {
        regions = vec![origin.to_owned()];
    }
    error_recommending(node, table, at_ms, reason, &regions)
}

/// The error for a region without point-in-time recovery. If no region has it, no other time would help.
fn no_recovery_error(node: &NodeContext, table: &TableRecord, at_ms: u64) -> JobError {
    let regions = other_archiving_regions(node, table);
    let reason = "point-in-time recovery is not enabled";
    if !regions.is_empty() {
        return error_recommending(node, table, at_ms, reason, &regions);
    }
    let message = format!(
        "table {0} cannot be rewound, because {reason} in any region; restore a backup (see `meridian admin \
         backup list`), and run `meridian protect {0}` so that later changes can be undone",
        table.name
    );
    JobError::failed(STATE_UNKNOWN, message)
}

/// The error for a time before this region's history. It omits the regions whose history is known to begin too late.
async fn before_history_error(
    archive: &Archive,
    table: &TableRecord,
    at_ms: u64,
    earliest_ms: u64,
) -> JobError {
    let mut regions = other_archiving_regions(&archive.node, table);
    if let Some(own) = archive.own_archive().filter(|_| !regions.is_empty()) {
        for window in archive.other_replica_windows(&own, table.id).await {
            if window.times.earliest_ms > at_ms {
                regions.retain(|it| archive.archive_of(it).as_ref() != Some(&window.owner));
            }
        }
    }
    let reason = format!("its history begins at {}", format_time(earliest_ms));
    error_recommending(&archive.node, table, at_ms, &reason, &regions)
}

/// The other regions in service whose replica has point-in-time recovery.
fn other_archiving_regions(node: &NodeContext, table: &TableRecord) -> Vec<String> {
    let global = node.control.global_state();
    let own = node.options.region.as_str();
    let is_suitable = |region: &str, status: ReplicaStatus| {
        region != own
            && status == ReplicaStatus::Active
            && global.has_recovery(table.id, region)
            && global.regions().get(region).is_some_and(|it| it.status != RegionStatus::Lost)
    };
    let replicas = table.global.iter().flat_map(|it| &it.replicas);
    let suitable = replicas.filter(|(region, status)| is_suitable(region, **status));
    suitable.map(|(region, _)| region.clone()).collect()
}

fn error_recommending(
    node: &NodeContext,
    table: &TableRecord,
    at_ms: u64,
    reason: &str,
    regions: &[String],
) -> JobError {
    let advice = if regions.is_empty() {
        "no other region archives the table for that time, so choose another time or restore a backup".to_owned()
    } else {
        format!("rewind it with --in {}, or choose another time", regions.join(" or --in "))
    };
    let message = format!(
        "region {} does not know the state of table {} at {}, because {reason}; {advice}",
        node.options.region,
        table.name,
        format_time(at_ms)
    );
    JobError::failed(STATE_UNKNOWN, message)
}
