//! Sessions, the one-time token, and the anonymous access to a cluster that needs no credentials.
//!
//! # Invariants
//!
//! - Anonymous access and the token exist only on a loopback address. A public `--host` disables anonymous access.
//! - The anonymous session has no credentials, so a wrong guess about the cluster's protection grants nothing.
//! - Sessions exist only in memory.
//!
//! Tested below, and by `tests/console/test_console_access.py`.

use super::credentials::{Credentials, Principal};
use super::probes::{self, Permission};
use crate::options::Options;
use meridian_client::cluster_file::Cluster;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;

/// Beyond this many sessions, the least recently used one is closed.
const SESSIONS_MAX: usize = 256;
/// The most sessions of one access key, so that one key cannot evict the sessions of others.
const SESSIONS_PER_KEY_MAX: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// How long a response of the cluster about permissions is reused.
const RESPONSE_TTL: Duration = Duration::from_secs(5);

pub struct Session {
    pub credentials: Arc<Credentials>,
    /// Every submitted form must contain this token.
    pub csrf_token: String,
    /// The value of the cookie.
    pub id: String,
    may_read: CachedResponse,
}

impl Session {
    fn new(credentials: Arc<Credentials>) -> Arc<Session> {
        let may_read = CachedResponse::default();
        Arc::new(Session { credentials, csrf_token: random_token(), id: random_token(), may_read })
    }

    /// While no node responds, the last known result applies.
    pub async fn may_read(&self, cluster: &Cluster) -> bool {
        let probe = probes::has_permission(&self.credentials, cluster, Permission::Read);
        self.may_read.get(probe).await.unwrap_or(self.credentials.signed_in_key().is_none())
    }
}

/// The latest result of a probe, and the time of the last attempt.
#[derive(Default)]
struct CachedResponse(Mutex<(Option<bool>, Option<Instant>)>);

impl CachedResponse {
    fn last(&self) -> Option<bool> {
        lock(&self.0).0
    }

    async fn get(&self, probe: impl Future<Output = Option<bool>>) -> Option<bool> {
        let (known, probed_at) = *lock(&self.0);
        if known.is_some() && probed_at.is_some_and(|time| time.elapsed() < RESPONSE_TTL) {
            return known;
        }
        let response = probe.await;
        let mut state = lock(&self.0);
        *state = (response.or(state.0), Some(Instant::now()));
        state.0
    }
}

pub struct Sessions {
    is_loopback: bool,
    owner: Arc<Credentials>,
    anonymous: Arc<Session>,
    /// Whether the cluster requires credentials, if the options say so. Otherwise the console probes the cluster.
    is_protected: Option<bool>,
    found_protected: CachedResponse,
    token: Mutex<Option<String>>,
    /// The open sessions with the time of their last use, the oldest first.
    open: Mutex<VecDeque<(Arc<Session>, Instant)>>,
}

impl Sessions {
    pub fn new(options: &Options, is_loopback: bool) -> anyhow::Result<Sessions> {
        let owner = Credentials::of_owner(&options.owner)?;
        let has_credentials = !owner.flags.is_empty();
        Ok(Sessions {
            is_loopback,
            owner: Arc::new(owner),
            anonymous: Session::new(Arc::default()),
            is_protected: (has_credentials || !is_loopback || options.public_host().is_some())
                .then_some(true)
                .or(options.is_protected),
            found_protected: CachedResponse::default(),
            token: Mutex::default(),
            open: Mutex::default(),
        })
    }

    /// The credentials of the user who started the console.
    pub fn owner(&self) -> Arc<Credentials> {
        Arc::clone(&self.owner)
    }

    /// A cluster counts as protected until a node has shown that it is not.
    async fn needs_sign_in(&self, cluster: &Cluster) -> bool {
        // A protected cluster is not probed again, because its nodes would log each unsigned call.
        match self.is_protected.or(self.found_protected.last().filter(|found| *found)) {
            Some(known) => known,
            None => self.found_protected.get(probes::is_protected(cluster)).await != Some(false),
        }
    }

    /// Issues the one-time token, unless none is needed or allowed.
    pub async fn issue_token(&self, cluster: &Cluster) -> Option<String> {
        let is_useful = self.is_loopback && self.needs_sign_in(cluster).await;
        is_useful.then(|| lock(&self.token).insert(random_token()).clone())
    }

    pub fn redeem_token(&self, given: &str) -> Option<Arc<Session>> {
        lock(&self.token).take_if(|token| given.as_bytes().ct_eq(token.as_bytes()).into())?;
        Some(self.open(Arc::clone(&self.owner)))
    }

    pub fn open(&self, credentials: Arc<Credentials>) -> Arc<Session> {
        let session = Session::new(credentials);
        let mut open = lock(&self.open);
        let principal = |index: &usize| &open[*index].0.credentials.principal;
        let same_principal: Vec<usize> = (0..open.len())
            .filter(|index| *principal(index) == session.credentials.principal)
            .collect();
        // The owner's session is never evicted, because the owner could not sign in again.
        let oldest = (0..open.len()).find(|index| *principal(index) != Principal::Owner);
        let evicted = match same_principal.len() >= SESSIONS_PER_KEY_MAX {
            true => same_principal.first().copied(),
            false => oldest.filter(|_| open.len() >= SESSIONS_MAX),
        };
        evicted.and_then(|index| open.remove(index));
        open.push_back((Arc::clone(&session), Instant::now()));
        session
    }

    pub fn close(&self, session: &Session) {
        lock(&self.open).retain(|(other, _)| other.id != session.id);
    }

    /// The session of a cookie, or else the anonymous one where that is allowed.
    pub async fn find(&self, cookie: Option<&str>, cluster: &Cluster) -> Option<Arc<Session>> {
        if let Some(session) = cookie.and_then(|id| self.resume(id)) {
            return Some(session);
        }
        (!self.needs_sign_in(cluster).await).then(|| Arc::clone(&self.anonymous))
    }

    fn resume(&self, id: &str) -> Option<Arc<Session>> {
        let mut open = lock(&self.open);
        open.retain(|(_, used)| used.elapsed() < IDLE_TIMEOUT);
        let index = open
            .iter()
            .position(|(session, _)| id.as_bytes().ct_eq(session.id.as_bytes()).into())?;
        let (session, _) = open.remove(index)?;
        open.push_back((Arc::clone(&session), Instant::now()));
        Some(session)
    }

    /// The CSRF token of the sign-in form, which has no session yet.
    pub fn sign_in_token(&self) -> &str {
        &self.anonymous.csrf_token
    }
}

fn random_token() -> String {
    meridian_base::hex::encode(&rand::random::<[u8; 24]>())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Owner, Source};
    use meridian_client::AccessKey;

    fn sessions(is_protected: bool, is_loopback: bool) -> (Sessions, Cluster) {
        let endpoint = String::new();
        let admin = String::new();
        let options = Options {
            source: Source::Node { region: "eu".to_owned(), endpoint, admin },
            owner: Owner::default(),
            is_protected: Some(is_protected),
            is_playground: false,
            sample: None,
            reports: "reports".into(),
            scenarios: None,
            hosts: Vec::new(),
            tls: None,
        };
        (Sessions::new(&options, is_loopback).unwrap(), options.source.read().unwrap())
    }

    #[tokio::test]
    async fn only_loopback_has_a_token_or_anonymous_access() {
        for (is_protected, is_loopback, expected) in [
            (false, true, (false, true)),
            (true, true, (true, false)),
            (false, false, (false, false)),
        ] {
            let (sessions, cluster) = sessions(is_protected, is_loopback);
            let has_token = sessions.issue_token(&cluster).await.is_some();
            assert_eq!(
                (has_token, sessions.find(Some("guess"), &cluster).await.is_some()),
                expected
            );
            assert!(sessions.redeem_token("").is_none());
        }
    }

    #[tokio::test]
    async fn the_token_works_once_and_no_key_displaces_its_session() {
        let (sessions, cluster) = sessions(true, true);
        let token = sessions.issue_token(&cluster).await.unwrap();
        let owner = sessions.redeem_token(&token).unwrap();
        assert!(sessions.redeem_token(&token).is_none());
        let sign_in = |id: String| {
            let key = AccessKey { id, secret: String::new(), token: None };
            sessions.open(Arc::new(Credentials::of_key(key)))
        };
        let first = sign_in("first".to_owned());
        (0..SESSIONS_MAX).for_each(|_| drop(sign_in("busy".to_owned())));
        assert!(sessions.resume(&first.id).is_some());
        (0..SESSIONS_MAX).for_each(|number| drop(sign_in(number.to_string())));
        assert!(sessions.resume(&first.id).is_none() && sessions.resume(&owner.id).is_some());
    }
}
