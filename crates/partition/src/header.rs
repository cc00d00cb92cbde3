//! The header and the marks of a partition. Every batch rewrites the header. The *marks* are the metadata that changes
//! less often, such as cursors, announcements and the freeze, and are rewritten only when they change.
//!
//! # Invariants
//!
//! - Both start with a format version and a CRC-32; damage is a decode error.
//! - `last` is at least every version applied and every floor accepted.
//!
//! Tested by `record/tests.rs` and `replica/tests.rs`.

use crate::checkpoint::{Checkpoint, CheckpointEntry, CheckpointKey};
use crate::command::Note;
use crate::consumer_view::RegionalConsumer;
use crate::generations::Generations;
use crate::layout;
use crate::record::{begin_record, finish_record, open_record, read_flag};
use crate::transact::Placement;
use crate::{PartitionError, PartitionSpec, TimeToLive};
use meridian_base::change::{Announcement, read_region};
use meridian_base::codec::{DecodeError, put_varint};
use meridian_base::limits::LOCAL_INDEXES_MAX;
use meridian_base::{
    Hlc, Incarnation, JobToken, LogIndex, PartitionId, Position, RegionId, Sequence,
};
use meridian_storage::{Engine, View};
use std::collections::{BTreeMap, BTreeSet};

/// A Raft log id. Each term has at most one leader, so the term and the index suffice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    /// The term of the leader that appended the entry.
    pub term: u64,
    pub index: LogIndex,
}

/// A reader of a partition's change log that has its own cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consumer {
    /// The replicator to the region with this number. A rebuilt region keeps its number, and therefore its cursor.
    Region(u16),
    Stream,
    /// A global secondary index.
    Index(u64),
    Archive,
    /// The on-demand backups in progress.
    Backup,
    /// Retains the change log while the partition is backfilled to the region with this number. The cursor is dropped
    /// afterwards, so a new leader can tell whether the backfill has finished.
    Copy(u16),
    /// The stream, archive or backups of another region of a strong table ([`crate::ConsumerView`]).
    Foreign(RegionId, RegionalConsumer),
}

/// The state of a partition that forwards its writes to another region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freeze {
    pub epoch: u64,
    /// The region that serves the writes.
    pub target: RegionId,
    /// The last position of the change log before the freeze.
    pub position: Position,
    /// No local write in this partition has a greater version.
    pub closed: Hlc,
}

/// The partition was split, and its keys belong to its children.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seal {
    /// The first key of the second child.
    pub key: Vec<u8>,
    pub children: [PartitionId; 2],
    /// An exclusive lower bound for the versions that the children assign.
    pub last: Hlc,
    /// The parent's commit times are at most this time, and the children's are greater.
    pub commit_ms: u64,
}

/// The origin of a partition that was created by a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Birth {
    pub parent: PartitionId,
    /// The position that follows the parent's last change. It has no change record.
    pub position: Position,
    /// The commit time of the parent's seal.
    pub commit_ms: u64,
}

/// The state of a partition that every batch rewrites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The last log entry that was applied; none before the first.
    pub applied: Option<LogPosition>,
    /// The pipeline incarnation that was accepted last.
    pub incarnation: Incarnation,
    /// The last accepted batch of that incarnation; 0 immediately after its `Begin`.
    pub sequence: Sequence,
    /// The region in the versions of local writes, from the last accepted `Begin`.
    pub region: RegionId,
    /// The highest applied version or accepted floor.
    pub last: Hlc,
    /// The last assigned position of the change log.
    pub position: Position,
    /// The change records up to this position have been removed.
    pub trimmed: Position,
    /// How many conflicts were recorded.
    pub conflicts: u64,
    /// How many stranded writes were recorded.
    pub stranded: u64,
    /// How many missed writes were recorded.
    pub missed: u64,
    /// How many items the partition holds.
    pub items: u64,
    /// Their size as DynamoDB counts it, bytes.
    pub item_bytes: u64,
    /// The latest time at which something was committed, ms since the epoch.
    pub committed_ms: u64,
    /// The size of each local index, by number. It omits entries that were written before the header had this field.
    pub local: [EntryTotals; LOCAL_INDEXES_MAX],
}

/// The number and size of a partition's items, or of its entries in one local index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryTotals {
    pub entries: u64,
    /// The size of the projected attributes, as DynamoDB counts it.
    pub bytes: u64,
}

/// One entry for each partition of another region.
pub type AnnouncementsByOrigin = BTreeMap<(RegionId, PartitionId), Announcement>;

/// The metadata of a partition that only some batches change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marks {
    /// The last position that each consumer has processed. Without consumers, changes are not logged.
    pub cursors: BTreeMap<Consumer, Position>,
    /// The announcements of other regions' partitions, by region and partition.
    pub received: AnnouncementsByOrigin,
    /// Present while the partition is frozen.
    pub freeze: Option<Freeze>,
    /// In a partition of a global index: the last applied position of each partition of the table, unless the
    /// positions have [their own keys](crate::Mutation::SourcePosition).
    pub source_positions: BTreeMap<PartitionId, Position>,
    pub birth: Option<Birth>,
    pub seal: Option<Seal>,
    /// For each origin partition, `stable` is the newest tombstone that has been dropped in its range. The origin has
    /// applied that tombstone, so its later versions are higher even if its clock steps back.
    pub resend_limits: AnnouncementsByOrigin,
    /// The replicas to which the cursors, announcements and resend limits of regions belong.
    pub generations: Generations,
    pub checkpoints: BTreeMap<CheckpointKey, Checkpoint>,
    /// For each region, the lowest token with which its jobs may still write.
    pub job_fences: BTreeMap<RegionId, u64>,
    /// Whether deletes leave tombstones even without another replica. A consumer in a lost region needs them, because
    /// it has missed the deletes.
    pub keeps_tombstones: bool,
    /// With an RPO limit: by region number, a closed timestamp of this partition that the region has acknowledged.
    pub acknowledged: BTreeMap<u16, Hlc>,
    /// In a partition of a global index: the highest source of each sequence of partition ids whose position
    /// [`Note::RemoveSources`] has dropped.
    pub removed_sources: BTreeSet<PartitionId>,
    /// In a strong partition: the setting that overrides the one in its leader's catalog.
    pub time_to_live: Option<TimeToLive>,
    pub placement: Placement,
}

const HEADER_FORMAT: u8 = 1;
/// Appends the time of the last commit.
const HEADER_FORMAT_TIMED: u8 = 2;
/// Also appends the sizes of the local indexes. Written only if an index has entries.
const HEADER_FORMAT_LOCAL: u8 = 3;
/// Also appends the number of missed writes. Written only if there are some.
const HEADER_FORMAT_MISSED: u8 = 4;

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        match self.applied {
            None => body.push(0),
            Some(at) => {
                body.push(1);
                put_varint(&mut body, at.term);
                put_varint(&mut body, at.index.0);
            }
        }
        for part in [
            self.incarnation.0,
            self.sequence.0,
            u64::from(self.region.to_u32()),
            self.last.0,
            self.position.0,
            self.trimmed.0,
            self.conflicts,
            self.stranded,
            self.items,
            self.item_bytes,
        ] {
            put_varint(&mut body, part);
        }
        let format = self.oldest_format();
        if format >= HEADER_FORMAT_TIMED {
            put_varint(&mut body, self.committed_ms);
        }
        if format >= HEADER_FORMAT_LOCAL {
            for totals in &self.local {
                put_varint(&mut body, totals.entries);
                put_varint(&mut body, totals.bytes);
            }
        }
        if format >= HEADER_FORMAT_MISSED {
            put_varint(&mut body, self.missed);
        }
        finish_record(format, body)
    }

    fn oldest_format(&self) -> u8 {
        if self.missed > 0 {
            HEADER_FORMAT_MISSED
        } else if self.local != <[EntryTotals; LOCAL_INDEXES_MAX]>::default() {
            HEADER_FORMAT_LOCAL
        } else if self.committed_ms > 0 {
            HEADER_FORMAT_TIMED
        } else {
            HEADER_FORMAT
        }
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = match bytes.first().copied() {
            Some(format @ HEADER_FORMAT_TIMED..=HEADER_FORMAT_MISSED) => format,
            Some(_) | None => HEADER_FORMAT,
        };
        let mut reader = open_record(format, bytes)?;
        let mut header = Header {
            applied: if read_flag(&mut reader)? {
                Some(LogPosition { term: reader.varint()?, index: LogIndex(reader.varint()?) })
            } else {
                None
            },
            incarnation: Incarnation(reader.varint()?),
            sequence: Sequence(reader.varint()?),
            region: read_region(&mut reader)?,
            last: Hlc(reader.varint()?),
            position: Position(reader.varint()?),
            trimmed: Position(reader.varint()?),
            conflicts: reader.varint()?,
            stranded: reader.varint()?,
            items: reader.varint()?,
            item_bytes: reader.varint()?,
            committed_ms: if format == HEADER_FORMAT { 0 } else { reader.varint()? },
            local: Default::default(),
            missed: 0,
        };
        if format >= HEADER_FORMAT_LOCAL {
            for totals in &mut header.local {
                *totals = EntryTotals { entries: reader.varint()?, bytes: reader.varint()? };
            }
        }
        if format >= HEADER_FORMAT_MISSED {
            header.missed = reader.varint()?;
        }
        reader.end()?;
        Ok(header)
    }

    /// Reads a partition's header. A new partition has the default header.
    pub fn load(engine: &dyn Engine, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        Header::decode_or_default(engine.get(&layout::header_key(spec.partition))?)
    }

    /// Reads the header that belongs to the items of a view.
    pub fn of_view(view: &dyn View, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        Header::decode_or_default(view.get(&layout::header_key(spec.partition))?)
    }

    fn decode_or_default(bytes: Option<Vec<u8>>) -> Result<Self, PartitionError> {
        match bytes {
            None => Ok(Header::default()),
            Some(bytes) => Header::decode(&bytes).map_err(PartitionError::corrupt("header")),
        }
    }
}

impl Marks {
    /// True when changes are recorded in the change log.
    pub fn keeps_changes(&self) -> bool {
        !self.cursors.is_empty()
    }

    /// Whether other regions have this table, in which case deletes must leave tombstones.
    pub fn is_global(&self) -> bool {
        let other_region = |consumer: &Consumer| match consumer {
            Consumer::Region(_) | Consumer::Copy(_) => true,
            Consumer::Stream
            | Consumer::Index(_)
            | Consumer::Archive
            | Consumer::Backup
            | Consumer::Foreign(..) => false,
        };
        self.generations.of.len() > 1
            || !self.received.is_empty()
            || self.cursors.keys().any(other_region)
    }

    /// Whether the change log has a consumer, or another region replicates to this partition.
    pub fn is_followed(&self) -> bool {
        !self.received.is_empty() || !self.cursors.is_empty()
    }

    /// True when a stream or a global index follows the change log, which then holds old images.
    pub fn needs_old_images(&self) -> bool {
        self.cursors
            .keys()
            .any(|consumer| consumer.is_stream() || matches!(consumer, Consumer::Index(_)))
    }

    /// The lowest cursor, or `None` if there is no consumer.
    pub fn slowest_cursor(&self) -> Option<Position> {
        self.cursors.values().min().copied()
    }

    /// Whether a sealed partition still has changes to deliver. A stream's cursor only retains changes, so it is
    /// ignored.
    pub fn is_draining(&self) -> bool {
        self.seal.is_some() && self.cursors.keys().any(|consumer| !consumer.is_stream())
    }

    /// Whether a backup in any region, or a backfill of another region, is reading the items.
    pub fn is_being_copied(&self) -> bool {
        self.cursors.keys().any(|consumer| {
            matches!(
                consumer,
                Consumer::Backup
                    | Consumer::Foreign(_, RegionalConsumer::Backup)
                    | Consumer::Copy(_)
            )
        })
    }

    /// The parent and the birth position, while a consumer has not passed that position.
    pub fn awaited_birth(&self, consumer: Consumer) -> Option<Birth> {
        self.birth
            .filter(|birth| self.cursors.get(&consumer).is_some_and(|at| *at < birth.position))
    }

    /// Whether a descendant of the announcement's partition has sent an announcement.
    pub fn has_superseded(&self, received: &Announcement) -> bool {
        self.received.values().any(|known| known.supersedes(received))
    }

    /// Whether a delete leaves a tombstone.
    pub fn needs_tombstones_for_deletes(&self) -> bool {
        self.keeps_tombstones || self.is_global() || self.jobs_with_tombstones().next().is_some()
    }

    /// The regions whose current jobs need every tombstone.
    pub fn jobs_with_tombstones(&self) -> impl Iterator<Item = RegionId> + '_ {
        let fences = self.job_fences.iter().map(|(&region, &number)| JobToken { region, number });
        fences.filter(|fence| fence.needs_tombstones()).map(|fence| fence.region)
    }

    pub fn admits_job(&self, token: JobToken) -> bool {
        self.job_fences.get(&token.region).is_none_or(|fence| token.number >= *fence)
    }

    /// Stores an announcement, and drops those of its partition's ancestors.
    pub fn receive(&mut self, received: Announcement) {
        self.received.retain(|_, known| !received.supersedes(known));
        self.received.insert((received.region, received.partition), received);
    }

    pub(crate) fn raise_resend_limit(&mut self, limit: Announcement) {
        let stable = limit.stable;
        let known = self.resend_limits.entry((limit.region, limit.partition)).or_insert(limit);
        known.stable = known.stable.max(stable);
    }

    /// Removes the cursors and announcements of the replicas that have been removed or replaced.
    fn advance_generations(&mut self, next: Generations) {
        let is_unchanged = |region: u16| self.generations.get(region) == next.get(region);
        self.cursors.retain(|consumer, _| match consumer {
            Consumer::Region(region) | Consumer::Copy(region) => is_unchanged(*region),
            _ => true,
        });
        self.received.retain(|(from, _), _| is_unchanged(from.number));
        self.resend_limits.retain(|(from, _), _| is_unchanged(from.number));
        self.acknowledged.retain(|region, _| is_unchanged(*region));
        self.generations = next;
    }

    pub(crate) fn seal_with(&mut self, seal: Seal) {
        self.received.clear();
        self.resend_limits.clear();
        self.source_positions.clear();
        self.seal = Some(seal);
    }

    /// Applies a note. A freeze records `position` and `closed`, the partition's current position and highest version.
    pub(crate) fn apply_note(&mut self, note: Note, position: Position, closed: Hlc) {
        match note {
            Note::Cursor { consumer, position } => {
                let cursor = self.cursors.entry(consumer).or_default();
                *cursor = (*cursor).max(position);
            }
            Note::DropCursor { consumer } => {
                self.cursors.remove(&consumer);
            }
            Note::Announcement(received) => self.receive(received),
            Note::ForgetRegion { region } => {
                self.received.retain(|(from, _), _| from.number != region);
                self.resend_limits.retain(|(from, _), _| from.number != region);
            }
            Note::Checkpoint(CheckpointEntry(key, Some(checkpoint))) => {
                _ = self.checkpoints.insert(key, checkpoint)
            }
            Note::Checkpoint(CheckpointEntry(key, None)) => _ = self.checkpoints.remove(&key),
            Note::Placement(placement) => self.placement = placement,
            Note::JobFence(fence) => _ = self.job_fences.insert(fence.region, fence.number),
            Note::TimeToLive(setting) => self.time_to_live = setting,
            Note::KeepTombstones(keeps) => self.keeps_tombstones = keeps,
            Note::Acknowledged { region, closed } => _ = self.acknowledged.insert(region, closed),
            Note::RemoveSources { removed, remaining } => self.remove_sources(removed, remaining),
            Note::Generations(next) => self.advance_generations(next),
            Note::ResendLimit(limit) => self.raise_resend_limit(limit),
            Note::Freeze { epoch, target } => {
                if self.freeze.is_none_or(|old| old.epoch < epoch) {
                    self.freeze = Some(Freeze { epoch, target, position, closed });
                }
            }
            Note::Thaw { epoch } => {
                if self.freeze.is_some_and(|freeze| freeze.epoch <= epoch) {
                    self.freeze = None;
                }
            }
            Note::Indexed { source, position } => {
                let applied = self.source_positions.entry(source).or_default();
                *applied = (*applied).max(position);
            }
            Note::TrimChanges { .. } | Note::DropTombstones { .. } => {}
        }
    }

    /// Reads a partition's marks. A new partition has empty marks.
    pub fn load(engine: &dyn Engine, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        match engine.get(&layout::marks_key(spec.partition))? {
            None => Ok(Marks::default()),
            Some(bytes) => Marks::decode(&bytes).map_err(PartitionError::corrupt("set of marks")),
        }
    }
}
