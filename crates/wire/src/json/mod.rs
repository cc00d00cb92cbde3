//! JSON as text: read token by token, written straight into bytes.

mod reader;
mod writer;

pub use reader::{Kind, Malformed, Reader};
pub use writer::{Array, Object, base64, decimal, number, string};

/// Whether bytes stand in a string as they are. Without an early end, so that many are looked at in one step.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |all, &byte| all & (byte >= 0x20) & (byte != b'"') & (byte != b'\\'))
}
