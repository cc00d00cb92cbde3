//! Signed calls to one DynamoDB endpoint, with retries.
//!
//! # Invariants
//!
//! - A call with an unknown outcome is sent again, so callers send only idempotent requests, or accept the error of a
//!   repeated one.
//!
//! Tested through a faulty proxy by `tests/operations/migration/test_migrate.py`.

use anyhow::Context;
use bytes::Bytes;
use http_body_util::Full;
use meridian_client::aws_credentials::{Credentials, REJECTED_KEY};
use meridian_client::aws_endpoint::{self, AwsService};
use meridian_client::dynamo::{self, Operation, Signer};
use meridian_client::http::{Endpoint, NoResponse, authority};
use meridian_client::tls::Trust;
use meridian_client::{AccessKey, region_from_environment, stderr};
use meridian_derive::ThreadSafe;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a call is retried before the endpoint has ever responded, and afterwards.
const RETRY_TIMEOUT_FIRST: Duration = Duration::from_secs(2);
const RETRY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
const KEY_RENEWALS_MAX: u32 = 2;
const CONFLICTS: [&str; 2] = ["ReplicatedWriteConflictException", "TransactionConflictException"];

/// Why an attempt failed, if that matters even when a later one succeeds.
#[derive(Debug, Clone, Copy)]
pub enum AttemptFailure {
    Throttled,
    /// The request may have taken effect, or may still do so.
    UnknownOutcome,
}

/// How to reach one side.
#[derive(Debug, Clone)]
pub struct ServiceOptions {
    pub url: String,
    /// The endpoint of DynamoDB Streams, if it cannot be derived from `url`.
    pub streams_url: Option<String>,
    pub region: Option<String>,
    pub profile: Option<String>,
    /// The certificate authorities to trust, instead of those of the process.
    pub ca: Option<PathBuf>,
}

/// An error response that retrying does not change.
#[derive(Debug, thiserror::Error)]
#[error("{operation} at the {side}: {code}: {message}")]
pub struct Refusal {
    side: &'static str,
    operation: &'static str,
    code: String,
    message: String,
}

/// The name of the error, if it is a [`Refusal`].
pub fn error_code_of(error: &anyhow::Error) -> Option<&str> {
    error.downcast_ref::<Refusal>().map(|refusal| refusal.code.as_str())
}

/// Exponential backoff with a timeout.
pub struct Backoff {
    delay: Duration,
    began: Instant,
    warned: Instant,
    timeout: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        let now = Instant::now();
        Backoff { delay: BACKOFF_MIN, began: now, warned: now, timeout: RETRY_TIMEOUT }
    }
}

impl Backoff {
    /// Records progress, which postpones the timeout.
    pub fn restart_timeout(&mut self) {
        self.began = Instant::now();
    }

    /// Waits before the next attempt, or returns `error` after the timeout.
    pub async fn wait(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        if self.began.elapsed() >= self.timeout {
            return Err(error);
        }
        if self.warned.elapsed() >= WARNING_INTERVAL {
            stderr::line(format_args!("warning: {error:#}; retrying"));
            self.warned = Instant::now();
        }
        sleep(self.delay).await;
        self.delay = BACKOFF_MAX.min(self.delay * 2);
        Ok(())
    }
}

#[derive(ThreadSafe)]
pub struct Service {
    /// `source` or `target`.
    pub side: &'static str,
    tables: Endpoint,
    streams: Endpoint,
    region: String,
    credentials: Credentials,
    has_responded: AtomicBool,
}

impl Service {
    pub fn new(side: &'static str, options: &ServiceOptions) -> anyhow::Result<Service> {
        let trust = options.ca.as_deref().map(|file| Trust::read(Some(file), None)).transpose();
        let trust = trust.map_err(anyhow::Error::msg)?;
        let endpoint = |url: &str, service| {
            let url = aws_endpoint::resolve(url, service, options.profile.as_deref())?;
            let endpoint =
                Endpoint::new(authority(&url).with_context(|| format!("the {side}"))?).external();
            anyhow::Ok(trust.iter().cloned().fold(endpoint, Endpoint::with_trust))
        };
        let tables = endpoint(&options.url, AwsService::DynamoDb)?;
        let streams =
            endpoint(options.streams_url.as_ref().unwrap_or(&options.url), AwsService::Streams)?;
        let credentials =
            Credentials::find(options.profile.as_deref(), &side.to_ascii_uppercase())?
                .for_url(&options.url, trust);
        let region = options.region.clone().or_else(|| aws_endpoint::region_of(&options.url));
        let region = region.or_else(|| credentials.region.clone()).or_else(region_from_environment);
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        Ok(Service { side, tables, streams, region, credentials, has_responded: false.into() })
    }

    /// Calls an operation whose request and response contain no items.
    pub async fn call(&self, operation: Operation, request: Value) -> anyhow::Result<Value> {
        let body = self.call_bytes(operation, request.to_string().into_bytes()).await?;
        serde_json::from_slice(&body).with_context(|| self.malformed_response_message(operation))
    }

    pub fn malformed_response_message(&self, operation: Operation) -> String {
        format!(
            "{} at the {}: the response is not valid DynamoDB JSON",
            operation.name(),
            self.side
        )
    }

    pub async fn call_bytes(&self, operation: Operation, body: Vec<u8>) -> anyhow::Result<Bytes> {
        self.call_observed(operation, body, &|_| ()).await
    }

    pub async fn call_observed(
        &self,
        operation: Operation,
        body: Vec<u8>,
        observe: &(dyn Fn(AttemptFailure) + Sync),
    ) -> anyhow::Result<Bytes> {
        let body = Bytes::from(body);
        let side = self.side;
        let mut backoff = Backoff::default();
        let mut renewals = 0;
        if !self.has_responded.load(Ordering::Relaxed) {
            backoff.timeout = RETRY_TIMEOUT_FIRST;
        }
        loop {
            let key = match self.credentials.key().await {
                Ok(key) => key,
                Err(error) => {
                    backoff.wait(error.context(format!("no credentials for the {side}"))).await?;
                    continue;
                }
            };
            let (endpoint, request) = self.request(operation, &key, body.clone())?;
            let response = match endpoint.call(request, CALL_TIMEOUT).await {
                Ok(response) => response,
                Err(error) => {
                    if !matches!(error, NoResponse::NotSent(_)) {
                        observe(AttemptFailure::UnknownOutcome);
                    }
                    let context = format!("{} at the {side} {}", operation.name(), endpoint.url());
                    backoff.wait(anyhow::Error::new(error).context(context)).await?;
                    continue;
                }
            };
            self.has_responded.store(true, Ordering::Relaxed);
            let status = response.status();
            if status.is_success() {
                return Ok(response.into_body());
            }
            let error: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            let code = dynamo::error_code(&error);
            let code = code.map_or_else(|| status.to_string(), str::to_owned);
            let message = dynamo::error_message(&error);
            let message = message.unwrap_or("the response has no message").to_owned();
            let is_throttled =
                status == http::StatusCode::TOO_MANY_REQUESTS || dynamo::is_throttling(&code);
            if is_throttled {
                observe(AttemptFailure::Throttled);
            }
            if status.is_server_error() {
                observe(AttemptFailure::UnknownOutcome);
            }
            let is_transient =
                is_throttled || status.is_server_error() || CONFLICTS.contains(&code.as_str());
            if REJECTED_KEY.contains(&code.as_str())
                && renewals < KEY_RENEWALS_MAX
                && self.credentials.discard(&key).await
            {
                renewals += 1;
                continue;
            }
            let refusal = Refusal { side, operation: operation.name(), code, message }.into();
            if !is_transient {
                return Err(refusal);
            }
            backoff.wait(refusal).await?;
        }
    }

    fn request(
        &self,
        operation: Operation,
        key: &AccessKey,
        body: Bytes,
    ) -> anyhow::Result<(&Endpoint, http::Request<Full<Bytes>>)> {
        let endpoint = if operation.is_streams() { &self.streams } else { &self.tables };
        let signer = Signer { key: key.clone(), region: self.region.clone() };
        let request = dynamo::request(endpoint.host(), operation, Some(&signer), body);
        Ok((endpoint, request.context("the access key or the region has an invalid character")?))
    }
}
