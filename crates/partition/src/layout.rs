//! The layout of engine keys.
//!
//! Items, tombstones and entries of local indexes are keyed by table and encoded key, never by
//! partition, so that a split moves nothing. Everything else is keyed by partition. A key is
//! `tag | id (8 bytes, big-endian) | rest`.
//!
//! # Invariants
//!
//! - Key spaces of different tags, tables and partitions never overlap.
//! - [`ranges`] covers every key of a partition and none of any other.
//!
//! Tested by `replica/tests.rs`, where a replica is removed next to an adjacent one.

use crate::transact::TransactId;
use meridian_base::codec::put_bytes;
use meridian_base::{PartitionId, Position, RegionId, TableId, Version};
use meridian_model::{KeyRange, KeySchema, LocalIndex};
use meridian_storage::Range;
use std::ops::Bound;

const ITEM: u8 = 0x01;
const TOMBSTONE: u8 = 0x02;
const LOCAL_INDEX: u8 = 0x03;
const SOURCE_POSITION: u8 = 0x08;
const MISSED: u8 = 0x09;
const TOKEN_RECORD: u8 = 0x0a;
const TOKEN_LOG: u8 = 0x0b;
const TOKEN: u8 = 0x0c;
const DECISION: u8 = 0x0d;
const INTENT: u8 = 0x0e;
const EXPIRY: u8 = 0x0f;
const CHANGE: u8 = 0x10;
const CONFLICT: u8 = 0x11;
const STRANDED: u8 = 0x12;
const PARKED: u8 = 0x13;
const MEMBERSHIP: u8 = 0x14;
const MARKS: u8 = 0x15;
const HEADER: u8 = 0x16;
const INSTALLING: u8 = 0x17;
const DISOWNED: u8 = 0x18;
const LOAD_MARKER: u8 = 0x19;

/// The identity, key range and schema of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionSpec {
    pub table: TableId,
    pub partition: PartitionId,
    pub region: RegionId,
    /// The range of its encoded keys.
    pub range: KeyRange,
    /// The table's key attributes.
    pub schema: KeySchema,
    /// The table's local indexes, numbered from 0.
    pub local: Vec<LocalIndex>,
}

fn key(tag: u8, id: u64, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(9 + rest.len());
    key.push(tag);
    key.extend_from_slice(&id.to_be_bytes());
    key.extend_from_slice(rest);
    key
}

pub fn item_key(table: TableId, encoded: &[u8]) -> Vec<u8> {
    key(ITEM, table.0, encoded)
}

pub fn tombstone_key(table: TableId, encoded: &[u8]) -> Vec<u8> {
    key(TOMBSTONE, table.0, encoded)
}

/// The engine key of a local index entry: the table, the number of the index and the key of the entry.
pub fn local_key(table: TableId, number: u8, entry: &[u8]) -> Vec<u8> {
    let mut rest = Vec::with_capacity(1 + entry.len());
    rest.push(number);
    rest.extend_from_slice(entry);
    key(LOCAL_INDEX, table.0, &rest)
}

/// The key of an entry within its engine key.
pub fn entry_of(engine_key: &[u8]) -> &[u8] {
    engine_key.get(10..).unwrap_or_default()
}

/// The entries of a local index for a range of encoded keys. An entry starts with the same hash as its item's key.
pub fn local_entries(table: TableId, number: u8, keys: &KeyRange) -> Range {
    let key_at = |entry: &[u8]| local_key(table, number, entry);
    let end = match &keys.end {
        Some(end) => Bound::Excluded(key_at(end)),
        None => Range::prefix(&key_at(&[])).end,
    };
    Range { start: Bound::Included(key_at(&keys.start)), end, reverse: false }
}

/// The numbers of a partition's local indexes.
pub fn local_numbers(spec: &PartitionSpec) -> impl Iterator<Item = (u8, &LocalIndex)> {
    (0u8..).zip(&spec.local)
}

/// The encoded key within the engine key of an item or a tombstone.
pub fn encoded_key_of(engine_key: &[u8]) -> &[u8] {
    engine_key.get(9..).unwrap_or_default()
}

pub fn change_key(partition: PartitionId, position: Position) -> Vec<u8> {
    key(CHANGE, partition.0, &position.0.to_be_bytes())
}

pub fn conflict_key(partition: PartitionId, number: u64) -> Vec<u8> {
    key(CONFLICT, partition.0, &number.to_be_bytes())
}

pub fn stranded_key(partition: PartitionId, number: u64) -> Vec<u8> {
    key(STRANDED, partition.0, &number.to_be_bytes())
}

pub fn missed_key(partition: PartitionId, number: u64) -> Vec<u8> {
    key(MISSED, partition.0, &number.to_be_bytes())
}

/// The key of the position up to which an index partition has applied the changes of a partition of its table.
pub(crate) fn source_position_key(partition: PartitionId, source: PartitionId) -> Vec<u8> {
    key(SOURCE_POSITION, partition.0, &source.0.to_be_bytes())
}

pub fn source_positions(partition: PartitionId) -> Range {
    Range::prefix(&key(SOURCE_POSITION, partition.0, &[]))
}

/// The source within the engine key of a source position.
pub(crate) fn source_of(engine_key: &[u8]) -> Option<PartitionId> {
    let id = engine_key.get(9..)?.try_into().ok()?;
    Some(PartitionId(u64::from_be_bytes(id)))
}

/// Parked changes are ordered by version, and therefore by the time at which they are due.
pub fn parked_key(partition: PartitionId, version: Version, encoded: &[u8]) -> Vec<u8> {
    let mut rest = Vec::with_capacity(12 + encoded.len());
    rest.extend_from_slice(&version.hlc.0.to_be_bytes());
    rest.extend_from_slice(&version.region.to_u32().to_be_bytes());
    rest.extend_from_slice(encoded);
    key(PARKED, partition.0, &rest)
}

pub fn intent_key(partition: PartitionId, encoded: &[u8]) -> Vec<u8> {
    key(INTENT, partition.0, encoded)
}

pub fn intents(partition: PartitionId) -> Range {
    Range::prefix(&key(INTENT, partition.0, &[]))
}

/// The key of a transaction's decision.
pub fn decision_key(partition: PartitionId, id: TransactId) -> Vec<u8> {
    key(DECISION, partition.0, &id.0.to_be_bytes())
}

pub fn decisions(partition: PartitionId) -> Range {
    Range::prefix(&key(DECISION, partition.0, &[]))
}

/// The transaction within the engine key of a decision.
pub fn transaction_id_of(engine_key: &[u8]) -> Option<TransactId> {
    let id = engine_key.get(9..)?.try_into().ok()?;
    Some(TransactId(u128::from_be_bytes(id)))
}

/// The key that maps a client's token to the transaction that committed with it.
pub fn token_key(partition: PartitionId, token: &str) -> Vec<u8> {
    key(TOKEN, partition.0, token.as_bytes())
}

/// The key of the record that a token wrote an item.
pub fn token_record_key(partition: PartitionId, token: &str, encoded: &[u8]) -> Vec<u8> {
    with_token(key(TOKEN_RECORD, partition.0, &[]), token, encoded)
}

/// The key of a token record in the token log, which is ordered like the change log.
pub fn token_log_key(
    partition: PartitionId,
    position: Position,
    token: &str,
    encoded: &[u8],
) -> Vec<u8> {
    with_token(key(TOKEN_LOG, partition.0, &position.0.to_be_bytes()), token, encoded)
}

fn with_token(mut prefix: Vec<u8>, token: &str, encoded: &[u8]) -> Vec<u8> {
    put_bytes(&mut prefix, token.as_bytes());
    prefix.extend_from_slice(encoded);
    prefix
}

/// The position within a key of the token log.
pub fn token_log_position(engine_key: &[u8]) -> Option<Position> {
    Some(Position(u64::from_be_bytes(*engine_key.get(9..)?.first_chunk::<8>()?)))
}

/// The entries of the token log with positions in `(after, upto]`.
pub fn token_log(partition: PartitionId, after: Position, upto: Position) -> Range {
    let key_at = |position: Position| key(TOKEN_LOG, partition.0, &position.next().0.to_be_bytes());
    Range {
        start: Bound::Included(key_at(after)),
        end: Bound::Excluded(key_at(upto)),
        reverse: false,
    }
}

pub fn token_records(partition: PartitionId) -> Range {
    Range::prefix(&key(TOKEN_RECORD, partition.0, &[]))
}

/// The key of an entry in the expiry index, which is ordered by time.
pub fn expiry_key(partition: PartitionId, expiry_time_s: u64, encoded: &[u8]) -> Vec<u8> {
    let mut rest = Vec::with_capacity(8 + encoded.len());
    rest.extend_from_slice(&expiry_time_s.to_be_bytes());
    rest.extend_from_slice(encoded);
    key(EXPIRY, partition.0, &rest)
}

/// The entries of the expiry index up to a time in seconds since the epoch, or all of them.
pub fn expiries(partition: PartitionId, upto_s: Option<u64>) -> Range {
    let all = Range::prefix(&key(EXPIRY, partition.0, &[]));
    match upto_s.and_then(|upto| upto.checked_add(1)) {
        None => all,
        Some(next) => Range { end: Bound::Excluded(expiry_key(partition, next, &[])), ..all },
    }
}

/// The time and the encoded key within the engine key of an expiry.
pub fn expiry_of(engine_key: &[u8]) -> Option<(u64, &[u8])> {
    let (due, encoded) = engine_key.get(9..)?.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*due), encoded))
}

/// The key of the group's Raft membership.
pub fn membership_key(partition: PartitionId) -> Vec<u8> {
    key(MEMBERSHIP, partition.0, &[])
}

pub fn marks_key(partition: PartitionId) -> Vec<u8> {
    key(MARKS, partition.0, &[])
}

pub fn header_key(partition: PartitionId) -> Vec<u8> {
    key(HEADER, partition.0, &[])
}

/// The marker of an unfinished snapshot installation or removal.
pub fn installing_key(partition: PartitionId) -> Vec<u8> {
    key(INSTALLING, partition.0, &[])
}

/// The marker of a replica that does not own the table keys of its range, because its children do.
pub fn disowned_key(partition: PartitionId) -> Vec<u8> {
    key(DISOWNED, partition.0, &[])
}

/// The key of the [`crate::load_marker`].
pub(crate) fn load_marker_key(partition: PartitionId) -> Vec<u8> {
    key(LOAD_MARKER, partition.0, &[])
}

/// The headers and markers of all partitions. Every replica that is not empty has a key in this range.
pub fn all_headers_and_markers() -> Range {
    Range { end: Bound::Excluded(vec![LOAD_MARKER + 1]), ..Range::prefix(&[HEADER]) }
}

/// The keys of `keys`, under `tag` and `table`.
fn table_range(tag: u8, table: TableId, keys: &KeyRange) -> Range {
    let end = match &keys.end {
        Some(end) => Bound::Excluded(key(tag, table.0, end)),
        None => Range::prefix(&key(tag, table.0, &[])).end,
    };
    Range { start: Bound::Included(key(tag, table.0, &keys.start)), end, reverse: false }
}

/// The items of a range of encoded keys.
pub fn items(table: TableId, keys: &KeyRange) -> Range {
    table_range(ITEM, table, keys)
}

/// The tombstones of a range of encoded keys.
pub fn tombstones(table: TableId, keys: &KeyRange) -> Range {
    table_range(TOMBSTONE, table, keys)
}

/// The change log from a position on.
pub fn changes_from(partition: PartitionId, position: Position) -> Range {
    let all = Range::prefix(&key(CHANGE, partition.0, &[]));
    Range { start: Bound::Included(change_key(partition, position)), ..all }
}

pub fn conflicts(partition: PartitionId) -> Range {
    Range::prefix(&key(CONFLICT, partition.0, &[]))
}

pub fn stranded(partition: PartitionId) -> Range {
    Range::prefix(&key(STRANDED, partition.0, &[]))
}

pub fn missed(partition: PartitionId) -> Range {
    Range::prefix(&key(MISSED, partition.0, &[]))
}

pub fn parked(partition: PartitionId) -> Range {
    Range::prefix(&key(PARKED, partition.0, &[]))
}

/// A partition's ranges that are keyed by table: items, tombstones and local index entries.
pub fn table_ranges(spec: &PartitionSpec) -> Vec<Range> {
    let mut ranges = vec![items(spec.table, &spec.range), tombstones(spec.table, &spec.range)];
    let local = |(number, _)| local_entries(spec.table, number, &spec.range);
    ranges.extend(local_numbers(spec).map(local));
    ranges
}

/// The tags of the records that are keyed by table.
pub const TABLE_TAGS: [u8; 3] = [ITEM, TOMBSTONE, LOCAL_INDEX];

/// All records that are keyed by a table, in any partition.
pub fn whole_table(table: TableId) -> [Range; 3] {
    TABLE_TAGS.map(|tag| Range::prefix(&key(tag, table.0, &[])))
}

/// The records with one of the [`TABLE_TAGS`], for all tables from the id `first` on.
pub fn tables_from(tag: u8, first: TableId) -> Range {
    Range { start: Bound::Included(key(tag, first.0, &[])), ..Range::prefix(&[tag]) }
}

/// The table id in an engine key of [`tables_from`].
pub fn table_of(engine_key: &[u8]) -> Option<TableId> {
    let id = engine_key.get(1..)?.first_chunk::<8>()?;
    Some(TableId(u64::from_be_bytes(*id)))
}

/// The partition of a key of [`all_headers_and_markers`].
pub fn partition_of(engine_key: &[u8]) -> Option<PartitionId> {
    table_of(engine_key).map(|id| PartitionId(id.0))
}

/// Every range of a replica that owns its items, in the order in which a snapshot sends them. The marker of an
/// unfinished install and the load marker are not part of it.
pub fn ranges(spec: &PartitionSpec) -> Vec<Range> {
    let mut ranges = table_ranges(spec);
    ranges.extend(partition_ranges(spec.partition));
    ranges.push(Range::prefix(&disowned_key(spec.partition)));
    ranges
}

/// The ranges that are keyed by partition rather than by table. The header is last.
pub fn partition_ranges(partition: PartitionId) -> [Range; 15] {
    [
        SOURCE_POSITION,
        MISSED,
        TOKEN_RECORD,
        TOKEN_LOG,
        TOKEN,
        DECISION,
        INTENT,
        EXPIRY,
        CHANGE,
        CONFLICT,
        STRANDED,
        PARKED,
        MEMBERSHIP,
        MARKS,
        HEADER,
    ]
    .map(|tag| Range::prefix(&key(tag, partition.0, &[])))
}

/// Whether a key of a partition is among its [`partition_ranges`].
pub(crate) fn is_keyed_by_partition(engine_key: &[u8]) -> bool {
    matches!(engine_key.first(), Some(SOURCE_POSITION..=HEADER))
}

/// True when `engine_key` belongs to the partition.
pub(crate) fn owns(spec: &PartitionSpec, engine_key: &[u8]) -> bool {
    let Some((tag, rest)) = engine_key.split_first() else { return false };
    match *tag {
        ITEM | TOMBSTONE => {
            rest.starts_with(&spec.table.0.to_be_bytes())
                && spec.range.contains(encoded_key_of(engine_key))
        }
        LOCAL_INDEX => {
            rest.starts_with(&spec.table.0.to_be_bytes())
                && spec.range.contains(entry_of(engine_key))
        }
        SOURCE_POSITION..=HEADER | DISOWNED => rest.starts_with(&spec.partition.0.to_be_bytes()),
        _ => false,
    }
}
