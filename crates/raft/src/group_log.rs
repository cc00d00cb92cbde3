//! One group's part of the node's log, as openraft sees it.
//!
//! # Invariants
//!
//! - Slots are contiguous: slot `i` is log index `first + i`.
//! - A slot without a location is cached, so that every entry can be read at any time.
//! - `append` reports an entry only when it is synced; `save_vote` returns only when it is.
//!
//! Tested by the group tests and by every simulation seed.

use crate::codec::{
    decode_log_id, decode_payload, decode_vote, encode_log_id, encode_payload, encode_vote,
};
use crate::entry_cache::EntryCache;
use crate::error::LogError;
use crate::lazy_wakeups::LazyWakeups;
use crate::log::{Completion, Durability, NodeLog};
use crate::types::{Config, Entry, LogId, Vote, log_id};
use futures_util::{Stream, stream};
use meridian_base::codec::DecodeError;
use meridian_base::{GroupId, NodeId};
use meridian_storage::{Location, LogRecord, Purged, RecoveredEntry, RecoveredGroup};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

/// The bytes of entries that one read returns to replication, or to the state machine.
pub(crate) const READ_BYTES_MAX: usize = 1024 * 1024;
/// The bytes of entries that openraft gets for each range that it will apply. It queues up to 1,024 ranges.
const PREFETCH_BYTES_MAX: usize = 16 * 1024;

struct Slot {
    term: u64,
    location: Option<Location>,
}

#[derive(Default)]
struct Index {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Whether `committed` is to be written with the next entries.
    is_commit_unwritten: bool,
    purged: Option<LogId>,
    first: u64,
    slots: VecDeque<Slot>,
    cache: EntryCache,
}

impl Index {
    fn last(&self) -> Option<LogId> {
        match self.slots.back() {
            Some(slot) => Some(log_id(slot.term, self.first + self.slots.len() as u64 - 1)),
            None => self.purged,
        }
    }

    /// Compares log indexes, because log ids are ordered by term first, and a shorter log can end in a higher term.
    fn ends_before(&self, id: LogId) -> bool {
        self.last().is_none_or(|last| last.index < id.index)
    }

    /// Whether the log has entries that contradict a committed entry. Terms never decrease along a log, so an earlier
    /// entry of a higher term contradicts it too.
    fn conflicts_with(&mut self, committed: LogId) -> bool {
        if self.ends_before(committed) {
            return self.last() > Some(committed);
        }
        let term = committed.committed_leader_id().term;
        self.slot(committed.index).is_some_and(|slot| slot.term != term)
    }

    fn slot(&mut self, index: u64) -> Option<&mut Slot> {
        let offset = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(offset)
    }

    fn push(&mut self, entry: Entry, bytes: usize) {
        if self.slots.is_empty() {
            self.first = entry.log_id.index;
        }
        debug_assert_eq!(
            entry.log_id.index,
            self.first + self.slots.len() as u64,
            "the log must have no gaps"
        );
        debug_assert!(
            self.purged.map(|id| id.index) < Some(entry.log_id.index),
            "appended a purged entry"
        );
        let term = entry.log_id.committed_leader_id().term;
        self.slots.push_back(Slot { term, location: None });
        self.cache.push(entry, bytes);
    }

    fn shrink_cache(&mut self) {
        let slot =
            |index: u64| self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?);
        let is_on_disk = |index| slot(index).is_some_and(|slot| slot.location.is_some());
        self.cache.evict(self.committed.map_or(0, |id| id.index), is_on_disk);
    }

    fn truncate_from(&mut self, index: u64) {
        self.slots
            .truncate(usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX));
        self.cache.truncate_from(index);
    }

    fn purge_to(&mut self, index: u64) {
        while self.first <= index && self.slots.pop_front().is_some() {
            self.first += 1;
        }
        self.first = self.first.max(index + 1);
        self.cache.purge_to(index);
    }
}

/// One group's log. Clones share it.
#[derive(Clone)]
pub struct GroupLog {
    group: GroupId,
    log: NodeLog,
    index: Arc<Mutex<Index>>,
    pub(crate) wakeups: Arc<LazyWakeups>,
}

fn invalid_data_error(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl GroupLog {
    pub fn sync_times(&self) -> crate::log::SyncTimes {
        self.log.sync_times()
    }

    /// Opens a group's log from its recovered state.
    ///
    /// # Errors
    ///
    /// Fails if a stored vote or log id cannot be decoded.
    pub fn open(group: GroupId, log: NodeLog, recovered: RecoveredGroup) -> io::Result<GroupLog> {
        let decode_id = |b: &Vec<u8>| decode_log_id(b).map_err(invalid_data_error);
        let purged = recovered.purged.as_ref().map(|p| decode_id(&p.bytes)).transpose()?;
        let next = purged.as_ref().map_or(0, |id| id.index + 1);
        let first = recovered.entries.keys().next().copied().unwrap_or(next);
        let slots = recovered
            .entries
            .into_values()
            .map(|entry| Slot { term: entry.term, location: Some(entry.location) });
        let index = Index {
            vote: recovered
                .vote
                .map(|b| decode_vote(&b))
                .transpose()
                .map_err(invalid_data_error)?,
            committed: recovered.committed.as_ref().map(decode_id).transpose()?,
            is_commit_unwritten: false,
            purged,
            first,
            slots: slots.collect(),
            cache: EntryCache::new(&log.cache_budget),
        };
        Ok(GroupLog { group, log, index: Arc::new(Mutex::new(index)), wakeups: Arc::default() })
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().expect("the lock is not poisoned")
    }

    /// The purge point: no entry at or below it can be read any more.
    pub fn purged(&self) -> Option<LogId> {
        self.index().purged
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.index().vote
    }

    /// The last entry's log id, or the purge point of an empty log.
    pub fn last(&self) -> Option<LogId> {
        self.index().last()
    }

    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.index().slot(id.index).is_some_and(|slot| slot.term == id.committed_leader_id().term)
    }

    /// Discards the log if it conflicts with the state machine's `applied` entry, which can happen after a rebuild from
    /// a peer, or after a crash between the installation of a snapshot and the purge. The conflicting entries were never
    /// committed. A consistent log is left unchanged.
    ///
    /// openraft 0.10.2 purges a log that ends before `applied` only if its last term is not higher.
    pub async fn discard_conflicting(&self, applied: Option<LogId>) {
        let Some(applied) = applied else { return };
        let from = {
            let mut index = self.index();
            if !index.conflicts_with(applied) {
                return;
            }
            let from = index.first;
            index.truncate_from(from);
            index.purge_to(applied.index);
            index.purged = Some(applied);
            from
        };
        let group = self.group.to_u64();
        let records = vec![
            LogRecord::Truncate { group, from },
            LogRecord::Purge { group, upto: applied.index, bytes: encode_log_id(&applied) },
        ];
        self.log.write(records, Durability::Unsynced, Box::new(|_| ())).await;
    }

    /// Begins the log of a replica whose state was inherited from another group. Its terms must not fall below
    /// that of the inherited log id, and members that lack the state must be sent a snapshot.
    pub async fn start_from_inherited_state(
        &self,
        applied: Option<LogId>,
        node: NodeId,
    ) -> io::Result<()> {
        let Some(applied) = applied.filter(|_| self.index().vote.is_none()) else { return Ok(()) };
        let group = self.group.to_u64();
        let vote = Vote::new(applied.committed_leader_id().term, node.0);
        let mut records = vec![LogRecord::Vote { group, bytes: encode_vote(&vote) }];
        let is_empty = self.last().is_none();
        if is_empty {
            records.push(LogRecord::Purge {
                group,
                upto: applied.index,
                bytes: encode_log_id(&applied),
            });
        }
        self.log.write_durably(records).await.map_err(io::Error::other)?;
        let mut index = self.index();
        index.vote = Some(vote);
        if is_empty {
            index.purge_to(applied.index);
            index.purged = Some(applied);
        }
        Ok(())
    }

    /// True when the log never held a vote or an entry.
    pub fn is_pristine(&self) -> bool {
        let index = self.index();
        index.vote.is_none() && index.last().is_none()
    }

    /// Queues the entry at index 0 of an empty log that openraft no longer uses.
    pub async fn store_first(&self, entry: Entry) {
        let payload = encode_payload(&entry);
        self.index().push(entry, payload.len());
        let record = LogRecord::Entry { group: self.group.to_u64(), index: 0, term: 0, payload };
        let shared = Arc::clone(&self.index);
        // After a failure the entry has no location, which closing the log reports.
        let done: Completion = Box::new(move |result| {
            let _ = result.map(|locations| note_locations(&shared, 0, &[0], locations));
        });
        self.log.write(vec![record], Durability::Synced, done).await;
    }

    /// Returns the group's log state to the node's log, from which the group can be reopened.
    pub async fn close_for_sleep(&self) -> Result<(), LogError> {
        if self.index().slots.iter().any(|slot| slot.location.is_none()) {
            // An empty write completes after all earlier writes.
            self.log.write_durably(Vec::new()).await?;
        }
        let index = std::mem::take(&mut *self.index());
        let mut entries = BTreeMap::new();
        for (log_index, slot) in (index.first..).zip(&index.slots) {
            let location = slot.location.ok_or(LogError::EntryNotOnDisk)?;
            entries.insert(log_index, RecoveredEntry { term: slot.term, location });
        }
        let encoded = |id: &LogId| Purged { upto: id.index, bytes: encode_log_id(id) };
        let recovered = RecoveredGroup {
            entries,
            vote: index.vote.as_ref().map(encode_vote),
            committed: index.committed.as_ref().map(encode_log_id),
            purged: index.purged.as_ref().map(encoded),
        };
        self.log.close_for_sleep(self.group.to_u64(), recovered);
        Ok(())
    }

    /// Returns the entry for which [`GroupLog::entries_stream`] has returned this one.
    pub(crate) fn load(&self, entry: Entry) -> io::Result<Entry> {
        if !matches!(entry.payload, EntryPayload::Blank) {
            return Ok(entry);
        }
        let index = entry.log_id.index;
        let stored = self.read(index, index + 1, usize::MAX)?.pop();
        stored.ok_or_else(|| io::Error::other("the replica is closed"))
    }

    fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for log_index in start..end {
            let (term, location) = {
                let mut index = self.index();
                if let Some(cached) = index.cache.get(log_index) {
                    bytes += cached.bytes;
                    entries.push(cached.entry.clone());
                    if bytes >= bytes_max {
                        break;
                    }
                    continue;
                }
                let Some(slot) = index.slot(log_index) else { break };
                let location = slot.location.expect("an entry that is not cached is on disk");
                (slot.term, location)
            };
            let payload = self.log.read(location).map_err(io::Error::other)?;
            bytes += payload.len();
            entries.push(decode_payload(term, log_index, &payload).map_err(invalid_data_error)?);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(s) => *s,
        Bound::Excluded(s) => s + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(e) => e + 1,
        Bound::Excluded(e) => *e,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<Config> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BYTES_MAX)
    }

    /// openraft holds all committed entries in memory until it applies them, however far the replica is behind. Blank
    /// entries therefore stand in for all but a few small ones, until the state machine [loads](GroupLog::load) them.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let (start, end) = bounds(&range);
        let mut index = self.index();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for log_index in start..end {
            if let Some(cached) = index.cache.get(log_index)
                && bytes + cached.bytes <= PREFETCH_BYTES_MAX
            {
                bytes += cached.bytes;
                entries.push(Ok(cached.entry.clone()));
                continue;
            }
            let Some(slot) = index.slot(log_index) else { break };
            let log_id = log_id(slot.term, log_index);
            entries.push(Ok(Entry { log_id, payload: EntryPayload::Blank }));
        }
        stream::iter(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote())
    }
}

impl RaftLogStorage<Config> for GroupLog {
    type LogReader = GroupLog;

    async fn get_log_state(&mut self) -> Result<LogState<Config>, io::Error> {
        let index = self.index();
        Ok(LogState { last_purged_log_id: index.purged, last_log_id: index.last() })
    }

    async fn get_log_reader(&mut self) -> GroupLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        debug_assert!(
            self.vote().is_none_or(|saved| saved.leader_id.term <= vote.leader_id.term),
            "the term must not decrease"
        );
        let record = LogRecord::Vote { group: self.group.to_u64(), bytes: encode_vote(vote) };
        self.log.write_durably(vec![record]).await.map_err(io::Error::other)?;
        self.index().vote = Some(*vote);
        Ok(())
    }

    /// A node acts on the state of a control group as soon as it starts, so it must recover that group's commit index
    /// without a leader. A partition's leader commits its last entries again, so a partition's commit index is written
    /// with the next entries, and a command costs only one write.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(id) = committed else { return Ok(()) };
        self.wakeups.note_committed(id.index);
        let can_wait = matches!(self.group, GroupId::Partition(_));
        {
            let mut index = self.index();
            debug_assert!(
                index.committed.is_none_or(|saved| saved.index <= id.index),
                "the commit index must not decrease"
            );
            index.committed = Some(id);
            index.is_commit_unwritten = can_wait;
        }
        if !can_wait {
            let record =
                LogRecord::Committed { group: self.group.to_u64(), bytes: encode_log_id(&id) };
            self.log.write(vec![record], Durability::Unsynced, Box::new(|_| ())).await;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.index().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Config>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let group = self.group.to_u64();
        let mut records = Vec::new();
        let mut terms = Vec::new();
        let first = {
            let mut index = self.index();
            for entry in entries {
                let payload = encode_payload(&entry);
                let i = entry.log_id.index;
                let term = entry.log_id.committed_leader_id().term;
                index.push(entry, payload.len());
                terms.push(term);
                self.wakeups.note_appended(i);
                records.push(LogRecord::Entry { group, index: i, term, payload });
            }
            let first = index.first + index.slots.len() as u64 - records.len() as u64;
            if std::mem::take(&mut index.is_commit_unwritten)
                && let Some(id) = &index.committed
            {
                records.push(LogRecord::Committed { group, bytes: encode_log_id(id) });
            }
            first
        };
        let shared = Arc::clone(&self.index);
        let wakeups = Arc::clone(&self.wakeups);
        let done: Completion = Box::new(move |result| {
            let result = result.map(|locations| note_locations(&shared, first, &terms, locations));
            let result = result.map_err(|error| io::Error::other(Arc::clone(error)));
            wakeups.complete_sync(first, || callback.io_completed(result));
        });
        self.log.write(records, Durability::Synced, done).await;
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index + 1);
        debug_assert!(
            self.index().committed.is_none_or(|committed| committed.index < from),
            "truncated a committed entry"
        );
        self.index().truncate_from(from);
        let record = LogRecord::Truncate { group: self.group.to_u64(), from };
        self.log.write(vec![record], Durability::Unsynced, Box::new(|_| ())).await;
        Ok(())
    }

    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        // A purge beyond the last entry follows a peer's snapshot. It must be durable, because the leader relies on this
        // replica having everything that the snapshot covers.
        let is_beyond_last = {
            let mut index = self.index();
            debug_assert!(
                index.purged.is_none_or(|purged| purged.index <= id.index),
                "the purge point must not decrease"
            );
            let is_beyond_last = index.ends_before(id);
            index.purge_to(id.index);
            index.purged = Some(id);
            is_beyond_last
        };
        let record = LogRecord::Purge {
            group: self.group.to_u64(),
            upto: id.index,
            bytes: encode_log_id(&id),
        };
        if is_beyond_last {
            return self.log.write_durably(vec![record]).await.map_err(io::Error::other);
        }
        self.log.write(vec![record], Durability::Unsynced, Box::new(|_| ())).await;
        Ok(())
    }
}

/// Records the locations of entries, unless they were truncated or purged meanwhile. An entry that replaced
/// a truncated one has another term, and gets its location from its own write. Locations beyond `terms`
/// belong to records that are not entries, and are ignored.
fn note_locations(index: &Mutex<Index>, first: u64, terms: &[u64], locations: &[Location]) {
    debug_assert!(terms.len() <= locations.len(), "every written entry must have a location");
    let mut index = index.lock().expect("the lock is not poisoned");
    for ((log_index, term), location) in (first..).zip(terms).zip(locations) {
        if let Some(slot) = index.slot(log_index).filter(|slot| slot.term == *term) {
            slot.location = Some(*location);
        }
    }
    index.shrink_cache();
}
