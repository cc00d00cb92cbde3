//! Reads DynamoDB JSON, in which each line holds one or more items.

use super::{ROW_BYTES_MAX, RowResult, json_bulk_row, row_too_long_message};
use crate::rows::{RowError, without_condition};
use meridian_model::Item;
use meridian_wire::json::Reader;
use meridian_wire::shape::{Place, ReadError};
use meridian_wire::value::read_item;
use meridian_wire::{Checked, Wording};

/// The lines of one object.
#[derive(Default)]
pub struct JsonRows {
    pub has_conditions: bool,
    /// The beginning of a line whose end has not arrived yet.
    line: Vec<u8>,
}

impl JsonRows {
    /// Consumes the next bytes.
    pub fn push(&mut self, plain: &[u8], emit: &mut dyn FnMut(RowResult)) {
        let mut rest = plain;
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let (head, tail) = rest.split_at(end);
            self.add(head);
            self.end_line(emit);
            rest = tail.get(1..).unwrap_or_default();
        }
        self.add(rest);
    }

    /// Ends the object. The last line needs no line break.
    pub fn finish(&mut self, emit: &mut dyn FnMut(RowResult)) {
        self.end_line(emit);
    }

    /// Appends part of a line. An overlong line is truncated to one byte more than the limit.
    fn add(&mut self, part: &[u8]) {
        let room = (ROW_BYTES_MAX + 1).saturating_sub(self.line.len());
        self.line.extend_from_slice(part.get(..room).unwrap_or(part));
    }

    fn end_line(&mut self, emit: &mut dyn FnMut(RowResult)) {
        if self.line.len() > ROW_BYTES_MAX {
            emit(Err(RowError::Invalid(row_too_long_message())));
        } else if !self.line.trim_ascii().is_empty() {
            if self.has_conditions {
                emit(json_bulk_row::read(&self.line));
            } else {
                items(&self.line, emit);
            }
        }
        self.line.clear();
    }
}

/// Reads the JSON objects of one line.
fn items(line: &[u8], emit: &mut dyn FnMut(RowResult)) {
    let malformed = || Err(RowError::Malformed("The line is not JSON".to_owned()));
    let Ok(mut reader) = Reader::new(line) else { return emit(malformed()) };
    while reader.end().is_err() {
        let mut after_object = reader.clone();
        if after_object.skip().is_err() {
            return emit(malformed());
        }
        emit(item(reader));
        reader = after_object;
    }
}

/// Reads the JSON object at the reader's position.
fn item(mut reader: Reader<'_>) -> RowResult {
    let read = read(&mut reader).map_err(|error| match error {
        ReadError::Malformed => RowError::Malformed("The line is not JSON".to_owned()),
        ReadError::Type(text) => RowError::Invalid(text),
    })?;
    let item = read.ok_or_else(|| RowError::Invalid("The line has no member Item".to_owned()))?;
    item.into_value()
        .map(without_condition)
        .map_err(|fault| RowError::Invalid(fault.text(Wording::Current)))
}

fn read(reader: &mut Reader<'_>) -> Result<Option<Checked<Item>>, ReadError> {
    let mut first = true;
    let mut item = None;
    reader.enter_object()?;
    while let Some(key) = reader.next_key(&mut first)? {
        if key == "Item" {
            item = Some(read_item(reader, Place::Field)?);
        } else {
            reader.skip()?;
        }
    }
    Ok(item)
}
