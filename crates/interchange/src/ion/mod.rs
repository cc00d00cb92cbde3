//! Amazon Ion 1.0: exports write the text encoding, and imports read both encodings.
//!
//! [`text`] and [`binary`] parse one row at a time into a [`value::Value`], which [`item`] converts.
//! A row is a top-level value, or an element of a top-level list.
//!
//! # Invariants
//!
//! - The rows do not depend on how the input is divided into pieces.
//! - Parsing takes linear time. The length, nesting and memory of a row are limited.
//!
//! Tested by `ion/tests.rs`, and against `amazon.ion` by `test_ion.py`.

mod binary;
mod bulk_row;
mod cursor;
mod item;
mod literals;
mod symbols;
#[cfg(test)]
mod tests;
mod text;
mod value;
pub mod write;

use crate::rows::{ROW_BYTES_MAX, RowError, RowResult, row_too_long_message, without_condition};
use binary::BinaryStream;
use text::TextStream;
use value::Step;

enum Stream {
    Text(TextStream),
    Binary(BinaryStream),
}

/// The rows of one object.
#[derive(Default)]
pub struct IonRows {
    pub has_conditions: bool,
    /// None until the first byte has shown the encoding.
    stream: Option<Stream>,
    unparsed: Vec<u8>,
    /// The length of `unparsed` at which an incomplete row is parsed again.
    retry_bytes: usize,
}

impl IonRows {
    pub fn push(&mut self, plain: &[u8], emit: &mut dyn FnMut(RowResult)) {
        self.unparsed.extend_from_slice(plain);
        if self.unparsed.len() >= self.retry_bytes {
            self.flush(emit);
        }
    }

    /// Reports the complete rows that are still buffered.
    pub fn flush(&mut self, emit: &mut dyn FnMut(RowResult)) {
        self.parse(false, emit).unwrap_or_else(|reason| emit(Err(RowError::Malformed(reason))));
    }

    pub fn finish(&mut self, emit: &mut dyn FnMut(RowResult)) {
        self.parse(true, emit).unwrap_or_else(|reason| emit(Err(RowError::Malformed(reason))));
    }

    fn parse(&mut self, is_last: bool, emit: &mut dyn FnMut(RowResult)) -> Result<(), String> {
        let stream = match (&mut self.stream, self.unparsed.first()) {
            (Some(stream), _) => stream,
            (None, None) => return Ok(()),
            (none, Some(&binary::MARKER_START)) => none.insert(Stream::Binary(Default::default())),
            (none, Some(_)) => none.insert(Stream::Text(Default::default())),
        };
        let mut rest = self.unparsed.as_slice();
        loop {
            let is_capped = rest.len() > ROW_BYTES_MAX;
            let input = rest.get(..ROW_BYTES_MAX).unwrap_or(rest);
            let step = match stream {
                Stream::Text(text) => text.step(input, is_last && !is_capped)?,
                Stream::Binary(binary) => binary.step(input, is_last && !is_capped)?,
            };
            match step {
                Step::Parsed { bytes, row } => {
                    rest = rest.get(bytes..).unwrap_or_default();
                    if let Some(row) = row {
                        emit(if self.has_conditions {
                            bulk_row::read(row)
                        } else {
                            item::from_row(row).map(without_condition).map_err(RowError::Invalid)
                        });
                    }
                }
                Step::Incomplete { .. } if is_capped => return Err(row_too_long_message()),
                Step::Incomplete { retry_bytes } => {
                    self.retry_bytes = retry_bytes.min(ROW_BYTES_MAX + 1);
                    let parsed = self.unparsed.len() - rest.len();
                    self.unparsed.drain(..parsed);
                    return Ok(());
                }
            }
        }
    }
}
