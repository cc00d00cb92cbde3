//! Decompresses an object incrementally.
//!
//! # Invariants
//!
//! - A piece of [`PIECE_BYTES`] expands to a bounded number of bytes, regardless of its compression ratio.
//! - A truncated object is an error. An object of zero bytes is empty.
//!
//! Tested by `source/tests.rs`.

use crate::source::Compression;
use flate2::write::MultiGzDecoder;
use std::io::Write as _;
use zstd::stream::raw::{Decoder as ZstdDecoder, Operation as _, OutBuffer};

/// The compressed bytes that are decompressed at a time. With zstd, every four of them can expand to 128 KiB.
pub const PIECE_BYTES: usize = 1024;
/// The size of zstd's output buffer.
const ZSTD_OUT_BYTES: usize = 16 * 1024;

/// The object does not have the specified compression type, or is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the object does not have the specified compression type, or it is damaged")]
pub struct DecompressionError;

/// One object being decompressed.
pub enum Decoder {
    /// The object is not compressed.
    Plain,
    /// One or more gzip members.
    Gzip { decoder: Box<MultiGzDecoder<Vec<u8>>>, has_input: bool },
    /// One or more zstd frames.
    Zstd { decoder: Box<ZstdDecoder<'static>>, is_frame_complete: bool },
}

impl Decoder {
    pub fn new(compression: Compression) -> Self {
        match compression {
            Compression::None => Decoder::Plain,
            Compression::Gzip => Decoder::Gzip {
                decoder: Box::new(MultiGzDecoder::new(Vec::new())),
                has_input: false,
            },
            Compression::Zstd => {
                let decoder = ZstdDecoder::new().expect("zstd has memory for a context");
                Decoder::Zstd { decoder: Box::new(decoder), is_frame_complete: true }
            }
        }
    }

    pub fn push(&mut self, piece: &[u8]) -> Result<Vec<u8>, DecompressionError> {
        match self {
            Decoder::Plain => Ok(piece.to_vec()),
            Decoder::Gzip { decoder, has_input } => {
                *has_input |= !piece.is_empty();
                decoder.write_all(piece).map_err(|_| DecompressionError)?;
                decoder.flush().map_err(|_| DecompressionError)?;
                Ok(std::mem::take(decoder.get_mut()))
            }
            Decoder::Zstd { decoder, is_frame_complete } => {
                decompress_zstd(decoder, is_frame_complete, piece)
            }
        }
    }

    pub fn finish(self) -> Result<Vec<u8>, DecompressionError> {
        match self {
            Decoder::Plain => Ok(Vec::new()),
            Decoder::Gzip { has_input: false, .. } => Ok(Vec::new()),
            Decoder::Gzip { decoder, has_input: true } => {
                decoder.finish().map_err(|_| DecompressionError)
            }
            Decoder::Zstd { is_frame_complete: true, .. } => Ok(Vec::new()),
            Decoder::Zstd { is_frame_complete: false, .. } => Err(DecompressionError),
        }
    }
}

/// Decompresses a piece, and sets `is_frame_complete` to whether the input so far ends at a frame boundary.
fn decompress_zstd(
    zstd: &mut ZstdDecoder<'static>,
    is_frame_complete: &mut bool,
    piece: &[u8],
) -> Result<Vec<u8>, DecompressionError> {
    let mut out = Vec::new();
    let mut buffer = vec![0; ZSTD_OUT_BYTES];
    let mut rest = piece;
    loop {
        let mut written = OutBuffer::around(buffer.as_mut_slice());
        let mut read = zstd::stream::raw::InBuffer::around(rest);
        let left = zstd.run(&mut read, &mut written).map_err(|_| DecompressionError)?;
        let consumed = read.pos();
        let filled = written.pos();
        out.extend_from_slice(buffer.get(..filled).unwrap_or_default());
        *is_frame_complete = left == 0 || (consumed == 0 && filled == 0 && *is_frame_complete);
        rest = rest.get(consumed..).unwrap_or_default();
        if rest.is_empty() && filled < ZSTD_OUT_BYTES {
            return Ok(out);
        }
    }
}
