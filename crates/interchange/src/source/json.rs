//! DynamoDB JSON: an item a line, or several behind one another.

use super::{ROW_BYTES_MAX, RowResult, json_bulk_row, too_long};
use crate::rows::{RowError, unconditional};
use meridian_model::Item;
use meridian_wire::json::Reader;
use meridian_wire::shape::{Place, ReadError};
use meridian_wire::value::read_item;
use meridian_wire::{Checked, Wording};

/// The lines of one object.
#[derive(Default)]
pub struct JsonRows {
    pub has_conditions: bool,
    /// The beginning of a line whose end did not come yet.
    line: Vec<u8>,
}

impl JsonRows {
    /// Takes the next bytes.
    pub fn push(&mut self, plain: &[u8], found: &mut dyn FnMut(RowResult)) {
        let mut rest = plain;
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let (head, tail) = rest.split_at(end);
            self.add(head);
            self.end_line(found);
            rest = tail.get(1..).unwrap_or_default();
        }
        self.add(rest);
    }

    /// Takes the last line, which need not end.
    pub fn finish(&mut self, found: &mut dyn FnMut(RowResult)) {
        self.end_line(found);
    }

    /// Takes a part of a line. Of one that is too long only as much is held as shows that it is.
    fn add(&mut self, part: &[u8]) {
        let room = (ROW_BYTES_MAX + 1).saturating_sub(self.line.len());
        self.line.extend_from_slice(part.get(..room).unwrap_or(part));
    }

    fn end_line(&mut self, found: &mut dyn FnMut(RowResult)) {
        if self.line.len() > ROW_BYTES_MAX {
            found(Err(RowError::Invalid(too_long())));
        } else if !self.line.trim_ascii().is_empty() {
            if self.has_conditions {
                found(json_bulk_row::read(&self.line));
            } else {
                items(&self.line, found);
            }
        }
        self.line.clear();
    }
}

/// Reads the objects of a line.
fn items(line: &[u8], found: &mut dyn FnMut(RowResult)) {
    let malformed = || Err(RowError::Malformed("The line is not JSON".to_owned()));
    let Ok(mut reader) = Reader::new(line) else { return found(malformed()) };
    while reader.end().is_err() {
        let mut whole = reader.clone();
        if whole.skip().is_err() {
            return found(malformed());
        }
        found(item(reader));
        reader = whole;
    }
}

/// Reads the object that begins here.
fn item(mut reader: Reader<'_>) -> RowResult {
    let read = read(&mut reader).map_err(|error| match error {
        ReadError::Malformed => RowError::Malformed("The line is not JSON".to_owned()),
        ReadError::Type(text) => RowError::Invalid(text),
    })?;
    let item = read.ok_or_else(|| RowError::Invalid("The line has no member Item".to_owned()))?;
    item.into_value()
        .map(unconditional)
        .map_err(|fault| RowError::Invalid(fault.text(Wording::Current)))
}

fn read(reader: &mut Reader<'_>) -> Result<Option<Checked<Item>>, ReadError> {
    let (mut first, mut item) = (true, None);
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
