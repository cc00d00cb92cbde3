//! A client for the admin listener of a node, a router or a playground.
//!
//! # Invariants
//!
//! - This client never retries; callers decide what to repeat.
//!
//! Tested by `crates/server/src/admin/tests.rs` against the listener itself.

mod faults;

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use meridian_client::http::{Endpoint, NoAnswer};
use meridian_client::tls::Trust;
use meridian_client::{ADMIN_CALLS, AccessKey, Secret};
use serde_json::Value;

use crate::body::{Body, InvalidBody};
use crate::calls::{Call, RawCall};
use crate::error::{ErrorCode, ErrorResponse};

pub use faults::{FaultClient, Responses};

/// The header of admin calls that holds the cluster secret.
pub const SECRET_HEADER: &str = "x-meridian-secret";
/// The signed header that makes a call valid only once. With the value [`NONCE_REQUEST`], the node executes nothing,
/// and responds with the status 428 and a nonce in the same header. Releases before 0.5.0 ignore it.
pub const NONCE_HEADER: &str = "x-meridian-nonce";
pub const NONCE_REQUEST: &str = "request";
/// A node that requires no nonces offers this value when it refuses the nonce of another process, because a proxy may
/// send each request to a different node.
pub const NONCE_WAIVER: &str = "none";

/// Why an admin call has no result.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nobody there took the request: it was not sent.
    #[error("cannot connect to {address}")]
    Unreachable {
        address: String,
        /// Why not.
        source: io::Error,
    },
    /// The connection broke, or the answer made no sense.
    #[error("the connection to {address} was lost")]
    Broken { address: String },
    /// No answer in time.
    #[error("{address} did not respond within {time:?}")]
    TimedOut {
        address: String,
        /// How long it was waited for.
        time: Duration,
    },
    /// It answered that it did not do it.
    #[error("{text}")]
    Refused {
        status: u16,
        code: ErrorCode,
        text: String,
        /// Set with [`ErrorCode::AlreadyBootstrapped`].
        cluster_id: Option<String>,
    },
    /// The call succeeded, but its response does not have the expected type.
    #[error("cannot decode the response of {address}: {reason}")]
    Undecodable { address: String, reason: InvalidBody },
}

/// Talks to one admin listener.
pub struct AdminClient {
    endpoint: Endpoint,
    secret: Option<Secret>,
    key: Option<AccessKey>,
    time: Duration,
}

impl AdminClient {
    /// Talks to `url` (or `host:port`), waiting at most `time` for each answer.
    pub fn new(url: &str, secret: Option<Secret>, time: Duration) -> Self {
        AdminClient { endpoint: Endpoint::new(address_of(url)), secret, key: None, time }
    }

    /// Signs its calls with an access key, and sends no secret.
    pub fn signing(self, key: AccessKey) -> Self {
        AdminClient { key: Some(key), secret: None, ..self }
    }

    /// Trusts others than the whole process does.
    pub fn trusting(self, trust: Trust) -> Self {
        AdminClient { endpoint: self.endpoint.trusting(trust), ..self }
    }

    /// `host:port`.
    pub fn address(&self) -> &str {
        self.endpoint.address()
    }

    /// `http://host:port` or `https://host:port`.
    pub fn url(&self) -> String {
        self.endpoint.url()
    }

    pub async fn send<R: Body>(&self, call: &Call<R>) -> Result<R, CallError> {
        self.send_within(call, self.time).await
    }

    /// Sends a call with a timeout of its own.
    pub async fn send_within<R: Body>(
        &self,
        call: &Call<R>,
        time: Duration,
    ) -> Result<R, CallError> {
        let json = self.send_raw(&call.request, time).await?;
        R::from_json(&json)
            .map_err(|reason| CallError::Undecodable { address: self.address().to_owned(), reason })
    }

    /// The future is boxed so that it is compiled here, and not in every calling crate.
    fn send_raw<'a>(
        &'a self,
        call: &'a RawCall,
        time: Duration,
    ) -> BoxFuture<'a, Result<Value, CallError>> {
        let body = call.body.as_ref().map(Value::to_string).unwrap_or_default();
        Box::pin(self.value(call.method.clone(), &call.path, body.into(), time))
    }

    /// Requests any path, and leaves the response as JSON.
    pub async fn get(&self, path: &str) -> Result<Value, CallError> {
        self.value(Method::GET, path, Bytes::new(), self.time).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, CallError> {
        self.value(Method::POST, path, Bytes::from(body.to_string()), self.time).await
    }

    /// Whether `path` answers with success, whatever it says.
    pub async fn answers(&self, path: &str) -> bool {
        let answer = self.call(Method::GET, path, Bytes::new(), self.time).await;
        answer.is_ok_and(|answer| answer.status().is_success())
    }

    /// Sends one call and gives back the whole answer, a refusal too.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Result<Response<Bytes>, NoAnswer> {
        // TLS prevents replays by itself.
        if self.key.is_none() || self.url().starts_with("https://") {
            return self.exchange(method, path, body, None, time).await;
        }
        let began = Instant::now();
        let mut response =
            self.exchange(method.clone(), path, body.clone(), Some(NONCE_REQUEST), time).await?;
        // The first status comes with a nonce, the second with a waiver. Neither request was executed.
        for status in [StatusCode::PRECONDITION_REQUIRED, StatusCode::FORBIDDEN] {
            let offer =
                response.headers().get(NONCE_HEADER).filter(|_| response.status() == status);
            let Some(nonce) = offer.and_then(|it| it.to_str().ok()).map(str::to_owned) else {
                break;
            };
            let time = time.saturating_sub(began.elapsed());
            response =
                self.exchange(method.clone(), path, body.clone(), Some(&nonce), time).await?;
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        nonce: Option<&str>,
        time: Duration,
    ) -> Result<Response<Bytes>, NoAnswer> {
        let mut sent = vec![("host", self.address()), ("content-type", "application/json")];
        sent.extend(nonce.map(|nonce| (NONCE_HEADER, nonce)));
        let signed = self
            .key
            .as_ref()
            .map(|key| key.headers(ADMIN_CALLS, &sent, method.as_str(), path, &body));
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in sent {
            request = request.header(name, value);
        }
        if let Some(secret) = &self.secret {
            request = request.header(SECRET_HEADER, secret.reveal());
        }
        for (name, value) in signed.into_iter().flatten() {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(body));
        let request = request.map_err(|error| NoAnswer::NotSent(io::Error::other(error)))?;
        self.endpoint.call(request, time).await
    }

    async fn value(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        time: Duration,
    ) -> Result<Value, CallError> {
        let answer = self.call(method, path, body, time).await;
        let answer = answer.map_err(|error| self.failed(error, time))?;
        if answer.status().is_success() {
            return serde_json::from_slice(answer.body())
                .map_err(|_| CallError::Broken { address: self.address().to_owned() });
        }
        let status = answer.status().as_u16();
        let ErrorResponse { error, code, cluster_id, .. } =
            ErrorResponse::read(status, answer.body());
        Err(CallError::Refused { status, code: code.unwrap_or_default(), text: error, cluster_id })
    }

    fn failed(&self, error: NoAnswer, time: Duration) -> CallError {
        let address = self.address().to_owned();
        match error {
            NoAnswer::NotSent(source) => CallError::Unreachable { address, source },
            NoAnswer::Unknown(why) if why.kind() == io::ErrorKind::TimedOut => {
                CallError::TimedOut { address, time }
            }
            NoAnswer::Unknown(_) => CallError::Broken { address },
        }
    }
}

/// Scheme and `host:port` of a URL, without `http://`, or a bare address.
fn address_of(url: &str) -> &str {
    let rest = url.strip_prefix("http://").unwrap_or(url);
    let host = rest.find("://").map_or(0, |at| at + 3);
    let end = rest[host..].find('/').map_or(rest.len(), |at| host + at);
    &rest[..end]
}
