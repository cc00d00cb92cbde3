//! Reads the objects of an import: DynamoDB JSON, Ion and CSV, plain or compressed.
//!
//! DynamoDB JSON has one item on each line, `{"Item":{…}}`, as exports write it. CSV has a header, either in the object
//! or in the request. The key attributes of the table and its indexes have the types of their definitions, and all
//! other attributes are strings. An empty field produces no attribute.
//!
//! # Invariants
//!
//! - Rows are returned in the object's order, numbered from 0. No row follows an error that ends the object.
//! - Memory use is limited to one row of [`ROW_BYTES_MAX`] plus the output of one piece of the
//!   object.
//!
//! Tested by `source/tests.rs`.

#[cfg(test)]
mod condition_tests;
mod csv;
mod encoding;
mod json;
mod json_bulk_row;
#[cfg(test)]
mod tests;

use crate::decode::{Decoder, PIECE_BYTES};
use crate::ion::IonRows;
use crate::rows::{ROW_BYTES_MAX, Row, RowCondition, RowError, RowResult, row_too_long_message};
use csv::CsvRows;
pub use csv::check_header;
use encoding::EncodingDetector;
use json::JsonRows;
use meridian_model::KeyAttribute;

/// `InputCompressionType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

/// `InputFormatOptions` of CSV.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsvOptions {
    /// The byte that separates fields.
    pub delimiter: u8,
    /// The header of every object. If it is `None`, the first line of each object is its header.
    pub header: Option<Vec<String>>,
}

impl Default for CsvOptions {
    fn default() -> Self {
        CsvOptions { delimiter: b',', header: None }
    }
}

/// `InputFormat`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Format {
    DynamoDbJson,
    /// Text or binary, which is detected for each object.
    Ion,
    Csv(CsvOptions),
}

/// One object being read.
pub struct ObjectReader {
    /// None once reading has ended.
    decoder: Option<Decoder>,
    encoding_detector: EncodingDetector,
    rows: Rows,
    next: u64,
    plain_bytes: u64,
}

enum Rows {
    Json(JsonRows),
    Ion(IonRows),
    Csv(Box<CsvRows>),
}

impl Rows {
    fn push(&mut self, plain: &[u8], emit: &mut dyn FnMut(RowResult)) {
        match self {
            Rows::Json(rows) => rows.push(plain, emit),
            Rows::Ion(rows) => rows.push(plain, emit),
            Rows::Csv(rows) => rows.push(plain, emit),
        }
    }

    fn finish(&mut self, emit: &mut dyn FnMut(RowResult)) {
        match self {
            Rows::Json(rows) => rows.finish(emit),
            Rows::Ion(rows) => rows.finish(emit),
            Rows::Csv(rows) => rows.finish(emit),
        }
    }
}

impl ObjectReader {
    /// Creates a reader for one object; `attributes` are the attribute definitions of the table.
    pub fn new(format: &Format, compression: Compression, attributes: &[KeyAttribute]) -> Self {
        let rows = match format {
            Format::DynamoDbJson => Rows::Json(JsonRows::default()),
            Format::Ion => Rows::Ion(IonRows::default()),
            Format::Csv(options) => Rows::Csv(Box::new(CsvRows::new(options, attributes))),
        };
        let decoder = Some(Decoder::new(compression));
        let encoding_detector = EncodingDetector::default();
        ObjectReader { decoder, encoding_detector, rows, next: 0, plain_bytes: 0 }
    }

    /// Creates a reader for an object of a bulk put, whose rows may have conditions but no unknown fields.
    pub fn with_conditions(format: &Format, compression: Compression) -> Self {
        let mut reader = ObjectReader::new(format, compression, &[]);
        match &mut reader.rows {
            Rows::Json(rows) => rows.has_conditions = true,
            Rows::Ion(rows) => rows.has_conditions = true,
            Rows::Csv(_) => {}
        }
        reader
    }

    /// The uncompressed bytes that have been read so far.
    pub fn plain_bytes(&self) -> u64 {
        self.plain_bytes
    }

    /// Whether reading has ended, either at the end of the object or at an error.
    pub fn has_ended(&self) -> bool {
        self.decoder.is_none()
    }

    /// Consumes the next bytes of the object, and returns the rows that they complete.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<Row> {
        let mut rows = Vec::new();
        for piece in bytes.chunks(PIECE_BYTES) {
            let Some(decoder) = &mut self.decoder else { break };
            match decoder.push(piece) {
                Ok(plain) => self.take(plain, &mut rows),
                Err(error) => self.fail(RowError::Malformed(error.to_string()), &mut rows),
            }
        }
        rows
    }

    pub fn finish(&mut self) -> Vec<Row> {
        let mut rows = Vec::new();
        let Some(decoder) = self.decoder.take() else { return rows };
        match decoder.finish() {
            Ok(plain) => {
                self.decoder = Some(Decoder::Plain);
                self.take(plain, &mut rows);
                let buffered = self.encoding_detector.finish();
                self.read(buffered, &mut rows);
                if self.decoder.take().is_some() {
                    let mut next = self.next;
                    let before = rows.len();
                    self.rows.finish(&mut |item| push_numbered_row(item, &mut next, &mut rows));
                    self.next = next;
                    self.end_at_error(before, &mut rows);
                }
            }
            Err(error) => self.fail(RowError::Malformed(error.to_string()), &mut rows),
        }
        rows
    }

    fn take(&mut self, plain: Vec<u8>, rows: &mut Vec<Row>) {
        self.plain_bytes += plain.len() as u64;
        let text = self.encoding_detector.push(plain);
        self.read(text, rows);
    }

    /// Parses the next decoded text, unless reading has ended. An encoding error ends the object.
    fn read(&mut self, text: Result<Vec<u8>, RowError>, rows: &mut Vec<Row>) {
        let text = match text {
            Ok(text) if self.decoder.is_some() => text,
            Ok(_) => return,
            Err(error) => return self.fail(error, rows),
        };
        let mut next = self.next;
        let before = rows.len();
        self.rows.push(&text, &mut |item| push_numbered_row(item, &mut next, rows));
        self.next = next;
        self.end_at_error(before, rows);
    }

    /// Ends the object at the first fatal error among the rows from index `before` onward, and drops the rows after it.
    fn end_at_error(&mut self, before: usize, rows: &mut Vec<Row>) {
        let ends = |row: &Row| row.item.as_ref().is_err_and(RowError::ends_object);
        if let Some(index) = rows.iter().skip(before).position(ends) {
            rows.truncate(before + index + 1);
            self.decoder = None;
        }
    }

    fn fail(&mut self, error: RowError, rows: &mut Vec<Row>) {
        let before = rows.len();
        if let Rows::Ion(ion) = &mut self.rows {
            ion.flush(&mut |item| push_numbered_row(item, &mut self.next, rows));
        }
        push_numbered_row(Err(error), &mut self.next, rows);
        self.end_at_error(before, rows);
    }
}

fn push_numbered_row(row: RowResult, next: &mut u64, rows: &mut Vec<Row>) {
    let (item, condition) = match row {
        Ok((item, condition)) => (Ok(item), condition),
        Err(error) => (Err(error), RowCondition::default()),
    };
    rows.push(Row { index: *next, item, condition });
    *next += 1;
}
