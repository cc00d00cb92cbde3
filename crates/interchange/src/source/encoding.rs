//! Detects the text encoding of an object from its first bytes.
//!
//! Only UTF-8 is read. Spreadsheets and Windows write UTF-16 too, and put a mark before either.

use crate::rows::RowError;

/// Bytes that tell an encoding.
const DETECTION_BYTES: usize = 4;

/// The beginning of an object, held until its encoding is known.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Beginning {
    first: Vec<u8>,
    is_over: bool,
}

impl Beginning {
    /// Takes the next bytes; returns those that are text, without the mark before it.
    pub fn push(&mut self, plain: Vec<u8>) -> Result<Vec<u8>, RowError> {
        if self.is_over {
            return Ok(plain);
        }
        self.first.extend(plain);
        if self.first.len() < DETECTION_BYTES { Ok(Vec::new()) } else { self.finish() }
    }

    /// Returns what is held, where no more bytes come.
    pub fn finish(&mut self) -> Result<Vec<u8>, RowError> {
        self.is_over = true;
        let mut text = std::mem::take(&mut self.first);
        let mark_bytes = mark_bytes(&text).map_err(|encoding| {
            RowError::Malformed(format!("The object is in {encoding}: only UTF-8 is supported"))
        })?;
        text.drain(..mark_bytes);
        Ok(text)
    }
}

/// The length of the mark before a text in UTF-8, or the name of another encoding.
fn mark_bytes(first: &[u8]) -> Result<usize, &'static str> {
    match *first {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err("UTF-32"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err("UTF-16"),
        // Without a mark: two characters of ASCII.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => Err("UTF-16"),
        [0xef, 0xbb, 0xbf, ..] => Ok(3),
        _ => Ok(0),
    }
}
