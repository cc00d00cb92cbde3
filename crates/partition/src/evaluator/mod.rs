//! Turns requests into mutations on the leader of a partition.
//!
//! Requests are evaluated sequentially against the engine and an overlay of the mutations that are not yet applied.
//! Their mutations collect in the *open batch*, which the pipeline seals into one command and proposes.
//!
//! # Invariants
//!
//! - Versions assigned here increase strictly, and exceed the clock, the item's stored version,
//!   every version applied here, the `Begin` floor and every closed version announced. A version that is
//!   reserved at a prepare can enter the change log after greater versions, and is not closed until it has entered.
//! - A response names the last batch that it depends on, and may be sent only once that batch is applied. If the
//!   request writes nothing, leadership must also have been confirmed after it arrived.
//! - A closed timestamp is below every unapplied local write, and is at most the greater of the clock and the highest
//!   applied version. The next leader can therefore choose a floor above it.
//! - No client write or expiry gets a version at or above the version limit, except the writes of a transaction that
//!   was already committed.
//! - Commit times never decrease within a partition, even across leaders. The exception is
//!   multi-partition transactions, whose writes share one commit time; the commit times of a single
//!   item still never decrease. No commit time is assigned at or below a closed one.
//! - A request for many items is evaluated in *steps* of about [`STEP_BYTES`], and its caller seals the batch between
//!   them. Only a single-partition transaction, which must be atomic, may take [`ATOMIC_STEPS_MAX`] steps at once.
//!
//! Tested by `evaluator/tests.rs`, against a naive model, with applied and dropped batches.

mod claims;
mod expiry;
mod notes;
mod overlay;
mod replicated;
mod reservations;
mod sources;
mod split;
mod stored;
#[cfg(test)]
mod tests;
mod token_records;
mod transact;
mod write;

pub use expiry::{
    ExpiryEntry, due_items, expiry_time_s, find_unindexed_expiries, is_expired, next_expiry_s,
};
pub use replicated::{Outcome as ReplicatedOutcome, Replicated};

use crate::PartitionError;
use crate::command::{Batch, Command, ItemMutation, Mutation};
use crate::header::{Freeze, Header, Marks};
use crate::layout::{self, PartitionSpec};
use crate::record::ItemState;
use crate::transact::TokenRecord;
use meridian_base::{Hlc, Incarnation, Position, Sequence, TableId, Version};
use meridian_model::{GlobalIndex, IndexedVectors, SecondaryIndex};
use meridian_storage::{Control, Engine};
use overlay::Overlay;
use sources::Sources;
use split::SplitState;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use stored::GreatestKey;
use transact::Transactions;

/// The bytes of old and new items after which a step ends, and at which a batch is full.
pub const STEP_BYTES: usize = 1 << 20;
/// Suffices to replace the 4 MB of items that DynamoDB allows in a transaction.
const ATOMIC_STEPS_MAX: usize = 8;

/// The result of evaluating a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evaluated<T> {
    /// The request produced mutations. The response is sent once their batch is applied and accepted. If the batch is
    /// fenced, the next incarnation evaluates the request again.
    Write {
        outcome: T,
        /// The batch that contains the mutations.
        sequence: Sequence,
    },
    /// The request produced no mutation. The response is sent once leadership has been confirmed since the request
    /// arrived, and the batch `after` is applied and accepted.
    ReadOnly {
        outcome: T,
        /// The last unapplied batch that the response depends on.
        after: Option<Sequence>,
    },
    /// The partition is frozen: the request belongs to the target region.
    Frozen(Freeze),
    /// The key is not in this partition's range, or the partition is sealed: the sender's partition map is stale.
    WrongPartition,
    /// The request must be retried, which is safe. For example, a transaction holds one of its items, or the partition
    /// is waiting for transactions to end.
    Busy,
    /// The write would get a version at or above the [limit](Evaluator::set_version_limit). It had no effect.
    OverLimit,
}

/// A batch that is ready to be proposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedBatch {
    pub sequence: Sequence,
    /// The encoded [`Command::Batch`], to be proposed.
    pub command: Vec<u8>,
}

/// A closed timestamp. The change log up to `position` contains every local write at or below `version`, and no such
/// write will follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosedTimestamp {
    pub version: Hlc,
    /// `version` may be announced to a receiver that has all changes up to this position.
    pub position: Position,
}

/// A closed commit time. Every change that was committed at or before `commit_ms` is applied and is in the change log
/// up to `position`, and no such change will follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosedCommitTime {
    /// The time, ms since the epoch.
    pub commit_ms: u64,
    /// The position of the last change of that time or before.
    pub position: Position,
}

/// The evaluator of one partition. Belongs to the pipeline task of the leader.
pub struct Evaluator {
    engine: Arc<dyn Engine>,
    spec: PartitionSpec,
    /// The table's global indexes, by the tables that keep their entries.
    global_indexes: Vec<(TableId, GlobalIndex)>,
    vectors: IndexedVectors,
    /// The TTL attribute, if time to live is enabled.
    ttl: Option<String>,
    version_limit: Option<Hlc>,
    step_bytes: usize,
    /// Whether this is a partition of a global index, whose batches are bounded by their senders.
    pub(crate) is_index: bool,
    incarnation: Incarnation,
    /// The sequence of the open batch.
    sequence: Sequence,
    /// An upper bound of the versions that were assigned, applied or closed.
    last: Hlc,
    /// An upper bound of the applied versions. It never exceeds the version that the next leader reads from the header.
    last_applied: Hlc,
    /// The highest timestamp that this incarnation has closed.
    last_closed: Hlc,
    /// The position that the last evaluated item mutation will have.
    position: Position,
    /// The position of the last write of this region.
    last_local_position: Position,
    marks: Marks,
    /// No assigned commit time exceeds this, and every closed commit time is below it.
    commit_ms: u64,
    /// The last position of the last sealed batch.
    sealed_position: Position,
    parked: BTreeSet<(Version, Vec<u8>)>,
    overlay: Overlay<ItemState>,
    /// Token records that are not applied yet, by engine key.
    token_records: Overlay<TokenRecord>,
    greatest_key: GreatestKey,
    transactions: Transactions,
    split_state: SplitState,
    sources: Sources,
    open: Vec<Mutation>,
    open_bytes: usize,
    open_first_write: Option<(Hlc, Position)>,
    /// The earliest commit time of a transaction's write in the open batch, ms.
    open_transacted_ms: Option<u64>,
    in_flight: VecDeque<InFlightBatch>,
}

/// A sealed batch that is not applied yet.
struct InFlightBatch {
    sequence: Sequence,
    /// Version and position of its first write of this region.
    first_write: Option<(Hlc, Position)>,
    last: Hlc,
    /// The earliest commit time in the batch, ms.
    earliest_ms: u64,
    /// The last position of the preceding batch.
    previous_position: Position,
}

impl Evaluator {
    /// Creates an evaluator without an incarnation. [`Evaluator::reset`] must be called before it evaluates a request.
    pub fn new(engine: Arc<dyn Engine>, spec: PartitionSpec) -> Self {
        Evaluator {
            engine,
            global_indexes: Vec::new(),
            vectors: IndexedVectors::default(),
            ttl: None,
            version_limit: None,
            step_bytes: STEP_BYTES,
            is_index: false,
            spec,
            incarnation: Incarnation(0),
            sequence: Sequence(1),
            last: Hlc(0),
            last_applied: Hlc(0),
            last_closed: Hlc(0),
            position: Position(0),
            last_local_position: Position(0),
            marks: Marks::default(),
            commit_ms: 0,
            sealed_position: Position(0),
            parked: BTreeSet::new(),
            overlay: Overlay::default(),
            token_records: Overlay::default(),
            greatest_key: GreatestKey::default(),
            transactions: Transactions::default(),
            split_state: SplitState::default(),
            sources: Sources::default(),
            open: Vec::new(),
            open_bytes: 0,
            open_first_write: None,
            open_transacted_ms: None,
            in_flight: VecDeque::new(),
        }
    }

    pub fn spec(&self) -> &PartitionSpec {
        &self.spec
    }

    /// Sets the global indexes. The evaluator validates writes against their keys, and reports each write's cost in
    /// them.
    pub fn set_global_indexes(&mut self, global_indexes: Vec<(TableId, GlobalIndex)>) {
        self.vectors =
            IndexedVectors::of(global_indexes.iter().filter_map(|(_, index)| index.vector()));
        self.global_indexes = global_indexes;
    }

    /// Sets the TTL attribute. `None` disables time to live. [`Marks::time_to_live`] overrides it.
    pub fn set_ttl(&mut self, attribute: Option<String>) {
        self.ttl = attribute;
    }

    /// Refuses writes whose versions would not be below `limit`, which enforces an RPO limit.
    pub fn set_version_limit(&mut self, limit: Option<Hlc>) {
        self.version_limit = limit;
    }

    /// Replaces [`STEP_BYTES`], so that the small items of a simulation reach it.
    pub fn set_step_bytes(&mut self, bytes: usize) {
        self.step_bytes = bytes;
    }

    fn is_over_limit(&self, now_ms: u64) -> bool {
        self.version_limit.is_some_and(|limit| Hlc::next(self.last, now_ms) >= limit)
    }

    /// Whether change records include the old image, which streams and index maintenance need.
    fn keeps_old_images(&self) -> bool {
        !self.spec.local.is_empty() || self.marks.needs_old_images()
    }

    /// Whether a write must know the whole item before and after.
    fn needs_items(&self) -> bool {
        !self.spec.local.is_empty()
            || !self.global_indexes.is_empty()
            || self.ttl_attribute().is_some()
    }

    /// The table's indexes, local ones first.
    fn indexes(&self) -> impl Iterator<Item = &dyn SecondaryIndex> {
        let local = self.spec.local.iter().map(|index| index as &dyn SecondaryIndex);
        local.chain(self.global_indexes.iter().map(|(_, index)| index as &dyn SecondaryIndex))
    }

    /// Restarts for an incarnation whose `Begin` with this floor was applied and accepted. Discards all unapplied
    /// mutations.
    ///
    /// # Errors
    ///
    /// [`PartitionError::Incarnation`] if the header has another incarnation, because a later pipeline has superseded
    /// this one.
    pub fn reset(&mut self, incarnation: Incarnation, floor: Hlc) -> Result<(), PartitionError> {
        let header = Header::load(self.engine.as_ref(), &self.spec)?;
        if header.incarnation != incarnation {
            let asked = incarnation.0;
            let stored = header.incarnation.0;
            return Err(PartitionError::Incarnation { asked, stored });
        }
        self.incarnation = incarnation;
        self.sequence = Sequence(header.sequence.0.saturating_add(1));
        self.last = header.last.max(floor);
        self.last_applied = header.last;
        self.last_closed = Hlc(0);
        self.position = header.position;
        self.last_local_position = header.position;
        self.marks = Marks::load(self.engine.as_ref(), &self.spec)?;
        self.commit_ms = header.committed_ms;
        self.sealed_position = header.position;
        self.parked = self.load_parked()?;
        self.overlay = Overlay::default();
        self.token_records = Overlay::default();
        self.greatest_key = GreatestKey::default();
        self.transactions = self.load_transactions()?;
        self.split_state = SplitState::default();
        self.sources = self.load_sources()?;
        self.open.clear();
        self.open_bytes = 0;
        self.open_first_write = None;
        self.open_transacted_ms = None;
        self.in_flight.clear();
        Ok(())
    }

    /// The approximate encoded size of the open batch.
    pub fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    /// Whether the open batch must be sealed before another request or step is evaluated.
    pub fn is_full(&self) -> bool {
        self.open_bytes >= self.step_bytes
    }

    /// The sequence of the open batch.
    pub fn open_sequence(&self) -> Sequence {
        self.sequence
    }

    /// Returns the newest unapplied batch, or `None` if all are applied. A response that is based on the evaluator's
    /// state, such as "the consumer already exists", depends on that batch.
    pub fn last_unapplied_batch(&self) -> Option<Sequence> {
        if !self.open.is_empty() {
            return Some(self.sequence);
        }
        self.in_flight.back().map(|batch| batch.sequence)
    }

    /// The freeze, as of the last request evaluated.
    pub fn freeze(&self) -> Option<Freeze> {
        self.marks.freeze
    }

    /// The marks, as of the last request evaluated.
    pub fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Seals the open batch with a commit time that is not before the previous one. Returns `None` if the batch is
    /// empty.
    pub fn seal(&mut self, now_ms: u64) -> Option<SealedBatch> {
        if self.open.is_empty() {
            return None;
        }
        let commit_ms = self.assign_commit_ms(now_ms);
        if let Some(seal) = &mut self.marks.seal
            && self.open.iter().any(|mutation| matches!(mutation, Mutation::Seal(_)))
        {
            seal.commit_ms = commit_ms;
        }
        let transacted_ms = self.open_transacted_ms.take();
        let earliest_ms = transacted_ms.map_or(commit_ms, |ms| ms.min(commit_ms));
        let sequence = self.sequence;
        let mutations = std::mem::take(&mut self.open);
        debug_assert_eq!(
            mutations.iter().filter(|mutation| matches!(mutation, Mutation::Item(_))).count()
                as u64,
            self.position.0 - self.sealed_position.0,
            "replicas would assign other change log positions than the evaluator"
        );
        debug_assert!(self.is_within_bound(&mutations), "a command exceeds its bound in bytes");
        self.open_bytes = 0;
        let first_write = self.open_first_write.take();
        let last = self.last;
        let previous_position = self.sealed_position;
        self.sealed_position = self.position;
        self.in_flight.push_back(InFlightBatch {
            sequence,
            first_write,
            last,
            earliest_ms,
            previous_position,
        });
        self.sequence = Sequence(sequence.0.saturating_add(1));
        let batch = Batch { incarnation: self.incarnation, sequence, commit_ms, mutations };
        Some(SealedBatch { sequence, command: Command::Batch(batch).encode() })
    }

    /// A batch that is not full can take one more request, whose last item can end beyond its steps.
    fn is_within_bound(&self, mutations: &[Mutation]) -> bool {
        let total: usize = mutations.iter().map(Mutation::image_bytes).sum();
        let largest = mutations.iter().map(Mutation::image_bytes).max().unwrap_or(0);
        self.is_index || total - largest <= (1 + ATOMIC_STEPS_MAX) * self.step_bytes
    }

    /// Records that a batch was applied and accepted, which implies the same for all earlier batches.
    pub fn record_applied(&mut self, sequence: Sequence) {
        debug_assert!(sequence < self.sequence, "applied a batch that was not sealed");
        while self.in_flight.front().is_some_and(|batch| batch.sequence <= sequence)
            && let Some(batch) = self.in_flight.pop_front()
        {
            self.last_applied = self.last_applied.max(batch.last);
        }
        self.overlay.record_applied(sequence);
        self.token_records.record_applied(sequence);
        self.transactions.record_applied(sequence);
        self.split_state.record_applied(sequence);
    }

    /// Closes a timestamp, which promises that no later write will have a version at or below it.
    ///
    /// The partition's next leader keeps the promise only if this node was still the leader
    /// after `now_ms` was read: confirm leadership before announcing the timestamp.
    pub fn close_timestamp(&mut self, now_ms: u64) -> ClosedTimestamp {
        let open = self.open_first_write;
        let first = self.in_flight.iter().find_map(|batch| batch.first_write).or(open);
        let mut closable = self.last_applied.max(Hlc::from_ms(now_ms));
        if let Some(seal) = &self.marks.seal {
            // Later versions belong to the children.
            closable = closable.min(seal.last);
        }
        if let Some(reserved) = self.transactions.reservations.oldest_unapplied() {
            closable = closable.min(Hlc(reserved.0.saturating_sub(1)));
        }
        let closed = match first {
            Some((version, position)) => ClosedTimestamp {
                version: Hlc(version.0.saturating_sub(1)).min(closable),
                position: Position(position.0.saturating_sub(1)),
            },
            None => {
                self.last = self.last.max(closable);
                ClosedTimestamp { version: closable, position: self.last_local_position }
            }
        };
        self.last_closed = self.last_closed.max(closed.version);
        closed
    }

    /// Assigns a commit time that is not before any assigned one, and is after every closed one.
    fn assign_commit_ms(&mut self, now_ms: u64) -> u64 {
        self.commit_ms = self.commit_ms.max(now_ms);
        self.commit_ms
    }

    /// Closes a commit time, which promises that nothing will be committed at or before it. The closed time is `at_ms`,
    /// or earlier if an unapplied batch or a prepared transaction may commit by then. `at_ms` must be so far in the
    /// past that the clock of every current or future leader has passed it. As with [`Evaluator::close_timestamp`],
    /// confirm leadership before relying on the promise.
    pub fn close_commit_time(&mut self, at_ms: u64) -> ClosedCommitTime {
        let at_ms = self.marks.seal.as_ref().map_or(at_ms, |seal| at_ms.min(seal.commit_ms));
        self.commit_ms = self.commit_ms.max(at_ms.saturating_add(1));
        let pending_ms = self.in_flight.iter().map(|batch| batch.earliest_ms);
        let pending_ms = pending_ms.chain(self.open_transacted_ms);
        let pending_ms = pending_ms.chain(self.transactions.oldest_prepare_ms()).min();
        ClosedCommitTime {
            commit_ms: pending_ms.map_or(at_ms, |ms| at_ms.min(ms.saturating_sub(1))),
            position: self
                .in_flight
                .front()
                .map_or(self.sealed_position, |batch| batch.previous_position),
        }
    }

    /// Adds a client's write or an expiry, whose version this partition has assigned, to the open batch.
    fn push_local_write(&mut self, item: ItemMutation) -> Sequence {
        debug_assert!(self.marks.freeze.is_none(), "a frozen partition accepted a write");
        debug_assert!(
            item.version.hlc > self.last_closed,
            "a write is not above a closed timestamp"
        );
        self.push_item(item)
    }

    /// Adds an item mutation to the open batch and to the overlay.
    pub(crate) fn push_item(&mut self, mut item: ItemMutation) -> Sequence {
        debug_assert!(!self.transactions.has_intent(&item.key), "wrote an item that has an intent");
        self.position = self.position.next();
        self.last = self.last.max(item.version.hlc);
        self.record_for_split(&item);
        if item.origin.is_none() {
            let reserved = self.transactions.reservations.oldest();
            item.older_reserved_version = reserved.filter(|reserved| *reserved < item.version.hlc);
            self.last_local_position = self.position;
            self.open_first_write.get_or_insert((item.version.hlc, self.position));
        }
        if let Some(ms) = item.transacted_ms {
            self.open_transacted_ms =
                Some(self.open_transacted_ms.map_or(ms, |earliest| earliest.min(ms)));
        }
        let state = ItemState {
            version: item.version,
            base: item.base.clone(),
            image: item.image.clone(),
            bytes: item.bytes,
        };
        self.greatest_key.raise(&item.key);
        self.overlay.put(item.key.clone(), self.sequence, state);
        self.push(Mutation::Item(item), 0)
    }

    /// `other_bytes` estimates the size of the mutation without its images.
    fn push(&mut self, mutation: Mutation, other_bytes: usize) -> Sequence {
        if let Some(key) = mutation.item_key() {
            debug_assert!(self.spec.range.contains(key), "changed an item of another partition");
            debug_assert!(self.marks.seal.is_none(), "changed an item after the seal");
        }
        self.open_bytes += mutation.image_bytes() + other_bytes + 64;
        self.open.push(mutation);
        self.sequence
    }

    /// Returns the version for a write that replaces `stored`.
    fn next_version(&self, stored: Option<&ItemState>, now_ms: u64) -> Version {
        let floor = stored.map_or(self.last, |state| self.last.max(state.version.hlc));
        Version { hlc: Hlc::next(floor, now_ms), region: self.spec.region }
    }

    fn load_parked(&self) -> Result<BTreeSet<(Version, Vec<u8>)>, PartitionError> {
        let mut parked = BTreeSet::new();
        let mut scan_error = None;
        self.engine.scan(layout::parked(self.spec.partition), &mut |_, value| {
            match crate::record::ParkedChange::decode(value) {
                Ok(found) => {
                    parked.insert((found.change.version, found.change.key));
                    Control::Continue(())
                }
                Err(source) => {
                    scan_error = Some(source);
                    Control::Break(())
                }
            }
        })?;
        match scan_error {
            Some(source) => Err(PartitionError::Corrupt { what: "parked change", source }),
            None => Ok(parked),
        }
    }
}
