//! The interface of a group's state machine, and the adapter that openraft drives.
//!
//! # Invariants
//!
//! - The applied position is stored in the batch of the entries that it covers.
//! - A snapshot covers exactly the applied position that its header names.
//! - [`Machine::durable`] never reports an entry that a crash could remove from the engine.
//!
//! Tested below, by the group tests and every simulation seed.

use crate::codec::{get_stored_membership, put_stored_membership};
use crate::group_log::{GroupLog, READ_BYTES_MAX};
use crate::snapshot::{Chunks, GroupSnapshot, SnapshotData};
use crate::types::{
    Config, LogId, MachineResponse, Membership, Payload, SnapshotMeta, StoredMembership,
    command_bytes, log_id,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use meridian_base::codec::Reader;
use meridian_base::{GroupId, LogIndex, NodeId};
use meridian_runtime as rt;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// Entries applied in one batch.
const APPLY_ENTRIES_MAX: usize = 256;
/// A batch within both of these limits may be applied inline, on the serving thread.
const INLINE_ENTRIES_MAX: usize = 16;
const INLINE_BYTES_MAX: usize = 64 * 1024;

/// A committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub index: LogIndex,
    pub term: u64,
    pub content: Content,
}

/// The content of a committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A new leader's first entry, which is empty.
    Blank,
    Command(Bytes),
    /// The group's new membership, in this crate's encoding.
    Members(Vec<u8>),
}

/// The applied position of a state machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// Term and log index of the last applied entry.
    pub at: Option<(u64, LogIndex)>,
    /// The last [`Content::Members`] applied; empty before the first.
    pub members: Vec<u8>,
}

impl Applied {
    /// The position of a state that every voter of a new group builds for itself. The log begins after it, so a member
    /// without that state needs a snapshot.
    pub fn initial(voters: &[NodeId]) -> Applied {
        let voters = vec![voters.iter().map(|id| id.0).collect()];
        let members = Membership::new_with_defaults(voters, []);
        let members = encode_members(&StoredMembership::new(Some(log_id(1, 1)), members));
        Applied { at: Some((1, LogIndex(1))), members }
    }

    /// Records that an entry was applied.
    pub fn advance(&mut self, entry: &Committed) {
        self.at = Some((entry.term, entry.index));
        if let Content::Members(members) = &entry.content {
            self.members = members.clone();
        }
    }

    pub(crate) fn decode(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let at = self.at.map(|(term, index)| log_id(term, index.0));
        if self.members.is_empty() {
            return Ok((at, StoredMembership::default()));
        }
        let members = get_stored_membership(&mut Reader::new(&self.members));
        Ok((at, members.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?))
    }

    pub(crate) fn of(meta: &SnapshotMeta) -> Applied {
        let at = meta.last_log_id.map(|id| (id.committed_leader_id().term, LogIndex(id.index)));
        Applied { at, members: encode_members(&meta.last_membership) }
    }
}

fn encode_members(stored: &StoredMembership) -> Vec<u8> {
    let mut members = Vec::new();
    put_stored_membership(&mut members, stored);
    members
}

/// The state machine's engine failed or is damaged. The text describes the cause for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MachineError(pub String);

/// The state that a group replicates.
///
/// Applying cannot be refused: an error means that the engine failed or is damaged, and stops the
/// replica. An engine can stall writers, which must not block the threads that serve heartbeats. A batch is therefore
/// applied on a separate thread if it is large or may stall.
pub trait StateMachine: Send + 'static {
    fn applied(&self) -> Applied;

    /// Whether applying entries now may block.
    fn may_wait(&self) -> bool {
        true
    }

    /// Applies entries in order, and returns a response for each. Their effects and the position are stored atomically.
    fn apply(&mut self, entries: &[Committed]) -> Result<Vec<Vec<u8>>, MachineError>;

    /// Returns a function that makes everything applied so far durable; it may block.
    fn persist(&self) -> Box<dyn FnOnce() -> Result<(), MachineError> + Send>;

    /// Opens a view of the current state, and streams it as snapshot chunks.
    fn chunks(&self) -> Result<Chunks, MachineError>;

    /// Replaces the whole state with a peer's snapshot that covers `applied`.
    fn install(&mut self, chunks: Chunks, applied: &Applied) -> Result<(), MachineError>;
}

struct Inner {
    machine: Box<dyn StateMachine>,
    /// Set when the replica is closed, because openraft may still have work queued.
    closed: bool,
}

/// Adapts a [`StateMachine`] to openraft. Each replica has one, which it shares with its snapshot builder.
#[derive(Clone)]
pub struct Machine {
    group: GroupId,
    log: GroupLog,
    inner: Arc<Mutex<Inner>>,
    durable: Arc<watch::Sender<Option<LogIndex>>>,
}

fn io_error(error: MachineError) -> io::Error {
    io::Error::other(error)
}

impl Machine {
    /// Wraps a state machine.
    pub(crate) fn new(group: GroupId, log: GroupLog, inner: Box<dyn StateMachine>) -> Self {
        let durable = Arc::new(watch::Sender::new(None));
        let inner = Inner { machine: inner, closed: false };
        Machine { group, log, inner: Arc::new(Mutex::new(inner)), durable }
    }

    /// The last entry that has been persisted in the engine since the replica was opened. openraft's snapshot position
    /// cannot be used instead, because it starts at the applied position, which need not be durable.
    pub fn durable(&self) -> watch::Receiver<Option<LogIndex>> {
        self.durable.subscribe()
    }

    fn record_durable(&self, meta: &SnapshotMeta) {
        let upto = meta.last_log_id.map(|id| LogIndex(id.index));
        self.durable.send_if_modified(|durable| {
            let later = upto > *durable;
            *durable = upto.max(*durable);
            later
        });
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("a panic while applying stops the process")
    }

    /// Locks the state machine. Fails if the replica is closed.
    fn lock_if_open(&self) -> io::Result<MutexGuard<'_, Inner>> {
        let inner = self.lock();
        if inner.closed { Err(io::Error::other("the replica is closed")) } else { Ok(inner) }
    }

    /// Prevents all further changes. Once this returns, the replica's data may be deleted.
    pub(crate) async fn close(&self) {
        let machine = self.clone();
        rt::blocking(move || machine.lock().closed = true).await;
    }

    /// The last applied log id, and the membership at that point.
    pub fn position(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.lock().machine.applied().decode()
    }

    /// Takes entries until they have the size of one read.
    fn load_batch(
        &self,
        entries: &mut impl Iterator<Item = io::Result<EntryResponder<Config>>>,
    ) -> io::Result<Vec<EntryResponder<Config>>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < READ_BYTES_MAX
            && let Some(next) = entries.next()
        {
            let (entry, responder) = next?;
            let entry = self.log.load(entry)?;
            bytes += command_bytes(&entry);
            batch.push((entry, responder));
        }
        Ok(batch)
    }

    /// Whether a batch is so small that a switch to another thread would cost more than applying it, and cannot block.
    fn can_apply_inline(&self, batch: &[EntryResponder<Config>]) -> bool {
        batch.len() <= INLINE_ENTRIES_MAX
            && batch.iter().map(|(entry, _)| command_bytes(entry)).sum::<usize>()
                <= INLINE_BYTES_MAX
            && self.inner.try_lock().is_ok_and(|inner| !inner.machine.may_wait())
    }

    fn apply_batch(&self, batch: Vec<EntryResponder<Config>>) -> io::Result<()> {
        let mut entries = Vec::with_capacity(batch.len());
        let mut responders = Vec::with_capacity(batch.len());
        for (entry, responder) in batch {
            let content = match entry.payload {
                EntryPayload::Blank => Content::Blank,
                EntryPayload::Normal(Payload(bytes)) => Content::Command(bytes),
                EntryPayload::Membership(m) => {
                    let stored = StoredMembership::new(Some(entry.log_id), m);
                    Content::Members(encode_members(&stored))
                }
            };
            let term = entry.log_id.committed_leader_id().term;
            entries.push(Committed { index: LogIndex(entry.log_id.index), term, content });
            responders.push(responder);
        }
        debug_assert!(
            entries.is_sorted_by(|a, b| a.index.0 + 1 == b.index.0),
            "entries must be applied in order and without gaps"
        );
        let responses = self.lock_if_open()?.machine.apply(&entries).map_err(io_error)?;
        debug_assert_eq!(responses.len(), responders.len(), "every entry must have a response");
        for (response, responder) in responses.into_iter().zip(responders) {
            if let Some(responder) = responder {
                responder.send(MachineResponse(response));
            }
        }
        Ok(())
    }

    fn current_snapshot(&self) -> io::Result<Option<GroupSnapshot>> {
        let inner = self.lock();
        let (last_log_id, last_membership) = inner.machine.applied().decode()?;
        if last_log_id.is_none() {
            return Ok(None);
        }
        let chunks = inner.machine.chunks().map_err(io_error)?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(Some(GroupSnapshot { meta, snapshot: SnapshotData::new(chunks) }))
    }
}

impl RaftStateMachine<Config> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.position()
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Config>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(APPLY_ENTRIES_MAX);
        // openraft asks for at least one entry, and may still do so after the log has been closed.
        let mut outcome = Err(io::Error::other("the replica is closed"));
        while let Some(chunk) = chunks.next().await {
            outcome = Ok(());
            let mut rest = chunk.into_iter();
            while !rest.as_slice().is_empty() {
                let batch = self.load_batch(&mut rest)?;
                rt::intercept(rt::Point::Apply(self.group)).await;
                if self.can_apply_inline(&batch) {
                    self.apply_batch(batch)?;
                } else {
                    let machine = self.clone();
                    rt::blocking(move || machine.apply_batch(batch)).await?;
                }
            }
        }
        outcome
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let applied = Applied::of(meta);
        let machine = self.clone();
        rt::blocking(move || {
            let chunks = snapshot.take();
            let mut inner = machine.lock_if_open()?;
            inner.machine.install(chunks, &applied).map_err(io_error)?;
            inner.machine.persist()().map_err(io_error)
        })
        .await?;
        self.record_durable(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<GroupSnapshot>, io::Error> {
        self.current_snapshot()
    }
}

impl RaftSnapshotBuilder<Config> for Machine {
    type SnapshotData = SnapshotData;

    /// Persists the engine. The snapshot itself is a view, which is read only on demand.
    async fn build_snapshot(&mut self) -> Result<GroupSnapshot, io::Error> {
        let machine = self.clone();
        let snapshot = rt::blocking(move || {
            let snapshot = machine.current_snapshot()?;
            // The lock is released first, so that entries can be applied during the persist.
            let persist = machine.lock().machine.persist();
            persist().map_err(io_error)?;
            Ok::<_, io::Error>(snapshot)
        });
        let nothing_applied_error =
            || io::Error::other("cannot create a snapshot, because no entry has been applied");
        let snapshot = snapshot.await?.ok_or_else(nothing_applied_error)?;
        self.record_durable(&snapshot.meta);
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::tests::Journal;
    use crate::log::{LogOptions, NodeLog};
    use crate::types::Entry;
    use futures_util::stream;
    use meridian_storage::{RealDisk, SegmentedLog};
    use openraft::RaftLogReader;
    use openraft::storage::RaftLogStorageExt;

    fn open_log(dir: &tempfile::TempDir) -> GroupLog {
        let disk = Arc::new(RealDisk::open(dir.path()).unwrap());
        let (log, found) = SegmentedLog::open(disk, Default::default()).unwrap();
        let fatal = Arc::new(|reason| panic!("{reason}"));
        let log = NodeLog::start(log, found, LogOptions { fatal, simulated_sync: None });
        let recovered = log.recovered_state(GroupId::Region.to_u64());
        GroupLog::open(GroupId::Region, log, recovered).unwrap()
    }

    /// A closed log returns no entries for work that openraft had queued. After a success, openraft would assert
    /// that they were applied.
    #[tokio::test]
    async fn applying_an_empty_range_of_a_closed_log_fails() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = Machine::new(GroupId::Region, open_log(&dir), Box::<Journal>::default());
        assert!(machine.apply(stream::empty()).await.is_err());
    }

    #[tokio::test]
    async fn a_long_range_is_applied_without_being_in_memory_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open_log(&dir);
        let commands = Vec::from_iter((0..20).map(|n| Bytes::from(vec![n; 400_000])));
        let entry = |(index, command): (u64, &Bytes)| Entry {
            log_id: log_id(1, index),
            payload: EntryPayload::Normal(Payload(command.clone())),
        };
        log.blocking_append(Vec::from_iter((0..).zip(&commands).map(entry))).await.unwrap();
        let entries: Vec<_> = log.entries_stream(0..20).await.map(Result::unwrap).collect().await;
        assert_eq!(entries.iter().map(command_bytes).sum::<usize>(), 0);
        let journal = Journal::default();
        let mut machine = Machine::new(GroupId::Region, log, Box::new(journal.clone()));
        machine.apply(stream::iter(entries).map(|entry| Ok((entry, None)))).await.unwrap();
        assert!(journal.chunks().unwrap().map(Result::unwrap).eq(commands));
    }
}
