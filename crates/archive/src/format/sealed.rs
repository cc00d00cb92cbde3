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
use crate::format::body::{damaged_error, put_checksum, validate_envelope};
use crate::keys::{DataKey, NONCE_BYTES, array};
use meridian_base::packed::{pack, unpack};

/// The maximum size of an object's plaintext.
pub const PLAIN_BYTES_MAX: usize = 64 * 1024 * 1024;

const MAGIC: [u8; 4] = *b"MRDA";
const FORMAT: u8 = 1;
const KEY_NUMBER_OFFSET: usize = 5;
const NONCE_OFFSET: usize = KEY_NUMBER_OFFSET + 4;
/// The size of the header: magic, format, number of the data key, and nonce.
const HEADER_BYTES: usize = NONCE_OFFSET + NONCE_BYTES;

/// Compresses and encrypts `plain` for the object `name`, which is the full name including the prefix. `nonce` must be
/// fresh and random.
///
/// # Panics
///
/// If `plain` is longer than [`PLAIN_BYTES_MAX`]. The writers of segments and chunks stay below that limit.
pub fn seal(key: &DataKey, name: &str, nonce: [u8; NONCE_BYTES], plain: &[u8]) -> Vec<u8> {
    assert!(plain.len() <= PLAIN_BYTES_MAX, "{name} has {} plain bytes", plain.len());
    let packed = pack(plain);
    let mut out = Vec::with_capacity(HEADER_BYTES + packed.len() + 32);
    out.extend_from_slice(&MAGIC);
    out.push(FORMAT);
    out.extend_from_slice(&key.number().to_be_bytes());
    out.extend_from_slice(&nonce);
    let sealed = key.encrypt(nonce, &packed, &associated_data(&out, name));
    out.extend_from_slice(&sealed);
    put_checksum(&mut out);
    out
}

/// Returns the plaintext of a sealed object; `keys` looks up a data key by its number. Fails with `Damaged`,
/// `UnknownKey` or `Misplaced`.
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
    /// The object without its checksum. It is at least as long as the header.
    bytes: Vec<u8>,
}

impl Sealed {
    /// Validates the header and the checksum, or fails with `Damaged`.
    pub fn check(name: &str, mut bytes: Vec<u8>) -> Result<Self, ArchiveError> {
        let length = validate_envelope(name, &bytes, MAGIC, FORMAT)?.len();
        if length < HEADER_BYTES {
            return Err(damaged_error(name, bytes.len(), "the data is truncated"));
        }
        bytes.truncate(length);
        Ok(Sealed { bytes })
    }

    /// The number of the data key that decrypts the object.
    pub fn key_number(&self) -> u32 {
        u32::from_be_bytes(array(&self.bytes[KEY_NUMBER_OFFSET..NONCE_OFFSET]))
    }

    /// Decrypts the object in place, and returns its plaintext. Fails with `Damaged`, `UnknownKey` or `Misplaced`.
    pub fn open(mut self, key: Option<&DataKey>, name: &str) -> Result<Vec<u8>, ArchiveError> {
        let number = self.key_number();
        let key =
            key.ok_or_else(|| ArchiveError::UnknownKey { object: name.to_owned(), number })?;
        let (header, text) = self.bytes.split_at_mut(HEADER_BYTES);
        let packed = key
            .decrypt(array(&header[NONCE_OFFSET..]), text, &associated_data(header, name))
            .ok_or_else(|| ArchiveError::Misplaced { object: name.to_owned() })?;
        unpack(packed, PLAIN_BYTES_MAX).map_err(|reason| damaged_error(name, HEADER_BYTES, reason))
    }
}

/// The data that the authentication tag covers in addition to the content.
fn associated_data(header: &[u8], name: &str) -> Vec<u8> {
    [header, name.as_bytes()].concat()
}
