//! The access key for an AWS endpoint, and its renewal. See `docs/reference/aws.md`.
//!
//! # Invariants
//!
//! - Only [`Credentials::key`] uses the network, and a failed renewal does not discard a valid key.
//! - An endpoint outside AWS that accepts the placeholder does not depend on a role of the machine.
//! - No error quotes a file, a response or the output of a process, which may contain a secret.
//!
//! Tested by `tests.rs`, and by `tests/operations/triggers/test_aws_settings.py`.

mod chain;
mod expiring_key;
mod roles;
mod sts;
#[cfg(test)]
mod tests;
mod transport;

pub use roles::{ContainerToken, ECS_AGENT_URL, INSTANCE_METADATA_URL, Role};
pub use transport::Transport;

use crate::aws_profile::{Environment, Profile};
use crate::tls::Trust;
use crate::{AccessKey, aws_endpoint, now_ms};
use anyhow::{bail, ensure};
use chain::Chain;
use expiring_key::ExpiringKey;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A key is renewed this long before it expires, or after half of its lifetime if that is later.
const RENEWAL_MARGIN_MS: u64 = 5 * 60 * 1000;
/// The time between failed renewals. A key that had expired on arrival is also used for this long.
const RETRY_INTERVAL_MS: u64 = 10_000;
/// How long the first calls wait for a role before they use the placeholder.
const ROLE_WAIT: Duration = Duration::from_millis(250);
pub(crate) const PLACEHOLDER_ID: &str = "unsigned";
/// The errors after which a key should be discarded.
pub const REJECTED_KEY: [&str; 2] = ["ExpiredTokenException", "UnrecognizedClientException"];

type Loading = Shared<BoxFuture<'static, Result<AccessKey, String>>>;

#[derive(Clone)]
enum Provider {
    Fixed(AccessKey),
    Chain(Chain),
    Role { role: Role, transport: Arc<dyn Transport> },
}

impl Provider {
    async fn load(&self) -> anyhow::Result<ExpiringKey> {
        match self {
            Provider::Fixed(key) => Ok(ExpiringKey { key: key.clone(), expires_ms: u64::MAX }),
            Provider::Chain(chain) => chain.load().await,
            Provider::Role { role, transport } => role.load(Arc::clone(transport)).await,
        }
    }
}

#[derive(Default)]
struct Cache {
    lease: Option<ExpiringKey>,
    renew_ms: u64,
    loading: Option<Loading>,
    first_call: Option<Instant>,
    is_placeholder_rejected: bool,
}

pub struct Credentials {
    provider: Provider,
    /// The region of the profile.
    pub region: Option<String>,
    cache: Arc<Mutex<Cache>>,
}

impl Credentials {
    /// Uses the first of: `profile`, the AWS variables with `prefix`, the plain ones, `AWS_PROFILE`, the default
    /// profile, a role of the machine, and a placeholder for endpoints that check no signatures.
    pub fn find(profile: Option<&str>, prefix: &str) -> anyhow::Result<Credentials> {
        Credentials::find_in(&Environment::of_process(), profile, prefix)
    }

    fn find_in(
        environment: &Environment,
        profile: Option<&str>,
        prefix: &str,
    ) -> anyhow::Result<Credentials> {
        if profile.is_none()
            && let Some(key) = Credentials::key_of_variables(environment, prefix)?
        {
            return Ok(Credentials::fixed(key));
        }
        ensure!(
            profile.is_some() || environment.get("AWS_ACCESS_KEY_ID").is_none(),
            "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        );
        let profile = Profile::read(environment, profile)?;
        let region = profile.get("region").map(str::to_owned);
        Ok(Credentials {
            provider: Provider::Chain(Chain::of(&profile)),
            region,
            cache: Arc::default(),
        })
    }

    /// Uses the AWS variables with `prefix`, the plain ones, or else the placeholder. It reads no profile.
    pub fn of_variables(prefix: &str) -> anyhow::Result<Credentials> {
        let key = Credentials::key_of_variables(&Environment::of_process(), prefix)?;
        Ok(Credentials::fixed(key.unwrap_or_else(placeholder)))
    }

    fn key_of_variables(
        environment: &Environment,
        prefix: &str,
    ) -> anyhow::Result<Option<AccessKey>> {
        Ok(prefixed_key(environment, prefix)?.or_else(|| chain::key_of(environment, "AWS")))
    }

    /// Uses the AWS variables with `prefix`, or else the placeholder.
    pub fn of_prefix(prefix: &str) -> anyhow::Result<Credentials> {
        let key = prefixed_key(&Environment::of_process(), prefix)?;
        Ok(Credentials::fixed(key.unwrap_or_else(placeholder)))
    }

    /// For endpoints that check no signatures.
    pub fn placeholder() -> Credentials {
        Credentials::fixed(placeholder())
    }

    /// Uses only this role, whatever the environment and the profiles say.
    pub fn of_role(role: Role, transport: Arc<dyn Transport>) -> Credentials {
        let provider = Provider::Role { role, transport };
        Credentials { provider, region: None, cache: Arc::default() }
    }

    fn fixed(key: AccessKey) -> Credentials {
        Credentials { provider: Provider::Fixed(key), region: None, cache: Arc::default() }
    }

    /// Sets the endpoint that will be called. An AWS endpoint never gets the placeholder, so the instance's role is
    /// tried too, and `trust` also applies to STS.
    pub fn for_url(mut self, url: &str, trust: Option<Trust>) -> Credentials {
        if let Provider::Chain(chain) = &mut self.provider {
            chain.aws_region = aws_endpoint::region_of(url);
            chain.aws_trust = trust.filter(|_| chain.aws_region.is_some());
        }
        self
    }

    pub async fn key(&self) -> anyhow::Result<AccessKey> {
        let is_optional = match &self.provider {
            Provider::Fixed(key) => return Ok(key.clone()),
            Provider::Chain(chain) if chain.is_empty() => return Ok(placeholder()),
            Provider::Chain(chain) => chain.is_optional(),
            Provider::Role { .. } => false,
        };
        let (usable, loading, deadline) = {
            let mut cache = lock(&self.cache);
            let now_ms = now_ms();
            let valid = cache.lease.as_ref().filter(|lease| now_ms < lease.expires_ms);
            let may_be_unsigned = is_optional && !cache.is_placeholder_rejected;
            let usable =
                valid.map(|it| it.key.clone()).or_else(|| may_be_unsigned.then(placeholder));
            if let Some(key) = usable.as_ref().filter(|_| now_ms < cache.renew_ms) {
                return Ok(key.clone());
            }
            let loading = cache.loading.get_or_insert_with(|| self.load()).clone();
            (usable, loading, *cache.first_call.get_or_insert_with(Instant::now) + ROLE_WAIT)
        };
        match usable {
            None => loading.await.map_err(anyhow::Error::msg),
            Some(key) => {
                Ok(timeout_at(deadline, loading).await.ok().and_then(Result::ok).unwrap_or(key))
            }
        }
    }

    /// Loads a key in a task, so that a caller that gives up does not cancel it.
    fn load(&self) -> Loading {
        let provider = self.provider.clone();
        let cache = Arc::clone(&self.cache);
        let task = tokio::spawn(async move {
            let loaded = provider.load().await.map_err(|error| format!("{error:#}"));
            lock(&cache).store(loaded, now_ms())
        });
        task.map(|result| result.unwrap_or_else(|error| Err(error.to_string()))).boxed().shared()
    }

    /// Discards a key that the endpoint rejected. Returns false if no source can provide another key.
    pub async fn discard(&self, rejected: &AccessKey) -> bool {
        let mut cache = lock(&self.cache);
        cache.is_placeholder_rejected |= rejected.id == PLACEHOLDER_ID;
        let is_rejected = |key: &AccessKey| key.id == rejected.id && key.token == rejected.token;
        if cache.lease.take_if(|lease| is_rejected(&lease.key)).is_some() {
            cache.renew_ms = 0;
        }
        match &self.provider {
            Provider::Fixed(_) => false,
            Provider::Chain(chain) => !chain.is_empty(),
            Provider::Role { .. } => true,
        }
    }
}

impl Cache {
    fn store(
        &mut self,
        loaded: Result<ExpiringKey, String>,
        now_ms: u64,
    ) -> Result<AccessKey, String> {
        self.loading = None;
        self.renew_ms = now_ms + RETRY_INTERVAL_MS;
        let ExpiringKey { key, mut expires_ms } = loaded.inspect_err(|error| {
            if self.lease.as_ref().is_some_and(|lease| now_ms < lease.expires_ms) {
                tracing::warn!(error, "cannot renew an AWS access key; keeping the current one");
            }
        })?;
        // The local clock may be wrong, and EC2 extends the validity of keys while it cannot replace them.
        if expires_ms <= now_ms {
            expires_ms = now_ms + RETRY_INTERVAL_MS;
        }
        self.renew_ms = expires_ms - RENEWAL_MARGIN_MS.min((expires_ms - now_ms) / 2);
        self.lease = Some(ExpiringKey { key: key.clone(), expires_ms });
        Ok(key)
    }
}

fn lock(cache: &Mutex<Cache>) -> MutexGuard<'_, Cache> {
    cache.lock().unwrap_or_else(PoisonError::into_inner)
}

fn placeholder() -> AccessKey {
    AccessKey { id: PLACEHOLDER_ID.to_owned(), secret: "none".to_owned(), token: None }
}

fn prefixed_key(environment: &Environment, prefix: &str) -> anyhow::Result<Option<AccessKey>> {
    let is_set = |name: &str| environment.get(&format!("{prefix}_AWS_{name}")).is_some();
    if is_set("ACCESS_KEY_ID") != is_set("SECRET_ACCESS_KEY") {
        bail!("set both {prefix}_AWS_ACCESS_KEY_ID and {prefix}_AWS_SECRET_ACCESS_KEY");
    }
    Ok(chain::key_of(environment, &format!("{prefix}_AWS")))
}
