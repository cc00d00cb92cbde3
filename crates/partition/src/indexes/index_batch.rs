//! The batches that a table's partition sends to the partitions of a global index, and their evaluation there.
//!
//! The leader of a table's partition follows its own change log and sends each change's effect on
//! the index entries. Each index partition stores the position up to which it has applied changes
//! from each source, so a change that any leader resends is applied only once.
//!
//! An index that is added to a table is first backfilled. The entries of existing items are sent
//! without a position, followed by the change log from before the backfill started.
//!
//! # Invariants
//!
//! - The changes of one source are applied in order, each once.
//! - A backfilled entry is never applied after a change from its source, or from a descendant of that source. Every
//!   later change of its item is sent to the same partition, so a former leader's late copy never revives an entry.
//! - A delayed batch is ignored if `Note::RemoveSources` has dropped the position of its source.
//!
//! Tested by `index_batch/tests.rs`, against the items, with resends and changes of the leader.

#[cfg(test)]
mod tests;

use crate::PartitionError;
use crate::command::ItemMutation;
use crate::evaluator::{Evaluated, Evaluator};
use crate::indexes::index::decode_stored_item;
use crate::record::{ChangeRecord, Image, ItemState, decode_image};
use meridian_base::change::{put_optional_bytes, read_optional_bytes};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint, put_version};
use meridian_base::{Cause, PartitionId, Position, Version, VersionVector};
use meridian_model::{GlobalIndex, Item, KeySchema, SecondaryIndex, encode_item, item_bytes};

const FORMAT: u8 = 1;

/// A put or delete of one index entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexEntry {
    /// The position of the change that caused it; 0 for a backfilled entry.
    pub position: Position,
    pub key: Vec<u8>,
    /// The encoded projected attributes; `None` deletes the entry.
    pub image: Option<Image>,
    /// Their size as DynamoDB counts it, bytes; 0 for a delete.
    pub bytes: u64,
    /// The version of the item.
    pub version: Version,
}

impl IndexEntry {
    /// The hash of the projected attributes, as in [`crate::read::Digest`].
    pub fn hash(&self) -> Option<u64> {
        self.image.as_ref().map(|image| xxhash_rust::xxh64::xxh64(image, 0))
    }
}

/// Index entries from one partition of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexBatch {
    /// The partition of the table.
    pub source: PartitionId,
    /// All changes up to this position that concern the receiver are in this batch or in an earlier one that was
    /// acknowledged.
    pub upto: Position,
    /// Whether the entries come from the backfill rather than from the change log.
    pub is_backfill: bool,
    /// The entries, in order of position.
    pub entries: Vec<IndexEntry>,
}

/// The progress of an index's backfill, according to one catalog, which may be stale. The table does not split until
/// `unfilled` is empty.
#[derive(Debug, Clone, Copy)]
pub struct BackfillProgress<'a> {
    /// The partitions of the table.
    pub partitions: &'a [PartitionId],
    /// Those that have not reported the end of their backfill.
    pub unfilled: &'a [PartitionId],
}

impl IndexBatch {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, self.source.0);
        put_varint(&mut out, self.upto.0);
        out.push(u8::from(self.is_backfill));
        put_varint(&mut out, self.entries.len() as u64);
        for entry in &self.entries {
            put_varint(&mut out, entry.position.0);
            put_bytes(&mut out, &entry.key);
            put_optional_bytes(&mut out, entry.image.as_deref());
            put_varint(&mut out, entry.bytes);
            put_version(&mut out, entry.version);
        }
        out
    }

    /// Decodes the result of [`IndexBatch::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != FORMAT {
            return Err(DecodeError::Unknown("feed format"));
        }
        let source = PartitionId(reader.varint()?);
        let upto = Position(reader.varint()?);
        let is_backfill = crate::record::read_flag(&mut reader)?;
        let mut entries = Vec::new();
        // The list is not preallocated, because the count may be corrupt.
        for _ in 0..reader.length_prefix()? {
            entries.push(IndexEntry {
                position: Position(reader.varint()?),
                key: reader.bytes()?.to_vec(),
                image: read_optional_bytes(&mut reader)?,
                bytes: reader.varint()?,
                version: reader.version()?,
            });
        }
        reader.end()?;
        Ok(IndexBatch { source, upto, is_backfill, entries })
    }
}

/// Returns the effect of a change on an index: no entry, one entry, or a delete and a put if the index key changes.
pub fn entries_of_change(
    schema: &KeySchema,
    index: &GlobalIndex,
    record: &ChangeRecord,
) -> Result<Vec<IndexEntry>, PartitionError> {
    let read = |image: &Option<Image>| -> Result<Option<Item>, PartitionError> {
        image
            .as_deref()
            .map(decode_image)
            .transpose()
            .map_err(PartitionError::corrupt("change record"))
    };
    let old = read(&record.old)?;
    let new = read(&record.new)?;

    let entry = |item: &Option<Item>| {
        let item = item.as_ref()?;
        entry_of(schema, index, &record.key, item, record.position, record.version)
    };
    let old = entry(&old);
    let new = entry(&new);
    let keeps_key = |old: &IndexEntry| new.as_ref().is_some_and(|new| new.key == old.key);
    let deletes = old.iter().filter(|old| !keeps_key(old));
    let deletes = deletes.map(|old| IndexEntry { image: None, bytes: 0, ..old.clone() });
    let mut entries: Vec<IndexEntry> = deletes.collect();
    let is_unchanged = |new: &IndexEntry| {
        old.as_ref().is_some_and(|old| (&old.key, &old.image) == (&new.key, &new.image))
    };
    entries.extend(new.clone().filter(|new| !is_unchanged(new)));
    Ok(entries)
}

/// Returns the entry for an item, given its encoded key and stored record, or `None` if the item is not in the index.
pub fn entry_of_stored(
    schema: &KeySchema,
    index: &GlobalIndex,
    key: &[u8],
    value: &[u8],
) -> Result<Option<IndexEntry>, PartitionError> {
    let version = crate::record::decode_item_record(value);
    let version = version.map_err(PartitionError::corrupt("item"))?.version;
    Ok(entry_of(schema, index, key, &decode_stored_item(value)?, Position(0), version))
}

fn entry_of(
    schema: &KeySchema,
    index: &GlobalIndex,
    key: &[u8],
    item: &Item,
    position: Position,
    version: Version,
) -> Option<IndexEntry> {
    let key = index.entry(key, item)?;
    let projected = &*index.projected_item(schema, item);
    let mut image = Vec::new();
    encode_item(projected, &mut image);
    Some(IndexEntry {
        position,
        key,
        image: Some(image.into()),
        bytes: item_bytes(projected) as u64,
        version,
    })
}

impl Evaluator {
    /// Evaluates a batch on a partition of the index. Entries that were already applied are skipped.
    pub fn evaluate_index_batch(
        &mut self,
        batch: IndexBatch,
        backfill: BackfillProgress<'_>,
    ) -> Result<Evaluated<()>, PartitionError> {
        let keys = batch.entries.iter().map(|entry| &entry.key).chain([&self.spec().range.start]);
        if let Some(refusal) = keys.into_iter().find_map(|key| self.refusal_for_key(key)) {
            return Ok(refusal);
        }
        let applied = self.source_position(batch.source);
        let is_removed = applied.is_none() && self.marks().is_removed_source(batch.source);
        let is_late_copy =
            batch.is_backfill && (applied.is_some() || !backfill.unfilled.contains(&batch.source));
        if is_removed || is_late_copy {
            return Ok(Evaluated::ReadOnly { outcome: (), after: self.last_unapplied_batch() });
        }
        // The table has split, which the catalog does not show yet. A child of the source may have sent changes.
        if batch.is_backfill && !self.has_only_sources_among(backfill.partitions) {
            return Ok(Evaluated::Busy);
        }
        self.is_index = true;
        let mut sequence = None;
        for entry in batch.entries {
            if !batch.is_backfill && applied.is_some_and(|applied| entry.position <= applied) {
                continue;
            }
            let (state, _) = self.latest_state(&entry.key)?;
            let may_have_tombstone = state.as_ref().is_some_and(ItemState::is_tombstone);
            let live = state.filter(|state| !state.is_tombstone());
            if live.is_none() && entry.image.is_none() {
                continue;
            }
            sequence = Some(self.push_item(ItemMutation {
                key: entry.key,
                image: entry.image,
                bytes: entry.bytes,
                old: None,
                may_have_tombstone,
                old_bytes: live.map(|state| state.bytes),
                version: entry.version,
                base: VersionVector::default(),
                origin: None,
                cause: Cause::Write,
                transacted_ms: None,
                older_reserved_version: None,
            }));
        }
        if !batch.is_backfill && applied.is_none_or(|applied| applied < batch.upto) {
            sequence = Some(self.advance_source(batch.source, batch.upto));
        }
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome: (), sequence },
            None => Evaluated::ReadOnly { outcome: (), after: self.last_unapplied_batch() },
        })
    }
}
