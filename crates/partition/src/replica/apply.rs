//! Applies resolved mutations to one partition.
//!
//! The leader has already decided, so this module evaluates nothing and reads no item. Only the
//! fence can reject a command.
//!
//! # Invariants
//!
//! - Item, tombstone, entries of local indexes, change record and header of an entry share one engine
//!   batch.
//! - No decodable command panics, whatever its numbers.
//!
//! Tested by `replica/tests.rs`.

use super::changed_keys::ChangedKeys;
use super::{ApplyOutcome, Entry, PartitionReplica, Payload};
use crate::PartitionError;
use crate::command::{Batch, Command, ItemMutation, Mutation, Note};
use crate::header::{Header, Marks, Seal};
use crate::indexes::index::projected_bytes;
use crate::layout::{self, PartitionSpec};
use crate::load_marker;
use crate::record::{
    ChangeRecord, ConflictRecord, Image, MissedWrite, StrandedRecord, Tombstone,
    encode_item_record, item_of,
};
use crate::split::counts::Counts;
use crate::split::{SealMutation, inherit};
use meridian_base::{Cause, Hlc, Incarnation, Origin, Position, RegionId};
use meridian_model::{Item, SecondaryIndex};
use meridian_storage as storage;
use std::sync::Arc;

/// Engine operations after which a call of many entries writes what it has.
const BATCH_OPS: usize = 4096;
/// Most change records that one trim removes.
pub(crate) const TRIM_MAX: u64 = 4096;
/// Conflict records kept for each partition; the oldest go first.
pub const CONFLICTS_KEPT: u64 = 100_000;
/// Missed writes kept for each partition; the oldest go first.
pub const MISSED_KEPT: u64 = 100_000;
/// Stranded records kept for each partition; the oldest go first.
pub(crate) const STRANDED_KEPT: u64 = 1_000_000;

impl PartitionReplica {
    /// Applies committed entries, in order, and tells what each did.
    ///
    /// # Errors
    ///
    /// The engine's failures, and a command that cannot be read. What was applied before the error
    /// is told by [`PartitionReplica::applied`].
    pub fn apply(&mut self, entries: &[Entry<'_>]) -> Result<Vec<ApplyOutcome>, PartitionError> {
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut staged = Staged::new(self);
        for entry in entries {
            outcomes.push(staged.entry(&self.spec, entry)?);
            if staged.batch.len() >= BATCH_OPS {
                staged.write(self)?;
                staged = Staged::new(self);
            }
        }
        if staged.header.applied != self.header.applied {
            staged.write(self)?;
        } else {
            self.changed_keys = staged.changed_keys;
        }
        Ok(outcomes)
    }
}

/// The keys of a token record: the one for lookups, and the one in the token log.
fn token_keys(spec: &PartitionSpec, position: Position, token: &str, key: &[u8]) -> [Vec<u8>; 2] {
    [
        layout::token_record_key(spec.partition, token, key),
        layout::token_log_key(spec.partition, position, token, key),
    ]
}

/// The effects of entries before they are written.
struct Staged {
    batch: storage::Batch,
    header: Header,
    marks: Arc<Marks>,
    membership: Option<Vec<u8>>,
    last_delete: Position,
    owns_items: bool,
    changed_keys: Option<ChangedKeys>,
    /// The membership as applied before these entries.
    stored_membership: Option<Arc<[u8]>>,
}

impl Staged {
    fn new(replica: &mut PartitionReplica) -> Self {
        Staged {
            batch: storage::Batch::new(),
            header: replica.header,
            marks: Arc::clone(&replica.marks),
            membership: None,
            last_delete: replica.last_delete,
            owns_items: replica.owns_items,
            changed_keys: replica.changed_keys.take(),
            stored_membership: replica.membership.clone(),
        }
    }

    /// Writes one engine batch and makes it the replica's state.
    fn write(mut self, replica: &mut PartitionReplica) -> Result<(), PartitionError> {
        let partition = replica.spec.partition;
        if !Arc::ptr_eq(&self.marks, &replica.marks) {
            self.batch.put(layout::marks_key(partition), self.marks.encode());
        }
        if let Some(membership) = &self.membership {
            self.batch.put(layout::membership_key(partition), membership.clone());
        }
        // The rest of an initial load goes to the children.
        if let Some(seal) = self.marks.seal.as_ref().filter(|_| replica.owns_items)
            && load_marker::exists(replica.engine.as_ref(), partition)?
        {
            for child in seal.children {
                load_marker::put(&mut self.batch, child);
            }
        }
        self.batch.put(layout::header_key(partition), self.header.encode());
        replica.engine.write(self.batch)?;
        replica.header = self.header;
        replica.marks = self.marks;
        replica.last_delete = self.last_delete;
        replica.owns_items = self.owns_items;
        replica.changed_keys = self.changed_keys;
        if let Some(membership) = self.membership {
            replica.membership = Some(membership.into());
        }
        Ok(())
    }

    fn entry(
        &mut self,
        spec: &PartitionSpec,
        entry: &Entry<'_>,
    ) -> Result<ApplyOutcome, PartitionError> {
        let index = entry.at.index.0;
        if let Some(applied) = self.header.applied
            && applied.index.0.checked_add(1) != Some(index)
        {
            return Err(PartitionError::Order { found: index, applied: applied.index.0 });
        }
        self.header.applied = Some(entry.at);
        Ok(match entry.payload {
            Payload::Blank => ApplyOutcome::Blank,
            Payload::Membership(bytes) => {
                self.membership = Some(bytes.to_vec());
                ApplyOutcome::Blank
            }
            Payload::Command(bytes) => {
                let command = Command::decode(bytes)
                    .map_err(|source| PartitionError::Command { index, source })?;
                self.command(spec, command)
            }
        })
    }

    fn command(&mut self, spec: &PartitionSpec, command: Command) -> ApplyOutcome {
        match command {
            Command::Begin { incarnation, floor, region } => self.begin(incarnation, floor, region),
            Command::Batch(batch) if self.follows(&batch) => {
                self.accept(spec, batch);
                ApplyOutcome::Accepted
            }
            Command::Batch(_) => ApplyOutcome::Fenced,
        }
    }

    fn begin(&mut self, incarnation: Incarnation, floor: Hlc, region: RegionId) -> ApplyOutcome {
        if incarnation <= self.header.incarnation {
            return ApplyOutcome::Fenced;
        }
        self.header.incarnation = incarnation;
        self.header.sequence = meridian_base::Sequence(0);
        self.header.region = region;
        self.header.last = self.header.last.max(floor);
        ApplyOutcome::Accepted
    }

    /// The fence: only the successor of the last accepted decision. Before the first `Begin` there is
    /// none.
    fn follows(&self, batch: &Batch) -> bool {
        self.header.incarnation != Incarnation(0)
            && batch.incarnation == self.header.incarnation
            && self.header.sequence.0.checked_add(1) == Some(batch.sequence.0)
    }

    fn accept(&mut self, spec: &PartitionSpec, batch: Batch) {
        self.header.sequence = batch.sequence;
        self.header.committed_ms = self.header.committed_ms.max(batch.commit_ms);
        for mutation in batch.mutations {
            match mutation {
                Mutation::Item(item) => self.item(spec, item, batch.commit_ms),
                Mutation::Rebase { key, state } => self.rebase(spec, &key, &state, batch.commit_ms),
                Mutation::Conflict(record) => self.conflict(spec, &record),
                Mutation::Stranded(record) => self.stranded(spec, &record),
                Mutation::Missed(record) => self.missed(spec, &record),
                Mutation::Park(parked) => {
                    let (version, key) = (parked.change.version, &parked.change.key);
                    let at = layout::parked_key(spec.partition, version, key);
                    self.batch.put(at, parked.encode());
                }
                Mutation::Unpark { version, key } => {
                    self.batch.delete(layout::parked_key(spec.partition, version, &key));
                }
                Mutation::Intent { key, intent } => {
                    let at = layout::intent_key(spec.partition, &key);
                    match intent {
                        Some(intent) => {
                            self.header.last =
                                self.header.last.max(intent.version.unwrap_or_default());
                            self.batch.put(at, intent.encode());
                        }
                        None => self.batch.delete(at),
                    }
                }
                Mutation::Decision { id, decision } => {
                    if let Some(token) = &decision.token {
                        let at = layout::token_key(spec.partition, &token.token);
                        self.batch.put(at, id.0.to_be_bytes().to_vec());
                    }
                    let at = layout::decision_key(spec.partition, id);
                    self.batch.put(at, decision.encode());
                }
                Mutation::Forget { id, token } => {
                    self.batch.delete(layout::decision_key(spec.partition, id));
                    if let Some(token) = token {
                        self.batch.delete(layout::token_key(spec.partition, &token));
                    }
                }
                Mutation::TokenRecord { position, record } => {
                    for at in token_keys(spec, position, &record.token.token, &record.key) {
                        self.batch.put(at, record.encode());
                    }
                }
                Mutation::DropTokenRecord { position, token, key } => {
                    for at in token_keys(spec, position, &token, &key) {
                        self.batch.delete(at);
                    }
                }
                Mutation::Expiry { key, from, to } => {
                    if let Some(due) = from {
                        self.batch.delete(layout::expiry_key(spec.partition, due, &key));
                    }
                    if let Some(due) = to {
                        self.batch.put(layout::expiry_key(spec.partition, due, &key), Vec::new());
                    }
                }
                Mutation::Seal(seal) => self.seal(spec, *seal),
                Mutation::Note(note) => self.note(spec, note),
            }
        }
    }

    /// Creates the children at this log id, if the items are here, and gives up the items.
    fn seal(&mut self, spec: &PartitionSpec, seal: SealMutation) {
        let SealMutation { key, children, last, left } = seal;
        self.header.last = self.header.last.max(last);
        let counts = [left, Counts::of(&self.header).minus(left)];
        let ranges = spec.range.split_at(&key).filter(|_| self.owns_items);
        for ((child, counts), range) in
            children.into_iter().zip(counts).zip(ranges.iter().flatten())
        {
            let (header, marks) =
                inherit((spec.partition, &self.header, &self.marks), (child, range), counts);
            if let Some(membership) =
                self.membership.as_deref().or(self.stored_membership.as_deref())
            {
                self.batch.put(layout::membership_key(child), membership);
            }
            self.batch.put(layout::marks_key(child), marks.encode());
            self.batch.put(layout::header_key(child), header.encode());
        }
        Counts::default().store(&mut self.header);
        let commit_ms = self.header.committed_ms;
        Arc::make_mut(&mut self.marks).seal_with(Seal { key, children, last, commit_ms });
        self.batch.put(layout::disowned_key(spec.partition), [1]);
        self.owns_items = false;
    }

    /// Writes or deletes a key of the table, if this replica owns it.
    fn set_table_key(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match value {
            _ if !self.owns_items => {}
            Some(value) => self.batch.put(key, value),
            None => self.batch.delete(key),
        }
    }

    fn conflict(&mut self, spec: &PartitionSpec, record: &ConflictRecord) {
        let number = self.header.conflicts;
        self.header.conflicts = number.saturating_add(1);
        self.batch.put(layout::conflict_key(spec.partition, number), record.encode());
        if let Some(old) = number.checked_sub(CONFLICTS_KEPT) {
            self.batch.delete(layout::conflict_key(spec.partition, old));
        }
    }

    fn stranded(&mut self, spec: &PartitionSpec, record: &StrandedRecord) {
        let number = self.header.stranded;
        self.header.stranded = number.saturating_add(1);
        self.batch.put(layout::stranded_key(spec.partition, number), record.encode());
        if let Some(old) = number.checked_sub(STRANDED_KEPT) {
            self.batch.delete(layout::stranded_key(spec.partition, old));
        }
    }

    fn missed(&mut self, spec: &PartitionSpec, record: &MissedWrite) {
        let number = self.header.missed;
        self.header.missed = number.saturating_add(1);
        self.batch.put(layout::missed_key(spec.partition, number), record.encode());
        if let Some(old) = number.checked_sub(MISSED_KEPT) {
            self.batch.delete(layout::missed_key(spec.partition, old));
        }
    }

    fn item(&mut self, spec: &PartitionSpec, item: ItemMutation, commit_ms: u64) {
        let position = self.header.position.next();
        self.header.position = position;
        self.header.last = self.header.last.max(item.version.hlc);
        self.count(&item);
        self.changed_keys = self.changed_keys.take().and_then(|keys| keys.with(&item.key));
        let origin = item.origin.unwrap_or(Origin {
            region: self.header.region,
            partition: spec.partition,
            incarnation: self.header.incarnation,
            position,
        });
        let remembers = self.marks.remembers_deletes() || item.cause == Cause::Replicated;
        let (at, tombstone_key) =
            (layout::item_key(spec.table, &item.key), layout::tombstone_key(spec.table, &item.key));
        match &item.image {
            Some(image) => {
                self.set_table_key(
                    at,
                    Some(encode_item_record(item.version, &item.base, item.bytes, image)),
                );
                if remembers && item.may_have_tombstone {
                    self.set_table_key(tombstone_key, None);
                }
            }
            None => {
                self.last_delete = position;
                self.set_table_key(at, None);
                if remembers {
                    let (version, base) = (item.version, item.base.clone());
                    let tombstone = Tombstone { version, base, deleted_ms: commit_ms };
                    self.set_table_key(tombstone_key, Some(tombstone.encode()));
                }
            }
        }
        self.index(spec, &item);
        self.log_change(spec, item, origin, commit_ms);
    }

    /// Moves the item's entries in the local indexes. A table that has some keeps old images, so
    /// that nothing is read here.
    fn index(&mut self, spec: &PartitionSpec, item: &ItemMutation) {
        if spec.local.is_empty() {
            return;
        }
        // An unreadable image was not written by Meridian and has no entries.
        let read = |image: Option<&Image>| image.and_then(|image| item_of(image).ok());
        let (before, after) = (read(item.old.as_ref()), read(item.image.as_ref()));
        for (number, index) in layout::local_numbers(spec) {
            let entry =
                |state: Option<&Item>| state.and_then(|state| index.entry(&item.key, state));
            let (old, new) = (entry(before.as_ref()), entry(after.as_ref()));
            if let Some(held) = self.header.local.get_mut(usize::from(number)) {
                let bytes = |state: Option<&Item>| {
                    state.map_or(0, |state| projected_bytes(&spec.schema, index, state))
                };
                if old.is_some() {
                    held.entries = held.entries.saturating_sub(1);
                    held.bytes = held.bytes.saturating_sub(bytes(before.as_ref()));
                }
                if new.is_some() {
                    held.entries = held.entries.saturating_add(1);
                    held.bytes = held.bytes.saturating_add(bytes(after.as_ref()));
                }
            }
            if old == new {
                continue;
            }
            if let Some(entry) = old {
                self.set_table_key(layout::local_key(spec.table, number, &entry), None);
            }
            if let Some(entry) = new {
                self.set_table_key(layout::local_key(spec.table, number, &entry), Some(Vec::new()));
            }
        }
    }

    fn log_change(
        &mut self,
        spec: &PartitionSpec,
        item: ItemMutation,
        origin: Origin,
        commit_ms: u64,
    ) {
        let position = self.header.position;
        if !self.marks.keeps_changes() {
            // Nothing stands at this position, so once all older records are gone, so is it.
            if self.header.trimmed.next() == position {
                self.header.trimmed = position;
            }
            return;
        }
        let record = ChangeRecord {
            position,
            key: item.key,
            old: item.old,
            new: item.image,
            version: item.version,
            base: item.base,
            origin,
            cause: item.cause,
            commit_ms,
            transacted_ms: item.transacted_ms,
            overtakes: item.overtakes,
        };
        self.batch.put(layout::change_key(spec.partition, position), record.encode());
    }

    fn rebase(
        &mut self,
        spec: &PartitionSpec,
        key: &[u8],
        state: &crate::record::ItemState,
        commit_ms: u64,
    ) {
        match &state.image {
            Some(image) => self.set_table_key(
                layout::item_key(spec.table, key),
                Some(encode_item_record(state.version, &state.base, state.bytes, image)),
            ),
            None => {
                let (version, base) = (state.version, state.base.clone());
                let tombstone = Tombstone { version, base, deleted_ms: commit_ms };
                self.set_table_key(
                    layout::tombstone_key(spec.table, key),
                    Some(tombstone.encode()),
                );
            }
        }
    }

    /// Keeps the number and the size of the items.
    fn count(&mut self, item: &ItemMutation) {
        let header = &mut self.header;
        if let Some(bytes) = item.old_bytes {
            header.items = header.items.saturating_sub(1);
            header.item_bytes = header.item_bytes.saturating_sub(bytes);
        }
        if item.image.is_some() {
            header.items = header.items.saturating_add(1);
            header.item_bytes = header.item_bytes.saturating_add(item.bytes);
        }
    }

    fn note(&mut self, spec: &PartitionSpec, note: Note) {
        match note {
            Note::TrimChanges { upto } => self.trim(spec, upto),
            Note::DropTombstones { keys } => {
                for key in keys {
                    self.set_table_key(layout::tombstone_key(spec.table, &key), None);
                }
            }
            Note::Cursor { .. }
            | Note::DropCursor { .. }
            | Note::Received(_)
            | Note::ResendLimit(_)
            | Note::Generations(_)
            | Note::Checkpoint(_)
            | Note::JobFence(_)
            | Note::KeepTombstones(_)
            | Note::RemoveSources { .. }
            | Note::Acknowledged { .. }
            | Note::ForgetRegion { .. }
            | Note::Freeze { .. }
            | Note::Indexed { .. }
            | Note::Thaw { .. } => {
                let (position, closed) = (self.header.position, self.header.last);
                Arc::make_mut(&mut self.marks).note(note, position, closed);
            }
        }
    }

    fn trim(&mut self, spec: &PartitionSpec, upto: Position) {
        let from = self.header.trimmed.0;
        let upto = upto.0.min(self.header.position.0).min(from.saturating_add(TRIM_MAX));
        for position in from.saturating_add(1)..=upto {
            self.batch.delete(layout::change_key(spec.partition, Position(position)));
        }
        self.header.trimmed = Position(upto.max(from));
    }
}
