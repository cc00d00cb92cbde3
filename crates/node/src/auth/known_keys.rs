//! The cluster's access keys, in the form that this node uses to verify signatures.
//!
//! `docs/internals/encryption.md#identities` describes the key hierarchy and how a change propagates.
//!
//! # Invariants
//!
//! - A node that cannot decrypt the identity key uses none of these access keys and changes
//!   nothing.
//! - An unreadable policy denies everything to the identities that have it.
//! - No secret is printed.
//!
//! Tested below, and by `cluster_tests/security/identities.rs` over regions.

use meridian_access::{Identity, Policy, User};
use meridian_api::identities::KnownKey;
use meridian_archive::{ArchiveError, DataKey, MasterKey, NONCE_BYTES};
use meridian_control::identities::{AccessKey, Holder, Identities, Kind, Sealed};
use meridian_control::shared::Shared;
use meridian_runtime as rt;
use meridian_storage::Cipher;
use meridian_transport::Secret;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::sigv4::Credential;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The purpose string with which the wrapping key is derived from the cluster secret.
const PURPOSE: &str = "meridian identity key";
/// The name of the wrapped key in errors.
const OBJECT: &str = "the identity key";
/// Replaces a policy from a newer release that this release cannot read.
const DENIES_ALL: &str =
    r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}"#;

/// The key that encrypts the secrets of access keys.
#[derive(Clone)]
pub struct IdentityKey {
    key: DataKey,
    cipher: Cipher,
}

impl IdentityKey {
    /// Generates a new key.
    pub fn random() -> Self {
        let mut secret = [0; 32];
        rt::fill_random(&mut secret);
        IdentityKey::new(DataKey::new(
            u32::try_from(rt::random() >> 32).unwrap_or_default(),
            secret,
        ))
    }

    fn new(key: DataKey) -> Self {
        let storage_key = meridian_storage::DataKey { number: key.number(), secret: *key.secret() };
        IdentityKey { key, cipher: Cipher::new(&storage_key, &[], rt::fill_random) }
    }

    /// Encrypts the secret and the session token of an access key.
    pub fn seal(&self, id: &str, credential: &Credential) -> Sealed {
        let token = credential.token().into_iter().flat_map(|token| ["\n", token]);
        let parts = std::iter::once(credential.secret()).chain(token);
        let mut text: Vec<u8> = parts.flat_map(str::bytes).collect();
        self.cipher.encrypt(&mut text, 0, id.as_bytes());
        Sealed(text)
    }

    fn open(&self, id: &str, sealed: &Sealed) -> Option<Credential> {
        let mut text = sealed.0.clone();
        self.cipher.decrypt(&mut text, id.as_bytes()).ok()?;
        let text = String::from_utf8(text).ok()?;
        let (secret, token) = match text.split_once('\n') {
            Some((secret, token)) => (secret, Some(token.to_owned())),
            None => (text.as_str(), None),
        };
        Some(Credential::new(secret.to_owned(), token))
    }
}

/// The access keys that were decrypted from the latest state.
#[derive(Default)]
struct KeyCache {
    from: Shared<Identities>,
    keys: BTreeMap<String, Arc<KnownKey>>,
    /// Why the access keys cannot be used.
    problem: Option<String>,
    /// When this node's replica of the global group was last confirmed to be current.
    confirmed_at: Option<rt::Instant>,
}

/// The access keys of the cluster.
pub struct KnownKeys {
    /// Derived from the cluster secret.
    wrapping: MasterKey,
    /// The last decrypted identity key and its generation. It remains usable if it is rewrapped with an unknown secret.
    key: Mutex<Option<(u32, IdentityKey)>>,
    cache: Mutex<KeyCache>,
    update_lock: Mutex<()>,
}

impl KnownKeys {
    /// Creates an empty set of keys for a cluster with this secret.
    pub fn new(secret: Option<&Secret>) -> Self {
        let derived = |text: &str| MasterKey::derived(PURPOSE, text);
        // The empty secret decrypts an identity key that was wrapped before the cluster had a secret.
        let (first, older) = match secret {
            None => (derived(""), Vec::new()),
            Some(secret) => {
                let others = secret.accepted().skip(1).chain([""]);
                (derived(secret.reveal()), others.map(derived).collect())
            }
        };
        let wrapping = first.with_previous_keys(older);
        KnownKeys {
            wrapping,
            key: Mutex::default(),
            cache: Mutex::default(),
            update_lock: Mutex::default(),
        }
    }

    fn cache(&self) -> MutexGuard<'_, KeyCache> {
        self.cache.lock().expect("the lock is not poisoned")
    }

    /// Looks up an enabled access key. The key may have expired.
    pub fn key(&self, id: &str) -> Option<Arc<KnownKey>> {
        self.cache().keys.get(id).cloned()
    }

    /// The identity of each enabled access key that has not expired.
    pub(crate) fn identities(&self, now_ms: u64) -> Vec<Arc<Identity>> {
        let cache = self.cache();
        let valid = cache.keys.values().filter(|key| key.until_ms.is_none_or(|ms| now_ms < ms));
        valid.map(|key| Arc::clone(&key.identity)).collect()
    }

    /// Why this node cannot use the access keys of the cluster.
    pub fn problem(&self) -> Option<String> {
        self.cache().problem.clone()
    }

    /// Whether the cluster has this access key, and this node cannot decrypt it.
    pub fn is_unreadable(&self, id: &str) -> bool {
        let cache = self.cache();
        cache.problem.is_some() && cache.from.keys().contains_key(id)
    }

    /// The time since the keys were last confirmed to be current, or `None` if they never were.
    pub fn age(&self) -> Option<Duration> {
        self.cache().confirmed_at.map(|at| at.elapsed())
    }

    /// Records that the keys were current at the given time.
    pub fn confirm(&self, at: rt::Instant) {
        self.cache().confirmed_at = Some(at);
    }

    /// Whether the identity key is wrapped with this node's current cluster secret.
    pub fn has_current_wrapping(&self, wrapped: &Sealed) -> bool {
        let wrapper = MasterKey::wrapping_key_id(OBJECT, &wrapped.0);
        wrapper.is_ok_and(|wrapper| wrapper == self.wrapping.id())
    }

    pub fn wrap(&self, key: &IdentityKey) -> Sealed {
        let mut nonce = [0; NONCE_BYTES];
        rt::fill_random(&mut nonce);
        Sealed(self.wrapping.wrap(&key.key, nonce))
    }

    /// Decrypts the identity key of a state.
    ///
    /// # Errors
    ///
    /// A message that says why the key cannot be decrypted, and what to do.
    pub fn open(&self, state: &Identities) -> Result<IdentityKey, String> {
        let mut last = self.key.lock().expect("the lock is not poisoned");
        if let Some((_, key)) =
            last.as_ref().filter(|(generation, _)| *generation == state.generation())
        {
            return Ok(key.clone());
        }
        let wrapped = state.identity_key().ok_or("the cluster has no identity key yet")?;
        let opened = self.wrapping.unwrap(OBJECT, &wrapped.0).map_err(|error| match error {
            ArchiveError::WrongKey { .. } => {
                "the identity key is encrypted with another cluster secret: add the former secret \
                 as the second line of cluster_secret_file, and restart the node; if that secret \
                 is lost, run `meridian admin key reset`"
                    .to_owned()
            }
            other => other.to_string(),
        })?;
        Ok(last.insert((state.generation(), IdentityKey::new(opened))).1.clone())
    }

    /// Loads the state that `newest` returns. Calls are serialized, so an older state never replaces a newer one.
    pub(crate) fn follow(&self, newest: impl FnOnce() -> Shared<Identities>) {
        let _guard = self.update_lock.lock().expect("the lock is not poisoned");
        self.learn(&newest());
    }

    /// Replaces the cached access keys with those of `state`.
    pub fn learn(&self, state: &Shared<Identities>) {
        let is_known = {
            let cache = self.cache();
            cache.from == *state && cache.problem.is_none()
        };
        if is_known || state.is_unused() {
            return;
        }
        // Requests continue to look up their keys in the meantime.
        let (keys, problem) = match self.open(state) {
            Ok(key) => (known_keys(state, &key), None),
            Err(problem) => (BTreeMap::new(), Some(problem)),
        };
        let mut cache = self.cache();
        if let Some(why) = problem.as_ref().filter(|_| cache.problem != problem) {
            tracing::error!(%why, "this node cannot use the access keys stored in the cluster");
        }
        (cache.from, cache.keys, cache.problem) = (state.clone(), keys, problem);
    }
}

/// Decrypts the enabled access keys, and attaches their owners' permissions.
fn known_keys(state: &Identities, key: &IdentityKey) -> BTreeMap<String, Arc<KnownKey>> {
    let mut policies = Policies { state, shared: BTreeMap::new(), by_owner: BTreeMap::new() };
    let mut known = BTreeMap::new();
    for (id, stored) in state.keys().iter().filter(|(_, stored)| stored.is_on) {
        let Some(credential) = key.open(id, &stored.secret) else {
            tracing::error!(id, "an access key stored in the cluster is damaged: remove it");
            continue;
        };
        let user = user(id, stored);
        let policies = Some(policies.of_owner(&stored.owner));
        let identity = Arc::new(Identity { user, policies });
        let permissions = state.grants(&stored.owner).flat_map(|holding| &holding.admin);
        let admin = permissions.copied().collect();
        let known_key = KnownKey { credential, identity, until_ms: stored.until_ms, admin };
        known.insert(id.clone(), Arc::new(known_key));
    }
    known
}

/// The user that an access key authenticates.
fn user(id: &str, key: &AccessKey) -> User {
    let name = &key.owner.name;
    match key.owner.kind {
        Kind::Role => User::of_role(ACCOUNT_ID, name, key.session.as_deref().unwrap_or(id)),
        // The name was validated when the user was created.
        Kind::User | Kind::Group => User::unnamed(ACCOUNT_ID, name),
    }
}

/// Caches the parsed policies of a state.
struct Policies<'s> {
    state: &'s Identities,
    shared: BTreeMap<&'s str, Arc<Policy>>,
    by_owner: BTreeMap<&'s Holder, Vec<Arc<Policy>>>,
}

impl<'s> Policies<'s> {
    fn of_owner(&mut self, owner: &'s Holder) -> Vec<Arc<Policy>> {
        if let Some(known) = self.by_owner.get(owner) {
            return known.clone();
        }
        let state = self.state;
        let mut policies = Vec::new();
        for holding in state.grants(owner) {
            policies.extend(holding.inline.iter().map(|(name, text)| parse_policy(name, text)));
            for name in &holding.attached {
                let text = state.policies().get(name).map(String::as_str).unwrap_or_default();
                let policy = self.shared.entry(name).or_insert_with(|| parse_policy(name, text));
                policies.push(Arc::clone(policy));
            }
        }
        self.by_owner.insert(owner, policies.clone());
        policies
    }
}

fn parse_policy(name: &str, text: &str) -> Arc<Policy> {
    let policy = Policy::of_identity(text).unwrap_or_else(|error| {
        tracing::error!(name, %error, "a policy cannot be read, and denies everything until it is replaced");
        Policy::of_identity(DENIES_ALL).expect("DENIES_ALL is a valid policy")
    });
    Arc::new(policy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_control::global::{Command, GlobalState};
    use meridian_control::identities::Change;

    fn secret(lines: &str) -> Secret {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        std::fs::write(&file, lines).unwrap();
        Secret::read(&file).unwrap()
    }

    /// What was wrapped with one secret, opened with another; the problem if it cannot be.
    fn opened(wrapped: Option<&str>, with: Option<&str>) -> Option<String> {
        let one = wrapped.map(secret);
        let other = with.map(secret);
        let one = KnownKeys::new(one.as_ref());
        let other = KnownKeys::new(other.as_ref());
        let key = IdentityKey::random();
        let mut state = GlobalState::new();
        let begin = Command::ChangeIdentities(Change::Begin { identity_key: one.wrap(&key) });
        let regions = vec!["a".to_owned()];
        let init = Command::InitCluster { cluster: "c".to_owned(), regions, at_ms: 1 };
        for (index, command) in [(1, init), (2, begin)] {
            state.apply(meridian_base::LogIndex(index), &command).unwrap();
        }
        other.learn(state.identities());
        // The key that was opened first must not outlive a reset.
        let from = state.identities().identity_key().unwrap().clone();
        let key = IdentityKey::random();
        let reset = Command::ChangeIdentities(Change::Reset { from, to: one.wrap(&key) });
        state.apply(meridian_base::LogIndex(3), &reset).unwrap();
        other.learn(state.identities());
        let found = other.open(state.identities());
        assert_eq!(found.is_ok(), other.problem().is_none());
        let credential = Credential::new("hush".to_owned(), Some("t".to_owned()));
        let sealed = key.seal("A", &credential);
        if let Ok(found) = &found {
            assert_eq!(found.open("A", &sealed), Some(credential));
            assert_eq!(found.open("B", &sealed), None, "it belongs to another access key");
        }
        other.problem()
    }

    #[test]
    fn the_identity_key_opens_while_the_cluster_secret_is_changed() {
        let old = "the-old-secret-of-it";
        let both = "the-old-secret-of-it\nthe-new-secret-of-it";
        let other_way = "the-new-secret-of-it\nthe-old-secret-of-it";
        let new = "the-new-secret-of-it";
        let rounds = [old, both, other_way, new];
        for round in rounds.windows(2) {
            for (one, two) in [(round[0], round[1]), (round[1], round[0])] {
                assert_eq!(opened(Some(one), Some(two)), None, "{one} {two}");
            }
        }
        assert_eq!(opened(None, Some(old)), None);
        for (one, two) in [(Some(old), Some(new)), (Some(old), None)] {
            assert!(opened(one, two).unwrap().contains("add the former secret as the second line"));
        }
    }

    #[test]
    fn a_policy_that_cannot_be_read_denies_everything() {
        assert_eq!(
            parse_policy("new", r#"{"Statement":"later"}"#),
            parse_policy("all", DENIES_ALL)
        );
    }
}
