//! Detects the text encoding of an object from its first bytes.
//!
//! Only UTF-8 is supported. Spreadsheets and Windows also write UTF-16, and may begin either with a byte order mark.

use crate::rows::RowError;

/// The number of bytes that are needed to detect the encoding.
const DETECTION_BYTES: usize = 4;

/// Buffers the beginning of an object until its encoding is known.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EncodingDetector {
    buffered: Vec<u8>,
    is_detected: bool,
}

impl EncodingDetector {
    /// Consumes the next bytes, and returns the text that is ready, without a byte order mark.
    pub fn push(&mut self, plain: Vec<u8>) -> Result<Vec<u8>, RowError> {
        if self.is_detected {
            return Ok(plain);
        }
        self.buffered.extend(plain);
        if self.buffered.len() < DETECTION_BYTES { Ok(Vec::new()) } else { self.finish() }
    }

    /// Detects the encoding from the buffered bytes, and returns them without a byte order mark.
    pub fn finish(&mut self) -> Result<Vec<u8>, RowError> {
        self.is_detected = true;
        let mut text = std::mem::take(&mut self.buffered);
        let bom_bytes = bom_bytes(&text).map_err(|encoding| {
            RowError::Malformed(format!("The object is in {encoding}: only UTF-8 is supported"))
        })?;
        text.drain(..bom_bytes);
        Ok(text)
    }
}

/// The length of the byte order mark of UTF-8 text, or an error with the name of another encoding.
fn bom_bytes(buffered: &[u8]) -> Result<usize, &'static str> {
    match *buffered {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err("UTF-32"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err("UTF-16"),
        // Two ASCII characters in UTF-16 without a byte order mark.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => Err("UTF-16"),
        [0xef, 0xbb, 0xbf, ..] => Ok(3),
        _ => Ok(0),
    }
}
