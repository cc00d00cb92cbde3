//! Prevents the replay of signed admin calls.
//!
//! # Invariants
//!
//! - A nonce is accepted once, and only by the process that issued it.
//! - Only a call with a valid signature gets or spends a nonce.
//! - The process that issued a nonce never offers a waiver when that nonce is reused, because the client would then
//!   repeat an executed call.
//!
//! Tested by `admin/tests/replays.rs`.

use super::error;
use crate::credentials::parse_signature;
use crate::listener::HttpResponse;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use meridian_admin::client::{NONCE_HEADER, NONCE_REQUEST, NONCE_WAIVER};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// The most unspent nonces. Issuing another one evicts the oldest.
const NONCES_MAX: usize = 4096;

/// Whether a call without TLS needs a nonce.
pub type NonceRule = Arc<dyn Fn() -> bool + Send + Sync>;

pub(super) struct Nonces {
    pub(super) rule: Option<NonceRule>,
    /// The prefix of every nonce of this process.
    prefix: String,
    unspent: Mutex<VecDeque<HeaderValue>>,
}

impl Default for Nonces {
    fn default() -> Self {
        let prefix = format!("{:016x}", rand::random::<u64>());
        Nonces { rule: None, prefix, unspent: Mutex::default() }
    }
}

impl Nonces {
    /// Returns a response if a validly signed call must not be executed, because it requests a nonce or lacks a valid
    /// one.
    pub(super) fn intercept(&self, head: &Parts, is_encrypted: bool) -> Option<HttpResponse> {
        // An eavesdropper can add a header that the signature does not cover.
        let is_signed = parse_signature(head)
            .is_ok_and(|it| it.signed_headers.iter().any(|name| name == NONCE_HEADER));
        let is_required = self.rule.as_ref().is_some_and(|rule| rule());
        let mut is_waived = false;
        let text = match head.headers.get(NONCE_HEADER).filter(|_| is_signed) {
            Some(nonce) if nonce == NONCE_REQUEST => return Some(self.issue()),
            Some(nonce) if self.spend(nonce) => return None,
            Some(nonce) if nonce == NONCE_WAIVER && !is_required => return None,
            Some(nonce) => {
                is_waived = !is_required && !nonce.as_bytes().starts_with(self.prefix.as_bytes());
                "the nonce of this call is spent, or another process issued it; repeat the command with the \
                 address of a single node"
            }
            None if is_encrypted || !is_required => return None,
            None => {
                "a signed admin call without TLS needs a nonce; use the `meridian` command, connect with TLS, \
                 or set `require_admin_nonces = false`"
            }
        };
        let mut response = error(StatusCode::FORBIDDEN, text);
        if is_waived {
            response.headers_mut().insert(NONCE_HEADER, HeaderValue::from_static(NONCE_WAIVER));
        }
        Some(response)
    }

    fn issue(&self) -> HttpResponse {
        let nonce =
            HeaderValue::try_from(format!("{}{:032x}", self.prefix, rand::random::<u128>()));
        let nonce = nonce.expect("hexadecimal digits are a valid header");
        let mut unspent = self.unspent.lock().expect("the lock is not poisoned");
        if unspent.len() >= NONCES_MAX {
            unspent.pop_front();
        }
        unspent.push_back(nonce.clone());
        let mut response =
            error(StatusCode::PRECONDITION_REQUIRED, "sign the call again with this nonce");
        response.headers_mut().insert(NONCE_HEADER, nonce);
        response
    }

    fn spend(&self, nonce: &HeaderValue) -> bool {
        let mut unspent = self.unspent.lock().expect("the lock is not poisoned");
        let index = unspent.iter().rposition(|known| known == nonce);
        index.and_then(|index| unspent.remove(index)).is_some()
    }
}
