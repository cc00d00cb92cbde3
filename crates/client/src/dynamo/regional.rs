//! Signs each request for the region that receives it, with a key that is renewed.
//!
//! Behind a load balancer, any of several regions may receive a request. One that checks the region of a signature
//! rejects the others, so the request is signed for each region in turn, beginning with the one that last accepted.
//!
//! # Invariants
//!
//! - A request is sent again only after its signature or its key was rejected, and so had no effect.
//! - All attempts of a call share its timeout.
//! - However many calls fail, the source of the key is asked about once per [`RELOAD_INTERVAL`].
//!
//! Tested by `mod.rs` against a scripted socket, and by `tests/operations/drills/test_monitor_balanced.py`.

use super::messages::Signer;
use super::outcome::{INVALID_SIGNATURE, NO_CREDENTIALS, Outcome, Reply, failed, send};
use crate::AccessKey;
use crate::aws_credentials::{Credentials, REJECTED_KEY};
use crate::http::Endpoint;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_wire::Operation;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Clones share the key, and what they have learned about the region.
#[derive(Clone)]
pub struct RegionalSigner {
    keys: Arc<Keys>,
    regions: Arc<[String]>,
    /// The index of the region whose signature was last accepted.
    accepted: Arc<AtomicUsize>,
    identifies_region: bool,
}

struct Keys {
    credentials: Credentials,
    reloads: Mutex<Reloads>,
}

#[derive(Default)]
struct Reloads {
    discarded: Option<Instant>,
    failure: Option<(Instant, String)>,
}

impl RegionalSigner {
    /// For an endpoint that leads to any of `regions`.
    pub fn new(credentials: Credentials, regions: Vec<String>) -> RegionalSigner {
        RegionalSigner {
            keys: Arc::new(Keys { credentials, reloads: Mutex::default() }),
            regions: regions.into(),
            accepted: Arc::default(),
            identifies_region: false,
        }
    }

    /// A signer with the same key, for an endpoint of one region.
    pub fn for_region(&self, region: &str) -> RegionalSigner {
        RegionalSigner {
            keys: Arc::clone(&self.keys),
            regions: Arc::from([region.to_owned()]),
            accepted: Arc::default(),
            identifies_region: false,
        }
    }

    /// Declares that each region accepts only its own signatures, so that a success shows which region responded.
    pub fn identify_region_by_signature(&mut self) {
        self.identifies_region = true;
    }

    /// Boxed, so that it is not compiled again in every crate that calls a client.
    pub(super) fn call<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        operation: Operation,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(async move {
            let deadline = Instant::now() + timeout;
            let key = match self.keys.key(deadline).await {
                Ok(key) => key,
                Err(error) => return failed(NO_CREDENTIALS, error).into(),
            };
            let result = self.call_regions(endpoint, operation, &key, &body, deadline).await;
            if result.outcome.error_code().is_some_and(|code| REJECTED_KEY.contains(&code))
                && let Some(key) = self.keys.replacement(&key, deadline).await
            {
                return self.call_regions(endpoint, operation, &key, &body, deadline).await;
            }
            result
        })
    }

    async fn call_regions(
        &self,
        endpoint: &Endpoint,
        operation: Operation,
        key: &AccessKey,
        body: &Bytes,
        deadline: Instant,
    ) -> Reply {
        let first = self.accepted.load(Ordering::Relaxed);
        let mut result = Reply::from(Outcome::NotSent("the client has no region".to_owned()));
        for turn in 0..self.regions.len() {
            let index = (first + turn) % self.regions.len();
            let signer = Signer { key: key.clone(), region: self.regions[index].clone() };
            let remaining = deadline.saturating_duration_since(Instant::now());
            result = send(endpoint, operation, Some(&signer), body.clone(), remaining).await;
            if let Outcome::Ok(_) = result.outcome {
                // A late response of the previous region must not undo what another call has learned.
                if index != first {
                    self.accepted.store(index, Ordering::Relaxed);
                }
                if self.identifies_region {
                    result.region.get_or_insert(signer.region);
                }
            }
            if result.outcome.error_code() != Some(INVALID_SIGNATURE) {
                break;
            }
        }
        result
    }
}

impl Keys {
    fn reloads(&self) -> MutexGuard<'_, Reloads> {
        self.reloads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn key(&self, deadline: Instant) -> Result<AccessKey, String> {
        let failure = self.reloads().failure.clone();
        if let Some((time, error)) = failure
            && time.elapsed() < RELOAD_INTERVAL
        {
            return Err(error);
        }
        let Ok(loaded) = timeout_at(deadline, self.credentials.key()).await else {
            return Err("the access key was not obtained in time".to_owned());
        };
        loaded.map_err(|error| {
            let error = format!("{error:#}");
            self.reloads().failure = Some((Instant::now(), error.clone()));
            error
        })
    }

    /// Another key than the rejected one, if the source has one.
    async fn replacement(&self, rejected: &AccessKey, deadline: Instant) -> Option<AccessKey> {
        let discarded = self.reloads().discarded;
        if discarded.is_none_or(|time| time.elapsed() >= RELOAD_INTERVAL) {
            self.reloads().discarded = Some(Instant::now());
            self.credentials.discard(rejected).await;
        }
        let key = self.key(deadline).await.ok()?;
        if key.id == rejected.id && key.token == rejected.token {
            return None;
        }
        Some(key)
    }
}
