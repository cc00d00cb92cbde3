//! The envelope of every object except the wrapped keys: compressed, encrypted and bound to its
//! name.
//!
//! # Invariants
//!
//! - An object can be opened only if it is complete, with its data key, and under the name that it
//!   was sealed with.
//! - Accidental damage (`Damaged`, detected by the checksum, which needs no key) is distinguished
//!   from moved or forged bytes (`Misplaced`, detected by the authentication tag).
//!
//! Tested by `sealed/tests.rs` and the samples.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::body::{checked, damaged, put_checksum};
use crate::keys::{DataKey, NONCE_BYTES, array};
use meridian_base::packed::{pack, unpack};

/// Largest plain content of an object: 64 MiB.
pub const PLAIN_BYTES_MAX: usize = 64 * 1024 * 1024;

const MAGIC: [u8; 4] = *b"MRDA";
const FORMAT: u8 = 1;
const NUMBER_AT: usize = 5;
const NONCE_AT: usize = NUMBER_AT + 4;
/// Magic, format, data key, nonce.
const HEADER_BYTES: usize = NONCE_AT + NONCE_BYTES;

/// The sealed form of `plain` for the object `name`, which is the whole name with the table's
/// prefix. `nonce` is new and random.
///
/// # Panics
///
/// When `plain` is longer than [`PLAIN_BYTES_MAX`]: who cuts segments and chunks keeps below it.
pub fn seal(key: &DataKey, name: &str, nonce: [u8; NONCE_BYTES], plain: &[u8]) -> Vec<u8> {
    assert!(plain.len() <= PLAIN_BYTES_MAX, "{name} has {} plain bytes", plain.len());
    let packed = pack(plain);
    let mut out = Vec::with_capacity(HEADER_BYTES + packed.len() + 32);
    out.extend_from_slice(&MAGIC);
    out.push(FORMAT);
    out.extend_from_slice(&key.number().to_be_bytes());
    out.extend_from_slice(&nonce);
    let sealed = key.encrypt(nonce, &packed, &bound(&out, name));
    out.extend_from_slice(&sealed);
    put_checksum(&mut out);
    out
}

/// The plain content of a sealed object; `keys` finds a data key by its number. Errors: `Damaged`,
/// `UnknownKey`, `Misplaced`.
pub fn open<'k>(
    keys: impl FnOnce(u32) -> Option<&'k DataKey>,
    name: &str,
    bytes: &[u8],
) -> Result<Vec<u8>, ArchiveError> {
    let sealed = Sealed::check(name, bytes.to_vec())?;
    let key = keys(sealed.key_number());
    sealed.open(key, name)
}

/// The bytes of a sealed object whose checksum matches.
pub struct Sealed {
    /// Without the checksum, and at least as long as the header.
    bytes: Vec<u8>,
}

impl Sealed {
    /// Error: `Damaged`.
    pub fn check(name: &str, mut bytes: Vec<u8>) -> Result<Self, ArchiveError> {
        let length = checked(name, &bytes, MAGIC, FORMAT)?.len();
        if length < HEADER_BYTES {
            return Err(damaged(name, bytes.len(), "the data is truncated"));
        }
        bytes.truncate(length);
        Ok(Sealed { bytes })
    }

    /// The number of the data key that opens it.
    pub fn key_number(&self) -> u32 {
        u32::from_be_bytes(array(&self.bytes[NUMBER_AT..NONCE_AT]))
    }

    /// Decrypts it in place, and returns the plain content. Errors: `Damaged`, `UnknownKey`, `Misplaced`.
    pub fn open(mut self, key: Option<&DataKey>, name: &str) -> Result<Vec<u8>, ArchiveError> {
        let number = self.key_number();
        let key =
            key.ok_or_else(|| ArchiveError::UnknownKey { object: name.to_owned(), number })?;
        let (header, text) = self.bytes.split_at_mut(HEADER_BYTES);
        let packed = key
            .decrypt(array(&header[NONCE_AT..]), text, &bound(header, name))
            .ok_or_else(|| ArchiveError::Misplaced { object: name.to_owned() })?;
        unpack(packed, PLAIN_BYTES_MAX).map_err(|what| damaged(name, HEADER_BYTES, what))
    }
}

/// What the tag covers besides the content.
fn bound(header: &[u8], name: &str) -> Vec<u8> {
    [header, name.as_bytes()].concat()
}
