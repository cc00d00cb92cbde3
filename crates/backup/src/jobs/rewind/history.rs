//! The archived history of a table for a rewind, and the refusal of one that does not show the old state.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

use super::doubts::Doubts;
use super::host::Host;
use super::selection::Selection;
use crate::archive::Archive;
use crate::jobs::Stop;
use crate::objects::Objects;
use crate::restore::reading::PartitionReader;
use meridian_archive::{Part, Subject};
use meridian_base::hex;
use meridian_control::global::RegionStatus;
use meridian_control::region::{JobId, TableRecord};
use meridian_control::table::ReplicaStatus;
use meridian_control::time::iso_label;
use meridian_model::KeyRange;
use meridian_partition::replica::{CONFLICTS_KEPT, MISSED_KEPT};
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
    pub parts: Vec<Part>,
    times: Times,
}

pub fn time(ms: u64) -> String {
    format!("{}Z", iso_label(ms))
}

impl History {
    /// Waits until the archive has reached `times.read_ms`.
    pub async fn open(node: &Archive, table: &TableRecord, times: Times) -> Result<Self, Stop> {
        let unknown = |reason: String| state_unknown(node, table, times.to_ms, &reason, None);
        if node.control.region_state().is_incomplete(table) {
            return Err(unknown("its replica is being backfilled".to_owned()));
        }
        let Some(recovery) = table.own.recovery else {
            return Err(unknown("point-in-time recovery is not enabled".to_owned()));
        };
        let deadline = rt::now() + ARCHIVE_TIMEOUT + node.upload_interval() * UPLOAD_INTERVALS_MAX;
        loop {
            let window = node.restorable(table).await;
            let window = window.map_err(|_| Stop::again("cannot read the archive; see the log"))?;
            // A rewind also reads the history up to the present, to find the items that have changed since.
            for at_ms in [times.to_ms, times.until_ms, times.read_ms] {
                let period = node.ambiguous_period(None, table.id, at_ms).await;
                let period =
                    period.map_err(|_| Stop::again("cannot read the archive; see the log"))?;
                if let Some(period) = period {
                    let message = format!(
                        "a rewind of table {} needs its state at {}, but {period}, and start the rewind after its end",
                        table.name,
                        time(at_ms)
                    );
                    return Err(Stop::failed(STATE_UNKNOWN, message));
                }
            }
            let earliest_ms = window.map_or(recovery.since_ms, |it| it.earliest_ms);
            if earliest_ms > times.to_ms {
                return Err(unknown(format!("its history begins at {}", time(earliest_ms))));
            }
            if window.is_some_and(|it| it.latest_ms >= times.read_ms) {
                break;
            }
            if rt::now() >= deadline {
                return Err(Stop::again(
                    "the archive has not caught up with the table; see `meridian admin status`",
                ));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        let objects = node.objects_of(Subject::Table(table.id));
        let objects = objects.ok_or_else(|| Stop::again("this node has no archive"))?;
        let history = objects.history(times.read_ms, &KeyRange::full()).await?;
        let (_, lineage) = history.ok_or_else(|| Stop::again("the archive lacks the table"))?;
        Ok(History { parts: lineage.parts_at(times.read_ms), objects, times })
    }

    /// The parts that have keys in a range, limited to those.
    pub fn parts_within(&self, range: &KeyRange) -> Vec<Part> {
        self.parts.iter().filter_map(|part| part.clone().within(range)).collect()
    }

    pub async fn read(&self, part: &Part) -> Result<PartitionReader<'_>, Stop> {
        let Times { to_ms, until_ms, read_ms } = self.times;
        Ok(PartitionReader::open(&self.objects, part, to_ms + 1..until_ms + 1, Some(read_ms))
            .await?)
    }

    pub async fn seal_filter(&self, id: JobId, filter: &str) -> Result<String, Stop> {
        Ok(hex::encode(&self.objects.seal_value(&filter_label(id), filter.as_bytes()).await?))
    }

    pub async fn open_filter(&self, id: JobId, sealed: &str) -> Result<String, Stop> {
        let sealed = hex::decode(sealed).unwrap_or_default();
        let plain = self.objects.open_value(&filter_label(id), &sealed).await?;
        String::from_utf8(plain).map_err(Stop::again)
    }

    /// Fails if this region may have missed the old state of a selected item. Calls `advance` as it reads.
    pub async fn check_known(
        &self,
        node: &Archive,
        host: &dyn Host,
        table: &TableRecord,
        selection: &Selection,
        advance: &(dyn Fn() + Sync),
    ) -> Result<(), Stop> {
        let to_ms = self.times.to_ms;
        let unknown = |reason: &str, origin: Option<&str>| {
            Err(state_unknown(node, table, to_ms, reason, origin))
        };
        let (mut doubts, is_unrecorded) =
            (Doubts::new(to_ms), precedes_records(node, table, to_ms));
        let (state, global) = (node.control.region_state(), node.control.global_state());
        // The writes that precede a missed one of such a region will never arrive.
        let has_stopped = |region: u16| {
            global.region_numbered(region).is_none_or(|(name, record)| {
                record.status == RegionStatus::Lost
                    || table.global.as_ref().is_none_or(|it| !it.replicas.contains_key(name))
            })
        };
        for partition in Vec::from_iter(table.retired().chain(table.partitions.iter().copied())) {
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
                write.ends_gap |= has_stopped(write.version.region.number);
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
                    if let Some(missed) = doubts.about(&undo.key, undo.old_version) {
                        let origin = node.region_name(missed.region.number);
                        let reason = format!(
                            "it has missed the write that {origin} made to a selected item at {}",
                            time(missed.hlc.ms())
                        );
                        return unknown(&reason, Some(&origin));
                    }
                    if is_unrecorded && undo.received_ms().is_some() {
                        let reason = "that time precedes feature level 4, and a later write of another region to a \
                                      selected item may hide an earlier one";
                        return unknown(reason, None);
                    }
                }
                advance();
            }
        }
        Ok(())
    }
}

/// Whether the table's partitions may have missed writes after this time without recording them.
fn precedes_records(node: &Archive, table: &TableRecord, at_ms: u64) -> bool {
    let since_ms = node.control.region_state().missed_writes_since_ms();
    table.strong().is_none() && is_upgraded(node) && since_ms.is_none_or(|ms| at_ms < ms)
}

/// Whether the cluster was created below feature level 4.
pub fn is_upgraded(node: &Archive) -> bool {
    !node.control.global_state().has_safe_defaults()
}

fn filter_label(id: JobId) -> String {
    format!("rewinds/{id}/filter")
}

/// The refusal, with the regions that may know the state. `origin` made the writes that this region lacked.
pub fn state_unknown(
    node: &Archive,
    table: &TableRecord,
    at_ms: u64,
    reason: &str,
    origin: Option<&str>,
) -> Stop {
    let (global, own) = (node.control.global_state(), node.options.region.as_str());
    let is_suitable = |region: &str, status: ReplicaStatus| {
        region != own
            && status == ReplicaStatus::Active
            && global.has_recovery(table.id, region)
            && global.regions().get(region).is_some_and(|it| it.status != RegionStatus::Lost)
    };
    let replicas = table.global.iter().flat_map(|it| &it.replicas);
    let suitable = replicas.filter(|(region, status)| is_suitable(region, **status));
    let mut regions = Vec::from_iter(suitable.map(|(region, _)| region.as_str()));
    if let Some(origin) = origin.filter(|origin| regions.contains(origin)) {
        regions = vec![origin];
    }
    let advice = if regions.is_empty() {
        "no other region archives the table, so choose another time or restore a backup".to_owned()
    } else {
        format!("rewind it with --in {}, or choose another time", regions.join(" or --in "))
    };
    let message = format!(
        "region {own} does not know the state of table {} at {}, because {reason}; {advice}",
        table.name,
        time(at_ms)
    );
    Stop::failed(STATE_UNKNOWN, message)
}
