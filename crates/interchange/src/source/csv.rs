//! CSV: a row an item, with the names of the attributes in a header.

use super::{CsvOptions, ROW_BYTES_MAX, RowResult, too_long};
use crate::rows::{RowError, unconditional};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use meridian_model::{AttributeValue, Item, KeyAttribute, KeyKind, Number};
use std::collections::{BTreeMap, BTreeSet};

/// Most columns of an object (AWS: 255 in a header).
const COLUMNS_MAX: usize = 255;
/// What may stand between fields.
const DELIMITERS: &[u8] = b",;:|\t ";

/// The rows of one object.
pub struct CsvRows {
    reader: Reader,
    delimiter: u8,
    header: Option<Vec<String>>,
    kinds: BTreeMap<String, KeyKind>,
    /// The fields of a row that is being read, one after the other, and where each ends.
    fields: Vec<u8>,
    ends: Vec<usize>,
    filled: usize,
    ended: usize,
}

impl CsvRows {
    /// Begins an object of a table with these attribute definitions.
    pub fn new(options: &CsvOptions, attributes: &[KeyAttribute]) -> Self {
        let kinds = attributes.iter().map(|one| (one.name.clone(), one.kind)).collect();
        CsvRows {
            reader: ReaderBuilder::new().delimiter(options.delimiter).build(),
            delimiter: options.delimiter,
            header: options.header.clone(),
            kinds,
            fields: vec![0; 1024],
            // One more than allowed, so that a row with too many is noticed.
            ends: vec![0; COLUMNS_MAX + 1],
            filled: 0,
            ended: 0,
        }
    }

    /// Takes the next bytes.
    pub fn push(&mut self, plain: &[u8], found: &mut dyn FnMut(RowResult)) {
        if !plain.is_empty() {
            self.run(plain, found);
        }
    }

    /// Takes the last row, which need not end; a quote in it must.
    pub fn finish(&mut self, found: &mut dyn FnMut(RowResult)) {
        // It ends a row, but for one within a quote: there it is a part of the field.
        self.run(b"\n", found);
        if self.filled > 0 {
            let what = "A quote is never closed, so the rest of the object would be one field";
            found(Err(RowError::Malformed(what.to_owned())));
        }
    }

    /// No bytes are the end of the object.
    fn run(&mut self, mut input: &[u8], found: &mut dyn FnMut(RowResult)) {
        loop {
            let fields = self.fields.get_mut(self.filled..).unwrap_or_default();
            let ends = self.ends.get_mut(self.ended..).unwrap_or_default();
            let (result, read, written, ended) = self.reader.read_record(input, fields, ends);
            input = input.get(read..).unwrap_or_default();
            self.filled += written;
            self.ended += ended;
            match result {
                ReadRecordResult::InputEmpty => return,
                ReadRecordResult::OutputFull if self.fields.len() >= ROW_BYTES_MAX => {
                    return found(Err(RowError::Malformed(too_long())));
                }
                ReadRecordResult::OutputFull => self.fields.resize(2 * self.fields.len(), 0),
                ReadRecordResult::OutputEndsFull => {
                    let what = format!("A row has more than {COLUMNS_MAX} columns");
                    return found(Err(RowError::Malformed(what)));
                }
                ReadRecordResult::Record => {
                    if let Some(row) = self.end_row() {
                        found(row.map(unconditional));
                    }
                }
                ReadRecordResult::End => return,
            }
        }
    }

    /// Makes a row of what was read; none of a header or a blank line.
    fn end_row(&mut self) -> Option<Result<Item, RowError>> {
        let (filled, ended) = (std::mem::take(&mut self.filled), std::mem::take(&mut self.ended));
        let text = self.fields.get(..filled).unwrap_or_default();
        let Ok(text) = std::str::from_utf8(text) else {
            return Some(Err(RowError::Malformed("The row is not UTF-8".to_owned())));
        };
        let ends = self.ends.get(..ended).unwrap_or_default();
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
                Err(what) => Some(Err(RowError::Malformed(what))),
            },
        }
    }

    /// Refuses a header of a single column that is no key, so that no row could be an item, where
    /// another delimiter would make several of it.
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

/// Returns what would make as many columns as `fits` of a row that is a single field.
fn other_delimiter(fields: &[&str], delimiter: u8, fits: impl Fn(usize) -> bool) -> Option<char> {
    let [only] = fields else { return None };
    let others = DELIMITERS.iter().filter(|other| **other != delimiter);
    others.map(|other| char::from(*other)).find(|other| fits(only.split(*other).count()))
}

/// Says what is wrong with a header, be it of an object or of the request.
pub fn check_header<T: AsRef<str> + Ord>(names: &[T]) -> Result<(), String> {
    let wrong = |what: &str| Err(format!("The header {what}"));
    if names.iter().any(|name| name.as_ref().is_empty()) {
        return wrong("has a column without a name");
    }
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        return wrong("names a column twice");
    }
    if names.len() > COLUMNS_MAX {
        return wrong(&format!("has more than {COLUMNS_MAX} columns"));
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
        let (columns, count) = (header.len(), fields.len());
        let mut what = format!("The row has {count} fields, and the header {columns} columns");
        if let Some(other) = other_delimiter(fields, delimiter, |count| count == columns) {
            what += &format!(". If {other:?} separates them, set Delimiter to it");
        }
        return Err(RowError::Invalid(what));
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
