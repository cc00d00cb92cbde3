//! Applies resolved mutations to one partition.
//!
//! The leader has already evaluated the requests, so this module evaluates nothing and reads no item. Only the fence
//! can reject a command.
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
    ChangeRecord, ConflictRecord, Image, MissedWrite, StrandedRecord, Tombstone, decode_image,
    encode_item_record, encode_source_position,
};
use crate::split::counts::Counts;
use crate::split::{SealMutation, inherit};
use meridian_base::{Cause, Hlc, Incarnation, Origin, Position, RegionId};
use meridian_model::{Item, SecondaryIndex};
use meridian_storage as storage;
use std::sync::Arc;

/// [`PartitionReplica::apply`] writes its engine batch once it has this many operations, and starts another.
const BATCH_OPS: usize = 4096;
/// The same limit for the bytes of items.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of change records that one trim removes.
pub(crate) const TRIM_MAX: u64 = 4096;
/// The number of conflict records that a partition retains. The oldest are removed first.
pub const CONFLICTS_KEPT: u64 = 100_000;
/// The number of missed writes that a partition retains. The oldest are removed first.
pub const MISSED_KEPT: u64 = 100_000;
/// The number of stranded records that a partition retains. The oldest are removed first.
pub const STRANDED_KEPT: u64 = 1_000_000;

impl PartitionReplica {
    /// Applies committed entries in order, and returns the outcome of each.
    ///
    /// # Errors
    ///
    /// Fails if the engine fails or a command cannot be decoded. [`PartitionReplica::applied`] then returns the last
    /// entry that was applied.
    pub fn apply(&mut self, entries: &[Entry<'_>]) -> Result<Vec<ApplyOutcome>, PartitionError> {
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut staged = StagedChanges::new(self);
        for entry in entries {
            outcomes.push(staged.apply_entry(&self.spec, entry)?);
            if staged.batch.len() >= BATCH_OPS || staged.image_bytes >= BATCH_BYTES {
                staged.write(self)?;
                staged = StagedChanges::new(self);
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

/// Asserts the properties of a header that no sequence of commands can violate.
fn debug_assert_advances(old: &Header, new: &Header) {
    let log_index = |header: &Header| header.applied.map(|applied| applied.index);
    debug_assert!(log_index(new) > log_index(old), "the applied log index did not advance");
    debug_assert!(
        (new.incarnation, new.sequence) >= (old.incarnation, old.sequence),
        "the fence moved backwards"
    );
    debug_assert!(new.last >= old.last, "the highest version decreased");
    debug_assert!(new.committed_ms >= old.committed_ms, "the commit time decreased");
    debug_assert!(new.position >= old.position, "the change log position decreased");
    debug_assert!(
        (old.trimmed..=new.position).contains(&new.trimmed),
        "the trim position decreased or passed the end of the change log"
    );
}

/// The effects of entries before they are written.
struct StagedChanges {
    batch: storage::Batch,
    image_bytes: usize,
    header: Header,
    marks: Arc<Marks>,
    membership: Option<Vec<u8>>,
    last_delete: Position,
    owns_items: bool,
    changed_keys: Option<ChangedKeys>,
    /// The membership as applied before these entries.
    stored_membership: Option<Arc<[u8]>>,
}

impl StagedChanges {
    fn new(replica: &mut PartitionReplica) -> Self {
        StagedChanges {
            batch: storage::Batch::new(),
            image_bytes: 0,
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
        debug_assert_advances(&replica.header, &self.header);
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

    fn apply_entry(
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
                self.apply_command(spec, command)
            }
        })
    }

    fn apply_command(&mut self, spec: &PartitionSpec, command: Command) -> ApplyOutcome {
        match command {
            Command::Begin { incarnation, floor, region } => {
                self.apply_begin(incarnation, floor, region)
            }
            Command::Batch(batch) if self.is_next_batch(&batch) => {
                self.apply_batch(spec, batch);
                ApplyOutcome::Accepted
            }
            Command::Batch(_) => ApplyOutcome::Fenced,
        }
    }

    fn apply_begin(
        &mut self,
        incarnation: Incarnation,
        floor: Hlc,
        region: RegionId,
    ) -> ApplyOutcome {
        if incarnation <= self.header.incarnation {
            return ApplyOutcome::Fenced;
        }
        self.header.incarnation = incarnation;
        self.header.sequence = meridian_base::Sequence(0);
        self.header.region = region;
        self.header.last = self.header.last.max(floor);
        ApplyOutcome::Accepted
    }

    /// The fence: accepts only the batch that directly follows the last accepted one, and no batch before the first
    /// `Begin`.
    fn is_next_batch(&self, batch: &Batch) -> bool {
        self.header.incarnation != Incarnation(0)
            && batch.incarnation == self.header.incarnation
            && self.header.sequence.0.checked_add(1) == Some(batch.sequence.0)
    }

    fn apply_batch(&mut self, spec: &PartitionSpec, batch: Batch) {
        self.header.sequence = batch.sequence;
        self.header.committed_ms = self.header.committed_ms.max(batch.commit_ms);
        for mutation in batch.mutations {
            self.image_bytes += mutation.image_bytes();
            match mutation {
                Mutation::Item(item) => self.apply_item(spec, item, batch.commit_ms),
                Mutation::Rebase { key, state } => self.rebase(spec, &key, &state, batch.commit_ms),
                Mutation::Conflict(record) => self.append_conflict(spec, &record),
                Mutation::Stranded(record) => self.append_stranded_write(spec, &record),
                Mutation::Missed(record) => self.append_missed_write(spec, &record),
                Mutation::Park(parked) => {
                    let version = parked.change.version;
                    let key = &parked.change.key;
                    let engine_key = layout::parked_key(spec.partition, version, key);
                    self.batch.put(engine_key, parked.encode());
                }
                Mutation::Unpark { version, key } => {
                    self.batch.delete(layout::parked_key(spec.partition, version, &key));
                }
                Mutation::Intent { key, intent } => {
                    let engine_key = layout::intent_key(spec.partition, &key);
                    match intent {
                        Some(intent) => {
                            self.header.last =
                                self.header.last.max(intent.version.unwrap_or_default());
                            self.batch.put(engine_key, intent.encode());
                        }
                        None => self.batch.delete(engine_key),
                    }
                }
                Mutation::Decision { id, decision } => {
                    if let Some(token) = &decision.token {
                        let engine_key = layout::token_key(spec.partition, &token.token);
                        self.batch.put(engine_key, id.0.to_be_bytes().to_vec());
                    }
                    let engine_key = layout::decision_key(spec.partition, id);
                    self.batch.put(engine_key, decision.encode());
                }
                Mutation::Forget { id, token } => {
                    self.batch.delete(layout::decision_key(spec.partition, id));
                    if let Some(token) = token {
                        self.batch.delete(layout::token_key(spec.partition, &token));
                    }
                }
                Mutation::TokenRecord { position, record } => {
                    for engine_key in token_keys(spec, position, &record.token.token, &record.key) {
                        self.batch.put(engine_key, record.encode());
                    }
                }
                Mutation::DropTokenRecord { position, token, key } => {
                    for engine_key in token_keys(spec, position, &token, &key) {
                        self.batch.delete(engine_key);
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
                Mutation::SourcePosition { source, position } => {
                    let engine_key = layout::source_position_key(spec.partition, source);
                    self.batch.put(engine_key, encode_source_position(position));
                    if self.marks.source_positions.contains_key(&source) {
                        Arc::make_mut(&mut self.marks).source_positions.remove(&source);
                    }
                }
                Mutation::Seal(seal) => self.apply_seal(spec, *seal),
                Mutation::Note(note) => self.apply_note(spec, note),
            }
        }
    }

    /// Creates the children at this log id if the replica owns its items, and gives up that ownership.
    fn apply_seal(&mut self, spec: &PartitionSpec, seal: SealMutation) {
        let SealMutation { key, children, last, left } = seal;
        self.header.last = self.header.last.max(last);
        let counts = [left, Counts::of(&self.header).minus(left)];
        let ranges = spec.range.split_at(&key).filter(|_| self.owns_items);
        for ((child, counts), range) in
            children.into_iter().zip(counts).zip(ranges.iter().flatten())
        {
            let (header, marks) =
                inherit(spec.partition, &self.header, &self.marks, child, range, counts);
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

    fn append_conflict(&mut self, spec: &PartitionSpec, record: &ConflictRecord) {
        let number = self.header.conflicts;
        self.header.conflicts = number.saturating_add(1);
        self.batch.put(layout::conflict_key(spec.partition, number), record.encode());
        if let Some(old) = number.checked_sub(CONFLICTS_KEPT) {
            self.batch.delete(layout::conflict_key(spec.partition, old));
        }
    }

    fn append_stranded_write(&mut self, spec: &PartitionSpec, record: &StrandedRecord) {
        let number = self.header.stranded;
        self.header.stranded = number.saturating_add(1);
        self.batch.put(layout::stranded_key(spec.partition, number), record.encode());
        if let Some(old) = number.checked_sub(STRANDED_KEPT) {
            self.batch.delete(layout::stranded_key(spec.partition, old));
        }
    }

    fn append_missed_write(&mut self, spec: &PartitionSpec, record: &MissedWrite) {
        let number = self.header.missed;
        self.header.missed = number.saturating_add(1);
        self.batch.put(layout::missed_key(spec.partition, number), record.encode());
        if let Some(old) = number.checked_sub(MISSED_KEPT) {
            self.batch.delete(layout::missed_key(spec.partition, old));
        }
    }

    fn apply_item(&mut self, spec: &PartitionSpec, item: ItemMutation, commit_ms: u64) {
        let position = self.header.position.next();
        self.header.position = position;
        self.header.last = self.header.last.max(item.version.hlc);
        self.update_item_totals(&item);
        self.changed_keys = self.changed_keys.take().and_then(|keys| keys.with_key(&item.key));
        let origin = item.origin.unwrap_or(Origin {
            region: self.header.region,
            partition: spec.partition,
            incarnation: self.header.incarnation,
            position,
        });
        let keeps_tombstones =
            self.marks.needs_tombstones_for_deletes() || item.cause == Cause::Replicated;
        let engine_key = layout::item_key(spec.table, &item.key);
        let tombstone_key = layout::tombstone_key(spec.table, &item.key);
        match &item.image {
            Some(image) => {
                self.set_table_key(
                    engine_key,
                    Some(encode_item_record(item.version, &item.base, item.bytes, image)),
                );
                if keeps_tombstones && item.may_have_tombstone {
                    self.set_table_key(tombstone_key, None);
                }
            }
            None => {
                self.last_delete = position;
                self.set_table_key(engine_key, None);
                if keeps_tombstones {
                    let version = item.version;
                    let base = item.base.clone();
                    let tombstone = Tombstone { version, base, deleted_ms: commit_ms };
                    self.set_table_key(tombstone_key, Some(tombstone.encode()));
                }
            }
        }
        self.update_local_indexes(spec, &item);
        self.log_change(spec, item, origin, commit_ms);
    }

    /// Updates the item's entries in the local indexes. In a table with local indexes, mutations carry the old image,
    /// so this needs no read.
    fn update_local_indexes(&mut self, spec: &PartitionSpec, item: &ItemMutation) {
        if spec.local.is_empty() {
            return;
        }
        // An unreadable image was not written by Meridian and has no entries.
        let read = |image: Option<&Image>| image.and_then(|image| decode_image(image).ok());
        let before = read(item.old.as_ref());
        let after = read(item.image.as_ref());
        for (number, index) in layout::local_numbers(spec) {
            let entry =
                |state: Option<&Item>| state.and_then(|state| index.entry(&item.key, state));
            let old = entry(before.as_ref());
            let new = entry(after.as_ref());
            if let Some(index_size) = self.header.local.get_mut(usize::from(number)) {
                let bytes = |state: Option<&Item>| {
                    state.map_or(0, |state| projected_bytes(&spec.schema, index, state))
                };
                if old.is_some() {
                    index_size.entries = index_size.entries.saturating_sub(1);
                    index_size.bytes = index_size.bytes.saturating_sub(bytes(before.as_ref()));
                }
                if new.is_some() {
                    index_size.entries = index_size.entries.saturating_add(1);
                    index_size.bytes = index_size.bytes.saturating_add(bytes(after.as_ref()));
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
            // This position gets no record, so it counts as trimmed if all earlier records are.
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
            older_reserved_version: item.older_reserved_version,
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
                let version = state.version;
                let base = state.base.clone();
                let tombstone = Tombstone { version, base, deleted_ms: commit_ms };
                self.set_table_key(
                    layout::tombstone_key(spec.table, key),
                    Some(tombstone.encode()),
                );
            }
        }
    }

    /// Updates the number and size of the items in the header.
    fn update_item_totals(&mut self, item: &ItemMutation) {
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

    fn apply_note(&mut self, spec: &PartitionSpec, note: Note) {
        match note {
            Note::TrimChanges { upto } => self.trim(spec, upto),
            Note::DropTombstones { keys } => {
                for key in keys {
                    self.set_table_key(layout::tombstone_key(spec.table, &key), None);
                }
            }
            Note::Cursor { .. }
            | Note::DropCursor { .. }
            | Note::Announcement(_)
            | Note::ResendLimit(_)
            | Note::Generations(_)
            | Note::Checkpoint(_)
            | Note::Placement(_)
            | Note::JobFence(_)
            | Note::KeepTombstones(_)
            | Note::TimeToLive(_)
            | Note::RemoveSources { .. }
            | Note::Acknowledged { .. }
            | Note::ForgetRegion { .. }
            | Note::Freeze { .. }
            | Note::Indexed { .. }
            | Note::Thaw { .. } => {
                let position = self.header.position;
                let closed = self.header.last;
                Arc::make_mut(&mut self.marks).apply_note(note, position, closed);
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
