//! Encrypts data on disk with XAES-256-GCM, which is AES-256-GCM with random 24-byte nonces.
//!
//! The 12-byte nonces of plain AES-256-GCM are too short for a key that is used for years: two of
//! 2^32 random nonces may collide, which exposes both plaintexts. Here the key of each message is
//! derived from the data key and the first half of the nonce, and the second half is its GCM nonce.
//! See <https://c2sp.org/XAES-256-GCM>.
//!
//! A ciphertext is `content | tag (16) | nonce (24) | number of the data key (4)`.
//!
//! # Invariants
//!
//! - Nonces are random and never derived from a position or a counter, because after a crash
//!   different bytes are written to the same position.
//! - A missing key is distinguished from damage.
//! - No key is printed.
//!
//! Tested below, with the test vectors from that specification.

use crate::key_choice::KeyChoice;
use aes::Aes256;
use aes::cipher::{BlockCipherEncrypt, KeyInit};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// Length of a data key.
pub const KEY_BYTES: usize = 32;
/// The number of bytes by which a ciphertext is longer than its plaintext.
pub const OVERHEAD_BYTES: usize = TAG_BYTES + NONCE_BYTES + NUMBER_BYTES;

const TAG_BYTES: usize = 16;
const NONCE_BYTES: usize = 24;
const NUMBER_BYTES: usize = 4;

/// Fills a slice with cryptographically secure random bytes.
pub type Random = fn(&mut [u8]);

/// A data key of 32 random bytes.
#[derive(Clone)]
pub struct DataKey {
    /// Identifies the key in its ciphertexts. The number is random too, so that no two nodes use the same one.
    pub number: u32,
    pub secret: [u8; KEY_BYTES],
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({:08x}, <hidden>)", self.number)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecryptError {
    /// The ciphertext names a key that the cipher does not have.
    UnknownKey,
    /// The ciphertext was modified, or its associated data differs.
    Modified,
}

/// Encrypts with one data key, and decrypts with any of its keys. Clones share the keys and the [`KeyChoice`].
#[derive(Clone)]
pub struct Cipher {
    keys: Arc<Keys>,
    /// The key that encrypts.
    current: u32,
}

struct Keys {
    /// The default key, which encrypts all data for which no other key is chosen.
    default: u32,
    /// `None` if there is only one key.
    choice: Option<Mutex<Arc<KeyChoice>>>,
    all: BTreeMap<u32, Key>,
    random: Random,
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cipher({:08x}, <hidden>)", self.current)
    }
}

impl Cipher {
    /// `current` is the default key. The `others` decrypt, and encrypt the data for which they are chosen.
    pub fn new(current: &DataKey, others: &[DataKey], random: Random) -> Cipher {
        let all = others.iter().chain([current]);
        let all = all.map(|key| (key.number, Key::new(&key.secret))).collect();
        let default = current.number;
        let choice = (!others.is_empty()).then(Mutex::default);
        Cipher { keys: Arc::new(Keys { default, choice, all, random }), current: default }
    }

    /// The number of the key that encrypts.
    pub fn number(&self) -> u32 {
        self.current
    }

    /// The current choice of keys, or `None` if there is only one key.
    pub fn choice(&self) -> Option<Arc<KeyChoice>> {
        let choice = self.keys.choice.as_ref()?;
        Some(Arc::clone(&choice.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Changes the choice, for the next append of the log and the next file of the engine. Only numbers of this
    /// cipher's keys may be chosen.
    pub fn choose(&self, change: impl FnOnce(&mut KeyChoice)) {
        if let Some(choice) = &self.keys.choice {
            change(Arc::make_mut(&mut choice.lock().unwrap_or_else(PoisonError::into_inner)));
        }
    }

    /// The cipher that encrypts with the key of a group.
    #[must_use]
    pub fn of_group(&self, group: u64) -> Cipher {
        self.with_key(self.choice().and_then(|choice| choice.groups.get(&group).copied()))
    }

    /// The cipher that encrypts with the chosen key, or else with the default key.
    pub(crate) fn with_key(&self, chosen: Option<u32>) -> Cipher {
        Cipher { keys: Arc::clone(&self.keys), current: chosen.unwrap_or(self.keys.default) }
    }

    /// Whether the cipher has a key with this number, other than the default key.
    pub(crate) fn is_non_default(&self, number: u32) -> bool {
        number != self.keys.default && self.keys.all.contains_key(&number)
    }

    /// Encrypts `text[start..]` in place. Decryption requires the same `associated_data`.
    pub fn encrypt(&self, text: &mut Vec<u8>, start: usize, associated_data: &[u8]) {
        let mut nonce = [0; NONCE_BYTES];
        (self.keys.random)(&mut nonce);
        let key =
            self.keys.all.get(&self.current).expect("only the cipher's own keys can be chosen");
        let tag = key.encrypt(&nonce, &mut text[start..], associated_data);
        text.extend_from_slice(tag.as_ref());
        text.extend_from_slice(&nonce);
        text.extend_from_slice(&self.current.to_be_bytes());
    }

    /// Decrypts a ciphertext in place.
    pub fn decrypt(&self, text: &mut Vec<u8>, associated_data: &[u8]) -> Result<(), DecryptError> {
        let (key, rest) = self.key_of(text)?;
        let (rest, nonce) = rest.split_last_chunk().ok_or(DecryptError::Modified)?;
        let (key, nonce) = key.derive(nonce);
        let length = rest.len();
        let content = key.open_in_place(nonce, Aad::from(associated_data), &mut text[..length]);
        let length = content.map_err(|_| DecryptError::Modified)?.len();
        text.truncate(length);
        Ok(())
    }

    /// Whether the key of an encrypted text is known.
    pub fn has_key_for(&self, text: &[u8]) -> bool {
        self.key_of(text).is_ok()
    }

    fn key_of<'t>(&self, text: &'t [u8]) -> Result<(&Key, &'t [u8]), DecryptError> {
        let (rest, number) = text.split_last_chunk().ok_or(DecryptError::Modified)?;
        let key = self.keys.all.get(&u32::from_be_bytes(*number));
        key.map(|key| (key, rest)).ok_or(DecryptError::UnknownKey)
    }
}

/// The number of the data key of an encrypted text.
pub(crate) fn data_key_number(text: &[u8]) -> Option<u32> {
    text.last_chunk().copied().map(u32::from_be_bytes)
}

/// A data key, from which the key of each message is derived.
struct Key {
    aes: Aes256,
    /// The first subkey of CMAC.
    subkey: u128,
}

impl Key {
    fn new(secret: &[u8; KEY_BYTES]) -> Key {
        let mut key = Key { aes: Aes256::new(secret.into()), subkey: 0 };
        let encrypted_zeros = u128::from_be_bytes(key.block(0));
        let carry = if encrypted_zeros >> 127 == 1 { 0b1000_0111 } else { 0 };
        key.subkey = encrypted_zeros << 1 ^ carry;
        key
    }

    fn block(&self, block: u128) -> [u8; 16] {
        let mut block = block.to_be_bytes().into();
        self.aes.encrypt_block(&mut block);
        block.into()
    }

    /// Derives the AES-GCM key and nonce of one message.
    fn derive(&self, nonce: &[u8; NONCE_BYTES]) -> (LessSafeKey, Nonce) {
        let (first, second) = nonce.split_at(NONCE_BYTES / 2);
        let mut secret = [0; KEY_BYTES];
        for (half, count) in secret.as_chunks_mut::<16>().0.iter_mut().zip(1..) {
            let mut block = [0, count, b'X', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
            block[4..].copy_from_slice(first);
            half.copy_from_slice(&self.block(u128::from_be_bytes(block) ^ self.subkey));
        }
        let key = UnboundKey::new(&AES_256_GCM, &secret).expect("the derived key has 32 bytes");
        let nonce =
            Nonce::try_assume_unique_for_key(second).expect("half of the nonce has 12 bytes");
        (LessSafeKey::new(key), nonce)
    }

    fn encrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], associated_data: &[u8]) -> Tag {
        let (key, nonce) = self.derive(nonce);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(associated_data), text);
        tag.expect("AES-GCM refuses only 64 GiB and more")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        static DRAWN: Cell<u64> = const { Cell::new(0) };
    }

    /// A cipher whose nonces are the same in each run of a test.
    pub(crate) fn cipher(number: u32) -> Cipher {
        cipher_with(number, &[])
    }

    /// The same with other keys to choose.
    pub(crate) fn cipher_with(number: u32, others: &[u8]) -> Cipher {
        let other = |n: &u8| DataKey { number: u32::from(*n), secret: [*n; 32] };
        let others: Vec<DataKey> = others.iter().map(other).collect();
        let random = |bytes: &mut [u8]| {
            for part in bytes.chunks_mut(8) {
                DRAWN.set(DRAWN.get() + 1);
                let drawn = DRAWN.get().wrapping_mul(0x9e37_79b9_7f4a_7c15);
                part.copy_from_slice(&drawn.to_be_bytes()[..part.len()]);
            }
        };
        Cipher::new(&DataKey { number, secret: [7; 32] }, &others, random)
    }

    #[test]
    fn texts_are_encrypted_as_the_specification_says() {
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        for (byte, associated_data, expected) in [
            (1, "", "ce546ef63c9cc60765923609b33a9a1974e96e52daf2fcf7075e2271"),
            (
                3,
                "c2sp.org/XAES-256-GCM",
                "986ec1832593df5443a179437fd083bf3fdb41abd740a21f71eb769d",
            ),
        ] {
            let key = Key::new(&[byte; 32]);
            let mut text = b"XAES-256-GCM".to_vec();
            let tag =
                key.encrypt(b"ABCDEFGHIJKLMNOPQRSTUVWX", &mut text, associated_data.as_bytes());
            assert_eq!(hex(&text) + &hex(tag.as_ref()), expected);
        }
    }

    #[test]
    fn only_what_was_encrypted_for_that_place_is_decrypted() {
        let cipher = cipher(5);
        let mut text = b"before and secret".to_vec();
        cipher.encrypt(&mut text, 7, b"here");
        let text = text.split_off(7);
        assert_eq!(text.len(), 10 + OVERHEAD_BYTES);
        let decrypt = |mut text: Vec<u8>, associated_data: &[u8]| {
            cipher.decrypt(&mut text, associated_data).map(|()| text)
        };
        assert_eq!(decrypt(text.clone(), b"here").unwrap(), b"and secret");
        assert_eq!(decrypt(text.clone(), b"there"), Err(DecryptError::Modified));
        for at in 0..text.len() {
            let mut changed = text.clone();
            changed[at] ^= 1;
            let is_number = at >= text.len() - NUMBER_BYTES;
            let error = if is_number { DecryptError::UnknownKey } else { DecryptError::Modified };
            assert_eq!(decrypt(changed, b"here"), Err(error), "{at}");
            assert!(decrypt(text[..at].to_vec(), b"here").is_err());
        }
    }

    #[test]
    fn the_same_text_is_never_encrypted_to_the_same_bytes() {
        let cipher = cipher(5);
        let encrypt = || {
            let mut text = vec![0; 40];
            cipher.encrypt(&mut text, 0, b"");
            text
        };
        assert_ne!(encrypt()[..40], encrypt()[..40]);
    }

    #[test]
    fn an_older_key_decrypts_what_it_encrypted() {
        let old = DataKey { number: 1, secret: [1; 32] };
        let new = DataKey { number: 2, secret: [2; 32] };
        let random: Random = |bytes| bytes.fill(3);
        let mut text = b"text".to_vec();
        Cipher::new(&old, &[], random).encrypt(&mut text, 0, b"");
        let both = Cipher::new(&new, std::slice::from_ref(&old), random);
        let only_new = Cipher::new(&new, &[], random);
        assert!(both.has_key_for(&text) && !only_new.has_key_for(&text));
        assert_eq!(only_new.decrypt(&mut text.clone(), b""), Err(DecryptError::UnknownKey));
        both.decrypt(&mut text, b"").unwrap();
        assert_eq!(text, b"text");
        assert!(!format!("{both:?} {old:?}").contains("1, 1"));
    }
}
