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

/// What the cluster secret wraps here.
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
    /// A new one.
    pub fn random() -> Self {
        let mut secret = [0; 32];
        rt::fill(&mut secret);
        IdentityKey::new(DataKey::new(
            u32::try_from(rt::random() >> 32).unwrap_or_default(),
            secret,
        ))
    }

    fn new(key: DataKey) -> Self {
        let same = meridian_storage::DataKey { number: key.number(), secret: *key.secret() };
        IdentityKey { key, cipher: Cipher::new(&same, &[], rt::fill) }
    }

    /// Seals what proves an access key.
    pub fn seal(&self, id: &str, credential: &Credential) -> Sealed {
        let token = credential.token.iter().flat_map(|token| ["\n", token]);
        let parts = std::iter::once(credential.secret.as_str()).chain(token);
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
        Some(Credential { secret: secret.to_owned(), token })
    }
}

/// What the last state came to.
#[derive(Default)]
struct Learned {
    from: Shared<Identities>,
    keys: BTreeMap<String, Arc<KnownKey>>,
    /// Why the access keys cannot be used.
    problem: Option<String>,
    /// When this node last had all that the global group had decided.
    confirmed: Option<rt::Instant>,
}

/// The access keys of the cluster.
pub struct KnownKeys {
    /// Made of the cluster secret.
    wrapping: MasterKey,
    /// The last key that was opened, with its generation. It stays usable under an unknown wrapping.
    key: Mutex<Option<(u32, IdentityKey)>>,
    learned: Mutex<Learned>,
    following: Mutex<()>,
}

impl KnownKeys {
    /// Those of a cluster with this secret.
    pub fn new(secret: Option<&Secret>) -> Self {
        let derived = |text: &str| MasterKey::derived(PURPOSE, text);
        // What was made before there was a secret is opened too.
        let (first, older) = match secret {
            None => (derived(""), Vec::new()),
            Some(secret) => {
                let others = secret.accepted().skip(1).chain([""]);
                (derived(secret.reveal()), others.map(derived).collect())
            }
        };
        let wrapping = first.after(older);
        KnownKeys {
            wrapping,
            key: Mutex::default(),
            learned: Mutex::default(),
            following: Mutex::default(),
        }
    }

    fn learned(&self) -> MutexGuard<'_, Learned> {
        self.learned.lock().expect("no holder panics")
    }

    /// The access key of an id, if it is on. It may have ended.
    pub fn key(&self, id: &str) -> Option<Arc<KnownKey>> {
        self.learned().keys.get(id).cloned()
    }

    /// Why this node cannot use the access keys of the cluster.
    pub fn problem(&self) -> Option<String> {
        self.learned().problem.clone()
    }

    /// Whether the cluster has this access key, and this node cannot decrypt it.
    pub fn is_unreadable(&self, id: &str) -> bool {
        let learned = self.learned();
        learned.problem.is_some() && learned.from.keys().contains_key(id)
    }

    /// How long ago this node had all that the global group had decided; none when that was never so.
    pub fn age(&self) -> Option<Duration> {
        self.learned().confirmed.map(|at| at.elapsed())
    }

    /// Notes that it had all of that at a time.
    pub fn confirm(&self, at: rt::Instant) {
        self.learned().confirmed = Some(at);
    }

    /// Whether this node would wrap the identity key as it is wrapped.
    pub fn is_wrapped_so(&self, wrapped: &Sealed) -> bool {
        let wrapper = MasterKey::wrapper_of(OBJECT, &wrapped.0);
        wrapper.is_ok_and(|wrapper| wrapper == self.wrapping.id())
    }

    pub fn wrap(&self, key: &IdentityKey) -> Sealed {
        let mut nonce = [0; NONCE_BYTES];
        rt::fill(&mut nonce);
        Sealed(self.wrapping.wrap(&key.key, nonce))
    }

    /// The identity key of a state.
    ///
    /// # Errors
    ///
    /// Why it cannot be opened, and what to do.
    pub fn open(&self, state: &Identities) -> Result<IdentityKey, String> {
        let mut last = self.key.lock().expect("no holder panics");
        if let Some((_, key)) = last.as_ref().filter(|(of, _)| *of == state.generation()) {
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

    /// Takes over the state that `newest` returns. Calls take turns, so an older state never replaces a newer one.
    pub(crate) fn follow(&self, newest: impl FnOnce() -> Shared<Identities>) {
        let _turn = self.following.lock().expect("no holder panics");
        self.learn(&newest());
    }

    /// Takes over a state.
    pub fn learn(&self, state: &Shared<Identities>) {
        let is_known = {
            let learned = self.learned();
            learned.from == *state && learned.problem.is_none()
        };
        if is_known || state.is_unused() {
            return;
        }
        // Requests continue to look up their keys in the meantime.
        let (keys, problem) = match self.open(state) {
            Ok(key) => (known_keys(state, &key), None),
            Err(problem) => (BTreeMap::new(), Some(problem)),
        };
        let mut learned = self.learned();
        if let Some(why) = problem.as_ref().filter(|_| learned.problem != problem) {
            tracing::error!(%why, "this node cannot use the access keys stored in the cluster");
        }
        (learned.from, learned.keys, learned.problem) = (state.clone(), keys, problem);
    }
}

/// The access keys that are on, with what their owners may do.
fn known_keys(state: &Identities, key: &IdentityKey) -> BTreeMap<String, Arc<KnownKey>> {
    let mut policies = Policies { state, shared: BTreeMap::new(), of: BTreeMap::new() };
    let mut known = BTreeMap::new();
    for (id, stored) in state.keys().iter().filter(|(_, stored)| stored.is_on) {
        let Some(credential) = key.open(id, &stored.secret) else {
            tracing::error!(id, "an access key stored in the cluster is damaged: remove it");
            continue;
        };
        let (user, policies) = (user(id, stored), Some(policies.of(&stored.owner)));
        let identity = Arc::new(Identity { user, policies });
        let permissions = state.holdings(&stored.owner).flat_map(|holding| &holding.admin);
        let admin = permissions.copied().collect();
        let one = KnownKey { credential, identity, until_ms: stored.until_ms, admin };
        known.insert(id.clone(), Arc::new(one));
    }
    known
}

/// As whom an access key signs.
fn user(id: &str, key: &AccessKey) -> User {
    let name = &key.owner.name;
    match key.owner.kind {
        Kind::Role => User::of_role(ACCOUNT_ID, name, key.session.as_deref().unwrap_or(id)),
        // The name was checked when the user was made.
        Kind::User | Kind::Group => User::unnamed(ACCOUNT_ID, name),
    }
}

/// The policies of a state, each read once.
struct Policies<'s> {
    state: &'s Identities,
    shared: BTreeMap<&'s str, Arc<Policy>>,
    of: BTreeMap<&'s Holder, Vec<Arc<Policy>>>,
}

impl<'s> Policies<'s> {
    fn of(&mut self, owner: &'s Holder) -> Vec<Arc<Policy>> {
        if let Some(known) = self.of.get(owner) {
            return known.clone();
        }
        let (state, mut policies) = (self.state, Vec::new());
        for holding in state.holdings(owner) {
            policies.extend(holding.inline.iter().map(|(name, text)| read(name, text)));
            for name in &holding.attached {
                let text = state.policies().get(name).map(String::as_str).unwrap_or_default();
                let policy = self.shared.entry(name).or_insert_with(|| read(name, text));
                policies.push(Arc::clone(policy));
            }
        }
        self.of.insert(owner, policies.clone());
        policies
    }
}

fn read(name: &str, text: &str) -> Arc<Policy> {
    let policy = Policy::of_identity(text).unwrap_or_else(|error| {
        tracing::error!(name, %error, "a policy cannot be read, and denies everything until it is replaced");
        Policy::of_identity(DENIES_ALL).expect("it is a policy")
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
        let (one, other) = (wrapped.map(secret), with.map(secret));
        let (one, other) = (KnownKeys::new(one.as_ref()), KnownKeys::new(other.as_ref()));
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
        let (from, key) =
            (state.identities().identity_key().unwrap().clone(), IdentityKey::random());
        let reset = Command::ChangeIdentities(Change::Reset { from, to: one.wrap(&key) });
        state.apply(meridian_base::LogIndex(3), &reset).unwrap();
        other.learn(state.identities());
        let found = other.open(state.identities());
        assert_eq!(found.is_ok(), other.problem().is_none());
        let credential = Credential { secret: "hush".to_owned(), token: Some("t".to_owned()) };
        let sealed = key.seal("A", &credential);
        if let Ok(found) = &found {
            assert_eq!(found.open("A", &sealed), Some(credential));
            assert_eq!(found.open("B", &sealed), None, "it belongs to another access key");
        }
        other.problem()
    }

    #[test]
    fn the_identity_key_opens_while_the_cluster_secret_is_changed() {
        let (old, both, other_way, new) = (
            "the-old-secret-of-it",
            "the-old-secret-of-it\nthe-new-secret-of-it",
            "the-new-secret-of-it\nthe-old-secret-of-it",
            "the-new-secret-of-it",
        );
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
        assert_eq!(read("new", r#"{"Statement":"later"}"#), read("all", DENIES_ALL));
    }
}
