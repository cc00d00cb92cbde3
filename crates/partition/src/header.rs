//! The header of a partition, rewritten with every batch, and its marks, rewritten when they
//! change.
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
use crate::record::{checked, read_flag, unchecked, unfinished};
use crate::{PartitionError, PartitionSpec};
use meridian_base::change::{Received, read_region};
use meridian_base::codec::{DecodeError, put_var};
use meridian_base::limits::LOCAL_INDEXES_MAX;
use meridian_base::{
    Hlc, Incarnation, JobToken, LogIndex, PartitionId, Position, RegionId, Sequence,
};
use meridian_storage::{Engine, View};
use std::collections::{BTreeMap, BTreeSet};

/// A Raft log id: one leader a term, so term and index suffice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    /// The term of the leader that appended the entry.
    pub term: u64,
    pub index: LogIndex,
}

/// Who reads a partition's change log and keeps a cursor in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consumer {
    /// The replicator towards a region (its number: a rebuilt region reads on as the same reader).
    Region(u16),
    Stream,
    /// A global secondary index.
    Index(u64),
    Archive,
    /// Backups on demand that are being taken.
    Backup,
    /// Holds the change log while what the partition holds is copied to a region (its number);
    /// dropped when the copy is done, so that a new leader knows whether it was.
    Copy(u16),
    /// The stream, archive or backups of another region of a strong table ([`crate::ConsumerView`]).
    Foreign(RegionId, RegionalConsumer),
}

/// The partition takes no more writes: they belong to the target region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freeze {
    pub epoch: u64,
    /// Where writes go now.
    pub target: RegionId,
    /// The last position of the change log before the freeze.
    pub position: Position,
    /// No write of this region, here, has a greater version.
    pub closed: Hlc,
}

/// The partition was split, and its keys belong to its children.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seal {
    /// The first key of the second child.
    pub key: Vec<u8>,
    pub children: [PartitionId; 2],
    /// Every version that a child assigns is greater.
    pub last: Hlc,
    /// The parent committed no change later, and the children commit only later.
    pub commit_ms: u64,
}

/// How a partition that was created by a split began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Birth {
    pub parent: PartitionId,
    /// The position after the parent's last. It has no change record.
    pub position: Position,
    /// That of the parent's seal.
    pub commit_ms: u64,
}

/// What every batch rewrites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The last log entry that was applied; none before the first.
    pub applied: Option<LogPosition>,
    /// The pipeline incarnation that was accepted last.
    pub incarnation: Incarnation,
    /// The last decision accepted of that incarnation; 0 immediately after its `Begin`.
    pub sequence: Sequence,
    /// The region that stamps, as the last accepted `Begin` says.
    pub region: RegionId,
    /// The highest version applied or given as floor.
    pub last: Hlc,
    /// The last position given out in the change log.
    pub position: Position,
    /// Change records up to here are gone.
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
    /// What the local indexes hold, by number. What was there before this was counted is not in it.
    pub local: [Held; LOCAL_INDEXES_MAX],
}

/// How much an index holds in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Held {
    pub entries: u64,
    /// The size of what they show, as DynamoDB counts it, bytes.
    pub bytes: u64,
}

/// One entry for each partition of another region.
pub type ByOrigin = BTreeMap<(RegionId, PartitionId), Received>;

/// Cursors, announcements and the freeze.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marks {
    /// Up to where each reader has read the change log. Without readers no log is kept.
    pub cursors: BTreeMap<Consumer, Position>,
    /// What the partitions of other regions announced, by region and partition.
    pub received: ByOrigin,
    /// Present while the partition is frozen.
    pub freeze: Option<Freeze>,
    /// In a partition of a global index: up to where it has taken the changes of each partition of
    /// the table.
    pub fed: BTreeMap<PartitionId, Position>,
    pub birth: Option<Birth>,
    pub seal: Option<Seal>,
    /// For each origin partition, `stable` is the newest tombstone that has been dropped in its range. The origin has
    /// applied that tombstone, so its later versions are higher even if its clock steps back.
    pub resend_limits: ByOrigin,
    /// The replicas to which the cursors, announcements and resend limits of regions belong.
    pub generations: Generations,
    pub checkpoints: BTreeMap<CheckpointKey, Checkpoint>,
    /// For each region, the lowest token with which its jobs may still write.
    pub job_fences: BTreeMap<RegionId, u64>,
    /// Deletes leave tombstones even without another replica, because a consumer in a lost region has missed them.
    pub keeps_tombstones: bool,
    /// With an RPO limit: by region number, a closed timestamp of this partition that the region has acknowledged.
    pub acknowledged: BTreeMap<u16, Hlc>,
    /// In a partition of a global index: the highest removed source of each sequence of partition ids.
    pub removed_sources: BTreeSet<PartitionId>,
}

const HEADER_FORMAT: u8 = 1;
/// With the time of the last commit at the end.
const HEADER_FORMAT_TIMED: u8 = 2;
/// With what the local indexes hold behind it; written only where they hold something.
const HEADER_FORMAT_LOCAL: u8 = 3;
/// With the count of missed writes after that; written only if there are some.
const HEADER_FORMAT_MISSED: u8 = 4;

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(64);
        match self.applied {
            None => body.push(0),
            Some(at) => {
                body.push(1);
                put_var(&mut body, at.term);
                put_var(&mut body, at.index.0);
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
            put_var(&mut body, part);
        }
        let format = self.oldest_format();
        if format >= HEADER_FORMAT_TIMED {
            put_var(&mut body, self.committed_ms);
        }
        if format >= HEADER_FORMAT_LOCAL {
            for held in &self.local {
                put_var(&mut body, held.entries);
                put_var(&mut body, held.bytes);
            }
        }
        if format >= HEADER_FORMAT_MISSED {
            put_var(&mut body, self.missed);
        }
        checked(format, body)
    }

    fn oldest_format(&self) -> u8 {
        if self.missed > 0 {
            HEADER_FORMAT_MISSED
        } else if self.local != <[Held; LOCAL_INDEXES_MAX]>::default() {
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
        let mut reader = unchecked(format, bytes)?;
        let mut header = Header {
            applied: if read_flag(&mut reader)? {
                Some(LogPosition { term: reader.var()?, index: LogIndex(reader.var()?) })
            } else {
                None
            },
            incarnation: Incarnation(reader.var()?),
            sequence: Sequence(reader.var()?),
            region: read_region(&mut reader)?,
            last: Hlc(reader.var()?),
            position: Position(reader.var()?),
            trimmed: Position(reader.var()?),
            conflicts: reader.var()?,
            stranded: reader.var()?,
            items: reader.var()?,
            item_bytes: reader.var()?,
            committed_ms: if format == HEADER_FORMAT { 0 } else { reader.var()? },
            local: Default::default(),
            missed: 0,
        };
        if format >= HEADER_FORMAT_LOCAL {
            for held in &mut header.local {
                *held = Held { entries: reader.var()?, bytes: reader.var()? };
            }
        }
        if format >= HEADER_FORMAT_MISSED {
            header.missed = reader.var()?;
        }
        reader.end()?;
        Ok(header)
    }

    /// Reads a partition's header; the default one when the partition is new.
    pub fn load(engine: &dyn Engine, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        Header::stored(engine.get(&layout::header_key(spec.partition))?)
    }

    /// Reads the header that belongs to the items of a view.
    pub fn of_view(view: &dyn View, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        Header::stored(view.get(&layout::header_key(spec.partition))?)
    }

    fn stored(bytes: Option<Vec<u8>>) -> Result<Self, PartitionError> {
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

    /// True when other regions hold this table, so that deletes must be remembered.
    pub fn is_global(&self) -> bool {
        let other_region = |reader: &Consumer| match reader {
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

    /// True when anybody reads the change log, or sends to this partition.
    pub fn is_followed(&self) -> bool {
        !self.received.is_empty() || !self.cursors.is_empty()
    }

    /// True when a stream or a global index follows the change log, which then holds old images.
    pub fn needs_old_images(&self) -> bool {
        self.cursors.keys().any(|reader| {
            matches!(
                reader,
                Consumer::Stream
                    | Consumer::Index(_)
                    | Consumer::Foreign(_, RegionalConsumer::Stream)
            )
        })
    }

    /// The position up to which every reader has read; none without readers.
    pub fn slowest(&self) -> Option<Position> {
        self.cursors.values().min().copied()
    }

    /// Whether a sealed partition still has changes to deliver. A stream retains changes, but waits for none.
    pub fn is_draining(&self) -> bool {
        self.seal.is_some() && self.cursors.keys().any(|consumer| *consumer != Consumer::Stream)
    }

    /// Whether a backup or a backfill of another region is reading the items.
    pub fn is_being_copied(&self) -> bool {
        self.cursors.keys().any(|consumer| matches!(consumer, Consumer::Backup | Consumer::Copy(_)))
    }

    /// The parent and the birth position, while a consumer has not passed that position.
    pub fn awaited_birth(&self, consumer: Consumer) -> Option<Birth> {
        self.birth
            .filter(|birth| self.cursors.get(&consumer).is_some_and(|at| *at < birth.position))
    }

    /// Whether a descendant of an announcement's partition has been heard.
    pub fn has_superseded(&self, received: &Received) -> bool {
        self.received.values().any(|known| known.supersedes(received))
    }

    /// Whether a delete leaves a tombstone.
    pub fn remembers_deletes(&self) -> bool {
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

    /// Whether the source of an index partition has left the catalog. Every lower id that remains has a position.
    pub fn is_removed_source(&self, source: PartitionId) -> bool {
        let covers =
            |last: &PartitionId| last.assigned_by() == source.assigned_by() && source <= *last;
        !self.fed.contains_key(&source) && self.removed_sources.iter().any(covers)
    }

    fn remove_sources(&mut self, removed: Vec<PartitionId>, remaining: Vec<PartitionId>) {
        for source in remaining {
            // The list may come from an older catalog than an earlier one did.
            if !self.is_removed_source(source) {
                self.fed.entry(source).or_default();
            }
        }
        for source in removed {
            self.fed.remove(&source);
            if !self.is_removed_source(source) {
                self.removed_sources.retain(|last| last.assigned_by() != source.assigned_by());
                self.removed_sources.insert(source);
            }
        }
    }

    /// Stores an announcement, and drops those of its partition's ancestors.
    pub fn receive(&mut self, received: Received) {
        self.received.retain(|_, known| !received.supersedes(known));
        self.received.insert((received.region, received.partition), received);
    }

    pub(crate) fn raise_resend_limit(&mut self, limit: Received) {
        let stable = limit.stable;
        let known = self.resend_limits.entry((limit.region, limit.partition)).or_insert(limit);
        known.stable = known.stable.max(stable);
    }

    /// Forgets everything about the replicas that have been removed or replaced.
    fn advance_generations(&mut self, next: Generations) {
        let stays = |region: u16| self.generations.get(region) == next.get(region);
        self.cursors.retain(|consumer, _| match consumer {
            Consumer::Region(region) | Consumer::Copy(region) => stays(*region),
            _ => true,
        });
        self.received.retain(|(from, _), _| stays(from.number));
        self.resend_limits.retain(|(from, _), _| stays(from.number));
        self.acknowledged.retain(|region, _| stays(*region));
        self.generations = next;
    }

    pub(crate) fn seal_with(&mut self, seal: Seal) {
        self.received.clear();
        self.resend_limits.clear();
        self.fed.clear();
        self.seal = Some(seal);
    }

    /// Does what a note says. `position` and `closed` are where the partition stands, for a freeze.
    pub(crate) fn note(&mut self, note: Note, position: Position, closed: Hlc) {
        match note {
            Note::Cursor { reader, position } => {
                let cursor = self.cursors.entry(reader).or_default();
                *cursor = (*cursor).max(position);
            }
            Note::DropCursor { reader } => {
                self.cursors.remove(&reader);
            }
            Note::Received(received) => self.receive(received),
            Note::ForgetRegion { region } => {
                self.received.retain(|(from, _), _| from.number != region);
                self.resend_limits.retain(|(from, _), _| from.number != region);
            }
            Note::Checkpoint(CheckpointEntry(key, Some(it))) => {
                _ = self.checkpoints.insert(key, it)
            }
            Note::Checkpoint(CheckpointEntry(key, None)) => _ = self.checkpoints.remove(&key),
            Note::JobFence(fence) => _ = self.job_fences.insert(fence.region, fence.number),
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
                let fed = self.fed.entry(source).or_default();
                *fed = (*fed).max(position);
            }
            Note::TrimChanges { .. } | Note::DropTombstones { .. } => {}
        }
    }

    /// Reads a partition's marks; empty ones when the partition is new.
    pub fn load(engine: &dyn Engine, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        match engine.get(&layout::marks_key(spec.partition))? {
            None => Ok(Marks::default()),
            Some(bytes) => Marks::decode(&bytes).map_err(PartitionError::corrupt("set of marks")),
        }
    }
}
