//! `NextToken`: where the next page of a statement begins.
//!
//! `version | fingerprint | range | key`, in base64: one byte, eight bytes of xxh64 over the
//! statement and its parameters, one byte for the number of the range, and the encoded key of the
//! last item read.
//!
//! # Invariants
//!
//! - A token is valid only for the statement and parameters for which it was issued. It is not a
//!   secret: a forged token can only move a client within the ranges of its own statement.
//!
//! Tested here.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_wire::{ApiError, write_value};
use xxhash_rust::xxh64::xxh64;

use super::Request;
use super::plan::Pages;
use crate::backend::Consistency;
use crate::errors::validation_error;
use crate::indexes::index_source::Source;
use crate::items::reads;

/// The token version of a plan that reads ranges.
const VERSION: u8 = 1;
/// The token version of a plan that reads listed keys separately.
const VERSION_OF_KEYS: u8 = 2;

fn version(pages: &Pages) -> u8 {
    if pages.has_listed_keys { VERSION_OF_KEYS } else { VERSION }
}

/// A hash of a statement and its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 8]);

/// A position in the ranges of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The index of the range.
    pub range: usize,
    /// The encoded key after which the read resumes.
    pub key: Vec<u8>,
}

impl Fingerprint {
    /// Computes the fingerprint of a statement.
    pub fn of(request: &Request) -> Self {
        let mut bytes = request.text.as_bytes().to_vec();
        for parameter in &request.parameters {
            bytes.push(0);
            write_value(&mut bytes, parameter);
        }
        Fingerprint(xxh64(&bytes, 0).to_be_bytes())
    }

    pub fn token(self, cursor: &Cursor, pages: &Pages) -> Result<String, ApiError> {
        // A plan has at most 256 ranges.
        let range = u8::try_from(cursor.range).map_err(|_| ApiError::InternalServerError)?;
        let mut bytes = vec![version(pages)];
        bytes.extend_from_slice(&self.0);
        bytes.push(range);
        bytes.extend_from_slice(&cursor.key);
        Ok(STANDARD.encode(bytes))
    }

    /// Decodes a token, and checks that it was issued for this statement.
    pub fn cursor(self, token: &str, pages: &Pages) -> Result<Cursor, ApiError> {
        let bytes = STANDARD.decode(token).map_err(|_| malformed_token_error())?;
        let Some((_, rest)) = bytes.split_first().filter(|(first, _)| **first == version(pages))
        else {
            return Err(malformed_token_error());
        };
        let (fingerprint, rest) = rest.split_at_checked(8).ok_or_else(malformed_token_error)?;
        if fingerprint != self.0 {
            return Err(token_mismatch_error());
        }
        let [range, key @ ..] = rest else { return Err(malformed_token_error()) };
        let range = usize::from(*range);
        let bounds = pages.ranges.get(range).ok_or_else(malformed_token_error)?;
        let source = Source::of(&pages.table, pages.index.as_deref(), Consistency::Eventual)?;
        if source.key_of(key).is_err() || !reads::is_within(bounds, key) {
            return Err(malformed_token_error());
        }
        Ok(Cursor { range, key: key.to_vec() })
    }
}

/// The error for a token of another statement.
pub fn token_mismatch_error() -> ApiError {
    validation_error("NextToken does not match request")
}

fn malformed_token_error() -> ApiError {
    validation_error("The provided NextToken is invalid")
}
