//! The master key, which is never stored in the archive, and the data keys, which are stored
//! wrapped.
//!
//! Every object is sealed with a data key, and each data key is wrapped with the master key.
//! Rotating the master key therefore only requires rewrapping the data keys. Nonces are passed as
//! arguments: the caller supplies 12 fresh random bytes for each seal and each wrap, and switches
//! to a new data key before 2^32 objects.
//!
//! # Invariants
//!
//! - No key is printed: not by `Debug`, not in an error.
//! - A wrapped key can be unwrapped only with the master key that wrapped it, and only under its
//!   own number.
//!
//! Tested by `keys/tests.rs`.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::body::put_checksum;
use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use meridian_base::codec::Reader;
use meridian_base::hex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use sha2::{Digest, Sha256};
use std::fmt;

/// Length of a nonce.
pub const NONCE_BYTES: usize = 12;

const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
const ID_BYTES: usize = 8;
const MAGIC: [u8; 4] = *b"MRDK";
const FORMAT: u8 = 1;
/// The size of a wrapped key's header: magic, format, id of the master key, number of the data key, and nonce.
const HEADER_BYTES: usize = 4 + 1 + ID_BYTES + 4 + NONCE_BYTES;

/// Base64 with or without its padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Identifies a master key without revealing it: the first 8 bytes of its SHA-256. It is displayed in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub [u8; ID_BYTES]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

/// The operator's key, which wraps data keys, together with its predecessors, which only unwrap them.
#[derive(Clone)]
pub struct MasterKey {
    secret: [u8; KEY_BYTES],
    id: KeyId,
    older: Vec<MasterKey>,
}

impl MasterKey {
    /// Creates a master key from 32 random bytes.
    pub fn new(secret: [u8; KEY_BYTES]) -> Self {
        let digest: [u8; 32] = Sha256::digest(secret).into();
        let mut id = [0; ID_BYTES];
        id.copy_from_slice(&digest[..ID_BYTES]);
        MasterKey { secret, id: KeyId(id), older: Vec::new() }
    }

    /// Derives a master key from a secret text. Different purposes yield different keys.
    pub fn derived(purpose: &str, secret: &str) -> Self {
        let hash = Sha256::new().chain_update(purpose).chain_update([0]).chain_update(secret);
        MasterKey::new(hash.finalize().into())
    }

    /// Parses the contents of a key file: 64 hexadecimal digits, or 32 bytes in base64 (padded or not), optionally
    /// surrounded by white space. Fails with `MasterKeyText` otherwise.
    pub fn parse(text: &str) -> Result<Self, ArchiveError> {
        let text = text.trim();
        hex::decode(text)
            .and_then(|bytes| <[u8; KEY_BYTES]>::try_from(bytes).ok())
            .or_else(|| BASE64.decode(text).ok()?.try_into().ok())
            .map(MasterKey::new)
            .ok_or_else(|| ArchiveError::MasterKeyText { characters: text.chars().count() })
    }

    /// Adds the previous master keys, so that data keys that they wrapped can still be unwrapped.
    #[must_use]
    pub fn with_previous_keys(self, older: Vec<MasterKey>) -> Self {
        MasterKey { older, ..self }
    }

    /// Identifies this key without revealing it.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Encrypts a data key for storage in the archive. `nonce` must be fresh and random.
    pub fn wrap(&self, key: &DataKey, nonce: [u8; NONCE_BYTES]) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + KEY_BYTES + TAG_BYTES + 4);
        out.extend_from_slice(&MAGIC);
        out.push(FORMAT);
        out.extend_from_slice(&self.id.0);
        out.extend_from_slice(&key.number.to_be_bytes());
        out.extend_from_slice(&nonce);
        let sealed = encrypt(&self.secret, nonce, &key.secret, &out);
        out.extend_from_slice(&sealed);
        put_checksum(&mut out);
        out
    }

    /// The id of the master key that wrapped the data key stored in `object`. Fails with `Damaged`.
    pub fn wrapping_key_id(object: &str, bytes: &[u8]) -> Result<KeyId, ArchiveError> {
        let body = crate::format::body::validate_envelope(object, bytes, MAGIC, FORMAT)?;
        let id = body.get(MAGIC.len() + 1..MAGIC.len() + 1 + ID_BYTES);
        id.map(|id| KeyId(array(id))).ok_or_else(|| ArchiveError::Damaged {
            object: object.to_owned(),
            offset: bytes.len(),
            what: "the data is truncated".to_owned(),
        })
    }

    /// Decrypts the data key stored in `object`. Fails with `Damaged`, or with `WrongKey` if neither this master key
    /// nor a previous one wrapped it.
    pub fn unwrap(&self, object: &str, bytes: &[u8]) -> Result<DataKey, ArchiveError> {
        let damaged_error = |offset, what: &str| ArchiveError::Damaged {
            object: object.to_owned(),
            offset,
            what: what.to_owned(),
        };
        let body = crate::format::body::validate_envelope(object, bytes, MAGIC, FORMAT)?;
        let mut reader = Reader::new(body.get(MAGIC.len() + 1..).unwrap_or_default());
        let truncated = |_| damaged_error(bytes.len(), "the data is truncated");
        let needed = KeyId(array(reader.take(ID_BYTES).map_err(truncated)?));
        let number = reader.u32().map_err(truncated)?;
        let nonce = array(reader.take(NONCE_BYTES).map_err(truncated)?);
        let mut keys = std::iter::once(self).chain(&self.older);
        let key = keys.find(|key| key.id == needed);
        let key = key.ok_or(ArchiveError::WrongKey { needed, given: self.id })?;
        let header = body.get(..HEADER_BYTES).unwrap_or_default();
        decrypt(&key.secret, nonce, &mut reader.rest().to_vec(), header)
            .and_then(|plain| plain.try_into().ok())
            .map(|secret| DataKey { number, secret })
            .ok_or_else(|| damaged_error(HEADER_BYTES, "the master key cannot decrypt it"))
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MasterKey({}, <hidden>)", self.id)
    }
}

/// A key that seals objects.
#[derive(Clone, PartialEq, Eq)]
pub struct DataKey {
    number: u32,
    secret: [u8; KEY_BYTES],
}

impl DataKey {
    /// Creates a data key from 32 random bytes. Its number must be unique in the table's archive.
    pub fn new(number: u32, secret: [u8; KEY_BYTES]) -> Self {
        DataKey { number, secret }
    }

    /// The key's number, which the header of each object sealed with it contains.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The raw key, for callers that encrypt data other than archive objects.
    pub fn secret(&self) -> &[u8; KEY_BYTES] {
        &self.secret
    }

    /// Encrypts `plain`, and authenticates it together with `associated_data`.
    pub(crate) fn encrypt(
        &self,
        nonce: [u8; NONCE_BYTES],
        plain: &[u8],
        associated_data: &[u8],
    ) -> Vec<u8> {
        encrypt(&self.secret, nonce, plain, associated_data)
    }

    /// Reverses [`DataKey::encrypt`] in place; `None` if the key, the nonce or `associated_data` differs.
    pub(crate) fn decrypt<'t>(
        &self,
        nonce: [u8; NONCE_BYTES],
        sealed: &'t mut [u8],
        associated_data: &[u8],
    ) -> Option<&'t [u8]> {
        decrypt(&self.secret, nonce, sealed, associated_data)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({}, <hidden>)", self.number)
    }
}

fn encrypt(
    secret: &[u8; KEY_BYTES],
    nonce: [u8; NONCE_BYTES],
    plain: &[u8],
    associated_data: &[u8],
) -> Vec<u8> {
    let mut text = Vec::with_capacity(plain.len() + AES_256_GCM.tag_len());
    text.extend_from_slice(plain);
    cipher(secret)
        .seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(associated_data),
            &mut text,
        )
        .expect("AES-GCM refuses only more than 64 GiB");
    text
}

fn decrypt<'t>(
    secret: &[u8; KEY_BYTES],
    nonce: [u8; NONCE_BYTES],
    sealed: &'t mut [u8],
    associated_data: &[u8],
) -> Option<&'t [u8]> {
    let nonce = Nonce::assume_unique_for_key(nonce);
    Some(cipher(secret).open_in_place(nonce, Aad::from(associated_data), sealed).ok()?)
}

fn cipher(secret: &[u8; KEY_BYTES]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, secret).expect("the key has 32 bytes"))
}

/// Converts a slice to an array. Every caller passes exactly `N` bytes.
pub(crate) fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().expect("the caller passes exactly N bytes")
}
