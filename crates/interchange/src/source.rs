//! Reads the objects of an import: DynamoDB JSON, Ion and CSV, plain or compressed.
//!
//! DynamoDB JSON is an item a line, `{"Item":{…}}`, as exports write it. CSV has a header, or the
//! request states one; the attributes that are keys, of the table or an index, have the types of
//! their definitions, and all others are texts. An empty field is no attribute.
//!
//! # Invariants
//!
//! - Rows come in the object's order, numbered from 0; after one that ends the object none follow.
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
use crate::rows::{ROW_BYTES_MAX, Row, RowCondition, RowError, RowResult, too_long};
use csv::CsvRows;
pub use csv::check_header;
use encoding::Beginning;
use json::JsonRows;
use meridian_model::KeyAttribute;

/// `InputCompressionType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// NONE
    None,
    Gzip,
    Zstd,
}

/// `InputFormatOptions` of CSV.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsvOptions {
    /// What stands between fields.
    pub delimiter: u8,
    /// The header of every object; without it each object's first line is one.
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
    /// None when nothing more is read.
    decoder: Option<Decoder>,
    beginning: Beginning,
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
    fn push(&mut self, plain: &[u8], found: &mut dyn FnMut(RowResult)) {
        match self {
            Rows::Json(rows) => rows.push(plain, found),
            Rows::Ion(rows) => rows.push(plain, found),
            Rows::Csv(rows) => rows.push(plain, found),
        }
    }

    fn finish(&mut self, found: &mut dyn FnMut(RowResult)) {
        match self {
            Rows::Json(rows) => rows.finish(found),
            Rows::Ion(rows) => rows.finish(found),
            Rows::Csv(rows) => rows.finish(found),
        }
    }
}

impl ObjectReader {
    /// Begins an object; `attributes` are the attribute definitions of the table.
    pub fn new(format: &Format, compression: Compression, attributes: &[KeyAttribute]) -> Self {
        let rows = match format {
            Format::DynamoDbJson => Rows::Json(JsonRows::default()),
            Format::Ion => Rows::Ion(IonRows::default()),
            Format::Csv(options) => Rows::Csv(Box::new(CsvRows::new(options, attributes))),
        };
        let (decoder, beginning) = (Some(Decoder::new(compression)), Beginning::default());
        ObjectReader { decoder, beginning, rows, next: 0, plain_bytes: 0 }
    }

    /// Begins an object of a bulk put, whose rows may have conditions but no unknown fields.
    pub fn with_conditions(format: &Format, compression: Compression) -> Self {
        let mut reader = ObjectReader::new(format, compression, &[]);
        match &mut reader.rows {
            Rows::Json(rows) => rows.has_conditions = true,
            Rows::Ion(rows) => rows.has_conditions = true,
            Rows::Csv(_) => {}
        }
        reader
    }

    /// Bytes that were read so far, without their compression.
    pub fn plain_bytes(&self) -> u64 {
        self.plain_bytes
    }

    /// True when nothing more of the object is read.
    pub fn is_over(&self) -> bool {
        self.decoder.is_none()
    }

    /// Reads on; gives the rows that end in these bytes.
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
                let held = self.beginning.finish();
                self.read(held, &mut rows);
                if self.decoder.take().is_some() {
                    let (mut next, before) = (self.next, rows.len());
                    self.rows.finish(&mut |item| number(item, &mut next, &mut rows));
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
        let text = self.beginning.push(plain);
        self.read(text, rows);
    }

    /// Reads on in the text, unless it is none that is read.
    fn read(&mut self, text: Result<Vec<u8>, RowError>, rows: &mut Vec<Row>) {
        let text = match text {
            Ok(text) if self.decoder.is_some() => text,
            Ok(_) => return,
            Err(error) => return self.fail(error, rows),
        };
        let (mut next, before) = (self.next, rows.len());
        self.rows.push(&text, &mut |item| number(item, &mut next, rows));
        self.next = next;
        self.end_at_error(before, rows);
    }

    /// Ends the object at the first of the rows from `before` on that does.
    fn end_at_error(&mut self, before: usize, rows: &mut Vec<Row>) {
        let ends = |row: &Row| row.item.as_ref().is_err_and(RowError::ends_object);
        if let Some(at) = rows.iter().skip(before).position(ends) {
            rows.truncate(before + at + 1);
            self.decoder = None;
        }
    }

    fn fail(&mut self, error: RowError, rows: &mut Vec<Row>) {
        let before = rows.len();
        if let Rows::Ion(ion) = &mut self.rows {
            ion.flush(&mut |item| number(item, &mut self.next, rows));
        }
        number(Err(error), &mut self.next, rows);
        self.end_at_error(before, rows);
    }
}

fn number(row: RowResult, next: &mut u64, rows: &mut Vec<Row>) {
    let (item, condition) = match row {
        Ok((item, condition)) => (Ok(item), condition),
        Err(error) => (Err(error), RowCondition::default()),
    };
    rows.push(Row { index: *next, item, condition });
    *next += 1;
}
