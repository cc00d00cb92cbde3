//! The secret of an access key, and the signing key that was last derived from it.
//!
//! # Invariants
//!
//! - A signing key is reachable only through its credential, whose secret cannot change. Revoking or replacing an
//!   access key therefore needs no invalidation.

use super::Scope;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(super) type SigningKey = [u8; 32];

struct ScopedKey {
    scope: Scope,
    key: SigningKey,
}

/// The secret and session token of an access key. Copies share them, and the signing key.
#[derive(Clone)]
pub struct Credential(Arc<Secrets>);

struct Secrets {
    secret: String,
    token: Option<String>,
    last_key: Mutex<Option<ScopedKey>>,
}

impl Credential {
    pub fn new(secret: String, token: Option<String>) -> Self {
        Credential(Arc::new(Secrets { secret, token, last_key: Mutex::default() }))
    }

    /// The secret access key.
    pub fn secret(&self) -> &str {
        &self.0.secret
    }

    /// The session token that must come with it, if any.
    pub fn token(&self) -> Option<&str> {
        self.0.token.as_deref()
    }

    fn last_key(&self) -> MutexGuard<'_, Option<ScopedKey>> {
        self.0.last_key.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn cached_key(&self, scope: &Scope) -> Option<SigningKey> {
        self.last_key().as_ref().filter(|last| last.scope == *scope).map(|last| last.key)
    }

    pub(super) fn cache_key(&self, scope: Scope, key: SigningKey) {
        *self.last_key() = Some(ScopedKey { scope, key });
    }
}

impl PartialEq for Credential {
    fn eq(&self, other: &Self) -> bool {
        self.secret() == other.secret() && self.token() == other.token()
    }
}

impl Eq for Credential {}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential(<hidden>)")
    }
}
