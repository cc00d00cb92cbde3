//! Values and items as compact bytes.
//!
//! A value is a tag byte and its content: strings and binaries with their length, numbers in their ordered form,
//! collections with their count. Maps and sets are written in order, so equal items have equal bytes. A caller that
//! stores or sends these bytes writes a format version before them.
//!
//! # Invariants
//!
//! - No input causes a panic. Nesting deeper than [`DEPTH_MAX`] is refused.
//! - Maps and sets that are not in strict order are refused.
//!
//! Tested by `codec/tests.rs`.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};

use crate::number::Number;
use crate::value::{AttributeValue, Item};

/// The deepest nesting that is decoded. It is far above DynamoDB's 32 levels, and too low to overflow the stack.
pub const DEPTH_MAX: usize = 128;

const S: u8 = 1;
const N: u8 = 2;
const B: u8 = 3;
const SS: u8 = 4;
const NS: u8 = 5;
const BS: u8 = 6;
const L: u8 = 7;
const M: u8 = 8;
const FALSE: u8 = 9;
const TRUE: u8 = 10;
const NULL: u8 = 11;

pub fn encode_item(item: &Item, out: &mut Vec<u8>) {
    put_count(out, item.len());
    for (name, value) in item {
        put_bytes(out, name.as_bytes());
        encode_value(value, out);
    }
}

pub fn encode_value(value: &AttributeValue, out: &mut Vec<u8>) {
    match value {
        AttributeValue::S(text) => {
            out.push(S);
            put_bytes(out, text.as_bytes());
        }
        AttributeValue::N(number) => {
            out.push(N);
            number.encode(out);
        }
        AttributeValue::B(bytes) => {
            out.push(B);
            put_bytes(out, bytes);
        }
        AttributeValue::Ss(set) => {
            out.push(SS);
            put_count(out, set.len());
            set.iter().for_each(|text| put_bytes(out, text.as_bytes()));
        }
        AttributeValue::Ns(set) => {
            out.push(NS);
            put_count(out, set.len());
            set.iter().for_each(|number| number.encode(out));
        }
        AttributeValue::Bs(set) => {
            out.push(BS);
            put_count(out, set.len());
            set.iter().for_each(|bytes| put_bytes(out, bytes));
        }
        AttributeValue::L(list) => {
            out.push(L);
            put_count(out, list.len());
            list.iter().for_each(|value| encode_value(value, out));
        }
        AttributeValue::M(map) => {
            out.push(M);
            encode_item(map, out);
        }
        AttributeValue::Bool(false) => out.push(FALSE),
        AttributeValue::Bool(true) => out.push(TRUE),
        AttributeValue::Null => out.push(NULL),
    }
}

pub fn decode_item(reader: &mut Reader<'_>) -> Result<Item, DecodeError> {
    read_map(reader, DEPTH_MAX)
}

/// Decodes bytes that are one item and nothing else.
pub fn decode_image(image: &[u8]) -> Result<Item, DecodeError> {
    let mut reader = Reader::new(image);
    let item = decode_item(&mut reader)?;
    reader.end()?;
    Ok(item)
}

/// The value of an attribute of an encoded item.
pub enum VisitedValue<'a> {
    /// A string, which is not copied.
    Text(&'a str),
    Other(AttributeValue),
}

/// Visits the attributes of an encoded item in order, without building a map.
pub fn visit_item(
    image: &[u8],
    mut visit: impl FnMut(&str, VisitedValue<'_>),
) -> Result<(), DecodeError> {
    let mut reader = Reader::new(image);
    read_names(&mut reader, |name, reader| {
        let value = if reader.rest().first() == Some(&S) {
            reader.u8()?;
            VisitedValue::Text(reader.str()?)
        } else {
            VisitedValue::Other(decode_value(reader)?)
        };
        visit(name, value);
        Ok(())
    })?;
    reader.end()
}

/// The name and the value of the first attribute of an encoded item, which must be binary.
pub(crate) fn first_binary_attribute(image: &[u8]) -> Result<(&str, &[u8]), DecodeError> {
    let mut reader = Reader::new(image);
    match (reader.varint()?, reader.str()?, reader.u8()?) {
        (1.., name, B) => Ok((name, reader.bytes()?)),
        _ => Err(DecodeError::Unknown("value tag")),
    }
}

pub fn decode_value(reader: &mut Reader<'_>) -> Result<AttributeValue, DecodeError> {
    read_value(reader, DEPTH_MAX)
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    put_varint(out, u64::try_from(count).expect("a count fits 64 bits"));
}

fn read_value(reader: &mut Reader<'_>, levels: usize) -> Result<AttributeValue, DecodeError> {
    let nested = || levels.checked_sub(1).ok_or(DecodeError::Unknown("nesting"));
    Ok(match reader.u8()? {
        S => AttributeValue::S(reader.str()?.to_owned()),
        N => AttributeValue::N(Number::decode(reader)?),
        B => AttributeValue::B(reader.bytes()?.to_vec()),
        SS => AttributeValue::Ss(read_set(reader, |r| r.str().map(str::to_owned))?),
        NS => AttributeValue::Ns(read_set(reader, Number::decode)?),
        BS => AttributeValue::Bs(read_set(reader, |r| r.bytes().map(<[u8]>::to_vec))?),
        L => AttributeValue::L(read_list(reader, nested()?)?),
        M => AttributeValue::M(read_map(reader, nested()?)?),
        FALSE => AttributeValue::Bool(false),
        TRUE => AttributeValue::Bool(true),
        NULL => AttributeValue::Null,
        _ => return Err(DecodeError::Unknown("value tag")),
    })
}

fn read_list(reader: &mut Reader<'_>, levels: usize) -> Result<Vec<AttributeValue>, DecodeError> {
    let count = reader.length_prefix()?;
    // The list is not preallocated, because the count may be corrupt.
    let mut list = Vec::new();
    for _ in 0..count {
        list.push(read_value(reader, levels)?);
    }
    Ok(list)
}

fn read_map(reader: &mut Reader<'_>, levels: usize) -> Result<Item, DecodeError> {
    let mut map = Item::new();
    read_names(reader, |name, reader| {
        map.insert(name.to_owned(), read_value(reader, levels)?);
        Ok(())
    })?;
    Ok(map)
}

/// Reads the keys of a map, and calls `value` to read the value after each.
fn read_names(
    reader: &mut Reader<'_>,
    mut value: impl FnMut(&str, &mut Reader<'_>) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let mut last = None;
    for _ in 0..reader.length_prefix()? {
        let name = reader.str()?;
        if last.replace(name) >= Some(name) {
            return Err(DecodeError::Unknown("order of names"));
        }
        value(name, reader)?;
    }
    Ok(())
}

fn read_set<T: Ord>(
    reader: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<BTreeSet<T>, DecodeError> {
    let count = reader.length_prefix()?;
    // A set is built from sorted members in linear time.
    let mut members = Vec::new();
    for _ in 0..count {
        let member = read(reader)?;
        if members.last().is_some_and(|last| *last >= member) {
            return Err(DecodeError::Unknown("order of a set"));
        }
        members.push(member);
    }
    Ok(BTreeSet::from_iter(members))
}
