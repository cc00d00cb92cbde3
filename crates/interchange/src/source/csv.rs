//! Reads CSV: each row is an item, and a header names the attributes.

use super::{CsvOptions, ROW_BYTES_MAX, RowResult, row_too_long_message};
use crate::rows::{RowError, without_condition};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use meridian_model::{AttributeValue, Item, KeyAttribute, KeyKind, Number};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of columns (AWS: 255 in a header).
const COLUMNS_MAX: usize = 255;
/// The delimiters that a request may specify.
const DELIMITERS: &[u8] = b",;:|\t ";

/// The rows of one object.
pub struct CsvRows {
    reader: Reader,
    delimiter: u8,
    header: Option<Vec<String>>,
    kinds: BTreeMap<String, KeyKind>,
    /// The concatenated fields of the current row. `ends` holds the end offset of each field.
    fields: Vec<u8>,
    ends: Vec<usize>,
    field_bytes: usize,
    field_count: usize,
}

impl CsvRows {
    /// Creates a reader for one object; `attributes` are the attribute definitions of the table.
    pub fn new(options: &CsvOptions, attributes: &[KeyAttribute]) -> Self {
        let kinds =
            attributes.iter().map(|attribute| (attribute.name.clone(), attribute.kind)).collect();
        CsvRows {
            reader: ReaderBuilder::new().delimiter(options.delimiter).build(),
            delimiter: options.delimiter,
            header: options.header.clone(),
            kinds,
            fields: vec![0; 1024],
            // One more than allowed, so that a row with too many is noticed.
            ends: vec![0; COLUMNS_MAX + 1],
            field_bytes: 0,
            field_count: 0,
        }
    }

    /// Consumes the next bytes.
    pub fn push(&mut self, plain: &[u8], emit: &mut dyn FnMut(RowResult)) {
        if !plain.is_empty() {
            self.run(plain, emit);
        }
    }

    /// Ends the object. The last row needs no line break, but its quotes must be closed.
    pub fn finish(&mut self, emit: &mut dyn FnMut(RowResult)) {
        // A line break ends the row, unless a quote is open, in which case it becomes part of the field.
        self.run(b"\n", emit);
        if self.field_bytes > 0 {
            let message = "A quote is never closed, so the rest of the object would be one field";
            emit(Err(RowError::Malformed(message.to_owned())));
        }
    }

    /// Parses `input`, which must not be empty: the CSV reader treats empty input as the end of the object.
    fn run(&mut self, mut input: &[u8], emit: &mut dyn FnMut(RowResult)) {
        loop {
            let fields = self.fields.get_mut(self.field_bytes..).unwrap_or_default();
            let ends = self.ends.get_mut(self.field_count..).unwrap_or_default();
            let (result, read, written, field_count) = self.reader.read_record(input, fields, ends);
            input = input.get(read..).unwrap_or_default();
            self.field_bytes += written;
            self.field_count += field_count;
            match result {
                ReadRecordResult::InputEmpty => return,
                ReadRecordResult::OutputFull if self.fields.len() >= ROW_BYTES_MAX => {
                    return emit(Err(RowError::Malformed(row_too_long_message())));
                }
                ReadRecordResult::OutputFull => self.fields.resize(2 * self.fields.len(), 0),
                ReadRecordResult::OutputEndsFull => {
                    let message = format!("A row has more than {COLUMNS_MAX} columns");
                    return emit(Err(RowError::Malformed(message)));
                }
                ReadRecordResult::Record => {
                    if let Some(row) = self.end_row() {
                        emit(row.map(without_condition));
                    }
                }
                ReadRecordResult::End => return,
            }
        }
    }

    /// Converts the current row to an item; `None` for a header or a blank line.
    fn end_row(&mut self) -> Option<Result<Item, RowError>> {
        let field_bytes = std::mem::take(&mut self.field_bytes);
        let field_count = std::mem::take(&mut self.field_count);
        let text = self.fields.get(..field_bytes).unwrap_or_default();
        let Ok(text) = std::str::from_utf8(text) else {
            return Some(Err(RowError::Malformed("The row is not UTF-8".to_owned())));
        };
        let ends = self.ends.get(..field_count).unwrap_or_default();
        let starts = std::iter::once(&0).chain(ends);
        let fields: Option<Vec<&str>> =
            starts.zip(ends).map(|(start, end)| text.get(*start..*end)).collect();
        let Some(fields) = fields else {
            return Some(Err(RowError::Malformed("The row is not UTF-8".to_owned())));
        };
        // With a single column, a line of spaces is a valid key.
        let is_blank = matches!(fields.as_slice(), [only] if only.trim_ascii().is_empty());
        if is_blank && self.header.as_ref().is_none_or(|header| header.len() > 1) {
            return None;
        }
        match &self.header {
            Some(header) => Some(item(header, &self.kinds, &fields, self.delimiter)),
            None => match check_header(&fields).and_then(|()| self.check_delimiter(&fields)) {
                Ok(()) => {
                    self.header = Some(fields.into_iter().map(str::to_owned).collect());
                    None
                }
                Err(message) => Some(Err(RowError::Malformed(message))),
            },
        }
    }

    /// Rejects a header with a single column that is not a key, if another delimiter would split it into several
    /// columns. No row under such a header could be a valid item.
    fn check_delimiter(&self, fields: &[&str]) -> Result<(), String> {
        let is_key = fields.iter().any(|name| self.kinds.contains_key(*name));
        match other_delimiter(fields, self.delimiter, |columns| columns > 1).filter(|_| !is_key) {
            None => Ok(()),
            Some(other) => Err(format!(
                "The header is one column, {}. If {other:?} separates the columns, set Delimiter in \
                 InputFormatOptions to it",
                fields.concat()
            )),
        }
    }
}

/// For a row with a single field, returns another delimiter that would yield a number of columns that `fits` accepts.
fn other_delimiter(fields: &[&str], delimiter: u8, fits: impl Fn(usize) -> bool) -> Option<char> {
    let [only] = fields else { return None };
    let others = DELIMITERS.iter().filter(|other| **other != delimiter);
    others.map(|other| char::from(*other)).find(|other| fits(only.split(*other).count()))
}

/// Validates a header from an object or from the request.
pub fn check_header<T: AsRef<str> + Ord>(names: &[T]) -> Result<(), String> {
    let invalid = |message: &str| Err(format!("The header {message}"));
    if names.iter().any(|name| name.as_ref().is_empty()) {
        return invalid("has a column without a name");
    }
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        return invalid("names a column twice");
    }
    if names.len() > COLUMNS_MAX {
        return invalid(&format!("has more than {COLUMNS_MAX} columns"));
    }
    Ok(())
}

fn item(
    header: &[String],
    kinds: &BTreeMap<String, KeyKind>,
    fields: &[&str],
    delimiter: u8,
) -> Result<Item, RowError> {
    if fields.len() != header.len() {
        let columns = header.len();
        let count = fields.len();
        let mut message = format!("The row has {count} fields, and the header {columns} columns");
        if let Some(other) = other_delimiter(fields, delimiter, |count| count == columns) {
            message += &format!(". If {other:?} separates them, set Delimiter to it");
        }
        return Err(RowError::Invalid(message));
    }
    let mut item = Item::new();
    for (name, text) in header.iter().zip(fields).filter(|(_, text)| !text.is_empty()) {
        item.insert(name.clone(), value(name, kinds.get(name), text)?);
    }
    Ok(item)
}

fn value(name: &str, kind: Option<&KeyKind>, text: &str) -> Result<AttributeValue, RowError> {
    match kind {
        None | Some(KeyKind::S) => Ok(AttributeValue::S(text.to_owned())),
        Some(KeyKind::N) => match Number::parse(text.trim()) {
            Ok(number) => Ok(AttributeValue::N(number)),
            Err(error) => {
                Err(RowError::Invalid(format!("The key {name} is not a number: {error}")))
            }
        },
        Some(KeyKind::B) => match STANDARD.decode(text) {
            Ok(bytes) => Ok(AttributeValue::B(bytes)),
            Err(_) => Err(RowError::Invalid(format!("The key {name} is not in base64"))),
        },
    }
}
