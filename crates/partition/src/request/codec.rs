//! The encoding of requests and responses for forwarding to the leader's node: format version and
//! content.
//!
//! # Invariants
//!
//! - Expressions are sent as text and compiled again. One that does not compile is an error.
//!
//! Tested by `request/tests.rs`.

use super::{
    Action, Done, Get, GetOutcome, IndexRead, Page, PageRequest, Refusal, Replacement, Returns,
    Write, WriteOutcome,
};
use crate::record::{flag_if, read_flag};
use meridian_base::TableId;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint, put_version};
use meridian_expression::{Condition, ExpressionSource, Update};
use meridian_model::{
    IndexedVectors, Item, Key, LazyItem, decode_item, decode_value, encode_item, encode_value,
};
use std::ops::Bound;

const FORMAT: u8 = 1;
const STRING: &str = "string";
/// The encoding of [`Refusal::OperandType`]. Format 1 has no tag for it. These
/// bytes are part of the format, and stay as they are if the message is reworded.
const OPERAND_TYPE: &str = "An operand in the update expression has an incorrect data type";

/// The tags of a write's action.
mod action_tag {
    pub const PUT: u8 = 0;
    pub const UPDATE: u8 = 1;
    pub const DELETE: u8 = 2;
    pub const UPDATE_EXISTING: u8 = 3;
    pub const CHECK: u8 = 4;
    pub const REPLACE: u8 = 5;
    pub const PROBE: u8 = 6;
}

/// The tags of a write's outcome.
mod outcome_tag {
    pub const DONE: u8 = 0;
    pub const CONDITION_FAILED: u8 = 1;
    pub const REFUSED: u8 = 2;
    pub const CONFLICT: u8 = 3;
}

/// The tags of a refusal.
mod refusal_tag {
    pub const ITEM_TOO_LARGE: u8 = 0;
    pub const UPDATED_ITEM_TOO_LARGE: u8 = 1;
    pub const KEY_UPDATED: u8 = 2;
    pub const EXPRESSION: u8 = 3;
    pub const INDEX_KEY_TYPE: u8 = 4;
    pub const INDEX_KEY_EMPTY_STRING: u8 = 5;
    pub const INDEX_KEY_EMPTY_BINARY: u8 = 6;
    pub const INDEX_KEY_TOO_LONG: u8 = 7;
    pub const INDEX_PARTITION_KEY_TOO_LONG: u8 = 8;
}

/// The tags of a bound of a key range.
mod bound_tag {
    pub const UNBOUNDED: u8 = 0;
    pub const INCLUDED: u8 = 1;
    pub const EXCLUDED: u8 = 2;
}

/// The flags of [`Returns`].
const RETURN_OLD: u8 = 1;
const RETURN_NEW: u8 = 2;
const RETURN_OLD_ON_FAILURE: u8 = 4;

/// The flags of a [`PageRequest`].
const REVERSE: u8 = 1;
const COUNT_ONLY: u8 = 2;

/// The flags of an optional [`IndexRead`].
const HAS_INDEX: u8 = 1;
const WHOLE_ITEMS: u8 = 2;
const HAS_PROJECTION: u8 = 4;

fn open_reader(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? == FORMAT { Ok(reader) } else { Err(DecodeError::Unknown("request format")) }
}

impl Write {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_key(&mut out, &self.key);
        match &self.action {
            Action::Put(item) => {
                out.push(action_tag::PUT);
                encode_item(item, &mut out);
            }
            Action::Update(update) => {
                out.push(action_tag::UPDATE);
                update.source().encode(&mut out);
            }
            Action::Delete => out.push(action_tag::DELETE),
            Action::Check => out.push(action_tag::CHECK),
            Action::Probe => out.push(action_tag::PROBE),
            Action::Replace(replacement) => {
                out.push(action_tag::REPLACE);
                put_item(&mut out, replacement.item.as_ref());
                put_version(&mut out, replacement.version);
                out.push(u8::from(replacement.replaces_delete));
            }
            Action::UpdateExisting(update) => {
                out.push(action_tag::UPDATE_EXISTING);
                update.source().encode(&mut out);
            }
        }
        put_condition(&mut out, self.condition.as_ref());
        let Returns { old, new, old_on_failure } = self.returns;
        out.push(
            flag_if(old, RETURN_OLD)
                | flag_if(new, RETURN_NEW)
                | flag_if(old_on_failure, RETURN_OLD_ON_FAILURE),
        );
        out
    }

    /// Decodes the result of [`Write::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_reader(bytes)?;
        let write = Write {
            key: read_key(&mut reader)?,
            action: match reader.u8()? {
                action_tag::PUT => Action::Put(decode_item(&mut reader)?.into()),
                action_tag::UPDATE => Action::Update(read_update(&mut reader)?),
                action_tag::DELETE => Action::Delete,
                action_tag::CHECK => Action::Check,
                action_tag::PROBE => Action::Probe,
                action_tag::REPLACE => Action::Replace(Box::new(Replacement {
                    item: read_item(&mut reader)?,
                    version: reader.version()?,
                    replaces_delete: read_flag(&mut reader)?,
                })),
                action_tag::UPDATE_EXISTING => Action::UpdateExisting(read_update(&mut reader)?),
                _ => return Err(DecodeError::Unknown("action")),
            },
            condition: read_condition(&mut reader)?,
            returns: match reader.u8()? {
                flags if flags & !(RETURN_OLD | RETURN_NEW | RETURN_OLD_ON_FAILURE) == 0 => {
                    Returns {
                        old: flags & RETURN_OLD != 0,
                        new: flags & RETURN_NEW != 0,
                        old_on_failure: flags & RETURN_OLD_ON_FAILURE != 0,
                    }
                }
                _ => return Err(DecodeError::Unknown("returns")),
            },
        };
        reader.end()?;
        Ok(write)
    }
}

impl WriteOutcome {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        match self {
            WriteOutcome::Done(done) => {
                out.push(outcome_tag::DONE);
                put_item(&mut out, done.old.as_ref());
                put_item(&mut out, done.new.as_ref());
                put_varint(&mut out, done.old_bytes as u64);
                put_varint(&mut out, done.new_bytes as u64);
                put_varint(&mut out, done.local_units.len() as u64);
                done.local_units.iter().for_each(|units| put_varint(&mut out, u64::from(*units)));
                put_varint(&mut out, done.global_units.len() as u64);
                for (index, units) in &done.global_units {
                    put_varint(&mut out, index.0);
                    put_varint(&mut out, u64::from(*units));
                }
            }
            WriteOutcome::ConditionFailed { old, old_bytes } => {
                out.push(outcome_tag::CONDITION_FAILED);
                put_lazy_item(&mut out, old.as_ref());
                put_varint(&mut out, *old_bytes as u64);
            }
            WriteOutcome::Conflict => out.push(outcome_tag::CONFLICT),
            WriteOutcome::Refused(refusal) => {
                out.push(outcome_tag::REFUSED);
                match refusal {
                    Refusal::ItemTooLarge => out.push(refusal_tag::ITEM_TOO_LARGE),
                    Refusal::UpdatedItemTooLarge => out.push(refusal_tag::UPDATED_ITEM_TOO_LARGE),
                    Refusal::KeyUpdated(name) => {
                        out.push(refusal_tag::KEY_UPDATED);
                        put_bytes(&mut out, name.as_bytes());
                    }
                    Refusal::Expression(text) => {
                        out.push(refusal_tag::EXPRESSION);
                        put_bytes(&mut out, text.as_bytes());
                    }
                    Refusal::OperandType => {
                        out.push(refusal_tag::EXPRESSION);
                        put_bytes(&mut out, OPERAND_TYPE.as_bytes());
                    }
                    Refusal::IndexKeyType => out.push(refusal_tag::INDEX_KEY_TYPE),
                    Refusal::IndexKeyEmpty(kind) => {
                        out.push(if *kind == STRING {
                            refusal_tag::INDEX_KEY_EMPTY_STRING
                        } else {
                            refusal_tag::INDEX_KEY_EMPTY_BINARY
                        });
                    }
                    Refusal::IndexKeyTooLong => out.push(refusal_tag::INDEX_KEY_TOO_LONG),
                }
            }
        }
        out
    }

    /// Decodes the result of [`WriteOutcome::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_reader(bytes)?;
        let outcome = match reader.u8()? {
            outcome_tag::DONE => WriteOutcome::Done(Done {
                old: read_item(&mut reader)?,
                new: read_item(&mut reader)?,
                old_bytes: read_size(&mut reader)?,
                new_bytes: read_size(&mut reader)?,
                local_units: read_units(&mut reader)?,
                global_units: read_global_units(&mut reader)?,
            }),
            outcome_tag::CONDITION_FAILED => WriteOutcome::ConditionFailed {
                old: read_lazy_item(&mut reader)?,
                old_bytes: read_size(&mut reader)?,
            },
            outcome_tag::REFUSED => WriteOutcome::Refused(match reader.u8()? {
                refusal_tag::ITEM_TOO_LARGE => Refusal::ItemTooLarge,
                refusal_tag::UPDATED_ITEM_TOO_LARGE => Refusal::UpdatedItemTooLarge,
                refusal_tag::KEY_UPDATED => Refusal::KeyUpdated(reader.str()?.to_owned()),
                refusal_tag::EXPRESSION => match reader.str()? {
                    OPERAND_TYPE => Refusal::OperandType,
                    text => Refusal::Expression(text.to_owned()),
                },
                refusal_tag::INDEX_KEY_TYPE => Refusal::IndexKeyType,
                refusal_tag::INDEX_KEY_EMPTY_STRING => Refusal::IndexKeyEmpty(STRING),
                refusal_tag::INDEX_KEY_EMPTY_BINARY => Refusal::IndexKeyEmpty("binary"),
                // Format 1 also has a separate tag for a partition key.
                refusal_tag::INDEX_KEY_TOO_LONG | refusal_tag::INDEX_PARTITION_KEY_TOO_LONG => {
                    Refusal::IndexKeyTooLong
                }
                _ => return Err(DecodeError::Unknown("refusal")),
            }),
            outcome_tag::CONFLICT => WriteOutcome::Conflict,
            _ => return Err(DecodeError::Unknown("outcome")),
        };
        reader.end()?;
        Ok(outcome)
    }
}

impl Get {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_key(&mut out, &self.key);
        out
    }

    /// Decodes the result of [`Get::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_reader(bytes)?;
        let get = Get { key: read_key(&mut reader)? };
        reader.end()?;
        Ok(get)
    }
}

impl GetOutcome {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_lazy_item(&mut out, self.item.as_ref());
        put_varint(&mut out, self.bytes as u64);
        out
    }

    /// Decodes the result of [`GetOutcome::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_reader(bytes)?;
        let item = read_lazy_item(&mut reader)?;
        let outcome = GetOutcome { item, bytes: read_size(&mut reader)? };
        reader.end()?;
        Ok(outcome)
    }
}

impl PageRequest {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_bound(&mut out, &self.start);
        put_bound(&mut out, &self.end);
        out.push(flag_if(self.reverse, REVERSE) | flag_if(self.count_only, COUNT_ONLY));
        // 0 encodes the absence of a limit, so the limit is stored plus one.
        put_varint(&mut out, self.limit.map_or(0, |limit| u64::from(limit) + 1));
        put_varint(&mut out, self.bytes_max as u64);
        put_condition(&mut out, self.filter.as_ref());
        put_index(&mut out, self.index.as_ref());
        for (attribute, dimensions) in &self.vectors.0 {
            put_bytes(&mut out, attribute.as_bytes());
            put_varint(&mut out, *dimensions as u64);
        }
        out
    }

    /// Decodes the result of [`PageRequest::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_reader(bytes)?;
        let start = read_bound(&mut reader)?;
        let end = read_bound(&mut reader)?;
        let flags = reader.u8()?;
        if flags & !(REVERSE | COUNT_ONLY) != 0 {
            return Err(DecodeError::Unknown("flag"));
        }
        let mut request = PageRequest {
            start,
            end,
            reverse: flags & REVERSE != 0,
            count_only: flags & COUNT_ONLY != 0,
            limit: match reader.varint()?.checked_sub(1) {
                None => None,
                Some(limit) => Some(read_u32(limit)?),
            },
            bytes_max: read_size(&mut reader)?,
            filter: read_condition(&mut reader)?,
            index: read_index(&mut reader)?,
            vectors: IndexedVectors::default(),
        };
        while !reader.is_empty() {
            request.vectors.0.insert(reader.str()?.to_owned(), read_size(&mut reader)?);
        }
        Ok(request)
    }
}

impl Page {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, self.items.len() as u64);
        self.items.iter().for_each(|item| item.encode(&mut out));
        put_varint(&mut out, u64::from(self.scanned));
        put_varint(&mut out, u64::from(self.count));
        put_varint(&mut out, self.bytes as u64);
        put_varint(&mut out, u64::from(self.fetched));
        meridian_base::change::put_optional_bytes(&mut out, self.resume.as_deref());
        // Only a request with vectors leads to an adjustment, and the sender of such a request can decode this field.
        if self.vector_adjustment != 0 {
            put_varint(&mut out, self.capacity_bytes() as u64);
        }
        out
    }

    /// Decodes the result of [`Page::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_reader(bytes)?;
        let mut page = Page::default();
        for _ in 0..reader.length_prefix()? {
            page.items.push(LazyItem::read(&mut reader)?);
        }
        page.scanned = read_u32(reader.varint()?)?;
        page.count = read_u32(reader.varint()?)?;
        page.bytes = read_size(&mut reader)?;
        page.fetched = read_u32(reader.varint()?)?;
        page.resume = meridian_base::change::read_optional_bytes(&mut reader)?.map(Vec::from);
        if !reader.is_empty() {
            page.vector_adjustment = read_size(&mut reader)?.wrapping_sub(page.bytes).cast_signed();
        }
        reader.end()?;
        Ok(page)
    }
}

fn put_key(out: &mut Vec<u8>, key: &Key) {
    encode_value(&key.partition, out);
    match &key.sort {
        None => out.push(0),
        Some(sort) => {
            out.push(1);
            encode_value(sort, out);
        }
    }
}

fn read_key(reader: &mut Reader<'_>) -> Result<Key, DecodeError> {
    let partition = decode_value(reader)?;
    let sort = if read_flag(reader)? { Some(decode_value(reader)?) } else { None };
    Ok(Key { partition, sort })
}

fn put_item(out: &mut Vec<u8>, item: Option<&Item>) {
    match item {
        None => out.push(0),
        Some(item) => {
            out.push(1);
            encode_item(item, out);
        }
    }
}

fn read_item(reader: &mut Reader<'_>) -> Result<Option<Item>, DecodeError> {
    if read_flag(reader)? { decode_item(reader).map(Some) } else { Ok(None) }
}

fn put_lazy_item(out: &mut Vec<u8>, item: Option<&LazyItem>) {
    out.push(u8::from(item.is_some()));
    if let Some(item) = item {
        item.encode(out);
    }
}

fn read_lazy_item(reader: &mut Reader<'_>) -> Result<Option<LazyItem>, DecodeError> {
    if read_flag(reader)? { LazyItem::read(reader).map(Some) } else { Ok(None) }
}

pub(crate) fn put_condition(out: &mut Vec<u8>, condition: Option<&Condition>) {
    match condition {
        None => out.push(0),
        Some(condition) => {
            out.push(1);
            condition.source().encode(out);
        }
    }
}

fn read_update(reader: &mut Reader<'_>) -> Result<Update, DecodeError> {
    Update::from_source(&ExpressionSource::decode(reader)?)
        .map_err(|_| DecodeError::Unknown("expression"))
}

pub(crate) fn read_condition(reader: &mut Reader<'_>) -> Result<Option<Condition>, DecodeError> {
    if !read_flag(reader)? {
        return Ok(None);
    }
    let source = ExpressionSource::decode(reader)?;
    Condition::from_source(&source).map(Some).map_err(|_| DecodeError::Unknown("expression"))
}

fn put_index(out: &mut Vec<u8>, index: Option<&IndexRead>) {
    let Some(index) = index else { return out.push(0) };
    out.push(
        HAS_INDEX
            | flag_if(index.whole, WHOLE_ITEMS)
            | flag_if(index.projection.is_some(), HAS_PROJECTION),
    );
    out.push(index.number);
    if let Some(names) = &index.projection {
        put_varint(out, names.len() as u64);
        names.iter().for_each(|name| put_bytes(out, name.as_bytes()));
    }
}

fn read_index(reader: &mut Reader<'_>) -> Result<Option<IndexRead>, DecodeError> {
    let flags = reader.u8()?;
    if flags == 0 {
        return Ok(None);
    }
    if flags & !(WHOLE_ITEMS | HAS_PROJECTION) != HAS_INDEX {
        return Err(DecodeError::Unknown("index"));
    }
    let mut index =
        IndexRead { number: reader.u8()?, projection: None, whole: flags & WHOLE_ITEMS != 0 };
    if flags & HAS_PROJECTION != 0 {
        let count = reader.length_prefix()?;
        let names = (0..count).map(|_| reader.str().map(str::to_owned));
        index.projection = Some(names.collect::<Result<_, _>>()?);
    }
    Ok(Some(index))
}

fn read_units(reader: &mut Reader<'_>) -> Result<Vec<u32>, DecodeError> {
    let count = reader.length_prefix()?;
    (0..count).map(|_| read_u32(reader.varint()?)).collect()
}

fn read_global_units(reader: &mut Reader<'_>) -> Result<Vec<(TableId, u32)>, DecodeError> {
    let count = reader.length_prefix()?;
    (0..count).map(|_| Ok((TableId(reader.varint()?), read_u32(reader.varint()?)?))).collect()
}

fn put_bound(out: &mut Vec<u8>, bound: &Bound<Vec<u8>>) {
    match bound {
        Bound::Unbounded => out.push(bound_tag::UNBOUNDED),
        Bound::Included(key) => {
            out.push(bound_tag::INCLUDED);
            put_bytes(out, key);
        }
        Bound::Excluded(key) => {
            out.push(bound_tag::EXCLUDED);
            put_bytes(out, key);
        }
    }
}

fn read_bound(reader: &mut Reader<'_>) -> Result<Bound<Vec<u8>>, DecodeError> {
    match reader.u8()? {
        bound_tag::UNBOUNDED => Ok(Bound::Unbounded),
        bound_tag::INCLUDED => Ok(Bound::Included(reader.bytes()?.to_vec())),
        bound_tag::EXCLUDED => Ok(Bound::Excluded(reader.bytes()?.to_vec())),
        _ => Err(DecodeError::Unknown("bound")),
    }
}

fn read_size(reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    usize::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("size"))
}

fn read_u32(value: u64) -> Result<u32, DecodeError> {
    u32::try_from(value).map_err(|_| DecodeError::Unknown("count"))
}
