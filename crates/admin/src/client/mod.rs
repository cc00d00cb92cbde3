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
use meridian_client::http::{Endpoint, NoResponse};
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
/// and responds with the status 428 and a nonce in the same header.
pub const NONCE_HEADER: &str = "x-meridian-nonce";
pub const NONCE_REQUEST: &str = "request";
/// A node that requires no nonces offers this value when it refuses the nonce of another process, because a proxy may
/// send each request to a different node.
pub const NONCE_WAIVER: &str = "none";

/// How a client port responds to a request that is not a DynamoDB call.
const CLIENT_PORT_RESPONSE: &[u8] = b"<UnknownOperationException";

/// The error of an admin call.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The connection failed, so the request was not sent.
    #[error("cannot connect to {address}")]
    Unreachable { address: String, source: io::Error },
    /// The connection broke, or the response is not JSON.
    #[error("the connection to {address} was lost")]
    Broken { address: String },
    /// No response arrived in time.
    #[error("{address} did not respond within {time:?}")]
    TimedOut {
        address: String,
        /// The timeout.
        time: Duration,
    },
    /// The listener responded with an error.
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

impl CallError {
    /// Whether the server refused the caller's credentials.
    pub fn is_denied(&self) -> bool {
        matches!(self, CallError::Refused { status: 401 | 403, .. })
    }
}

/// A client of one admin listener.
pub struct AdminClient {
    endpoint: Endpoint,
    secret: Option<Secret>,
    key: Option<AccessKey>,
    timeout: Duration,
}

impl AdminClient {
    /// `url` may also be `host:port`. `timeout` applies to each call.
    pub fn new(url: &str, secret: Option<Secret>, timeout: Duration) -> Self {
        AdminClient { endpoint: Endpoint::new(address_of(url)), secret, key: None, timeout }
    }

    /// Signs calls with an access key instead of sending the cluster secret.
    pub fn with_access_key(self, key: AccessKey) -> Self {
        AdminClient { key: Some(key), secret: None, ..self }
    }

    /// Uses these CAs instead of the default of the process.
    pub fn with_trust(self, trust: Trust) -> Self {
        AdminClient { endpoint: self.endpoint.with_trust(trust), ..self }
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
        self.send_within(call, self.timeout).await
    }

    /// Sends a call with a timeout of its own.
    pub async fn send_within<R: Body>(
        &self,
        call: &Call<R>,
        timeout: Duration,
    ) -> Result<R, CallError> {
        let json = self.send_raw(&call.request, timeout).await?;
        R::from_json(&json)
            .map_err(|reason| CallError::Undecodable { address: self.address().to_owned(), reason })
    }

    /// The future is boxed so that it is compiled here, and not in every calling crate.
    fn send_raw<'a>(
        &'a self,
        call: &'a RawCall,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Value, CallError>> {
        let body = call.body.as_ref().map(Value::to_string).unwrap_or_default();
        Box::pin(self.call_json(call.method.clone(), &call.path, body.into(), timeout))
    }

    /// Requests any path, and leaves the response as JSON.
    pub async fn get(&self, path: &str) -> Result<Value, CallError> {
        self.call_json(Method::GET, path, Bytes::new(), self.timeout).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, CallError> {
        self.call_json(Method::POST, path, Bytes::from(body.to_string()), self.timeout).await
    }

    /// Whether a GET request for `path` succeeds. The body of the response is ignored.
    pub async fn get_succeeds(&self, path: &str) -> bool {
        let response = self.call(Method::GET, path, Bytes::new(), self.timeout).await;
        response.is_ok_and(|response| response.status().is_success())
    }

    /// Sends one call, and returns the whole response regardless of its status.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Bytes>, NoResponse> {
        // TLS prevents replays by itself.
        if self.key.is_none() || self.url().starts_with("https://") {
            return self.exchange(method, path, body, None, timeout).await;
        }
        let began = Instant::now();
        let mut response =
            self.exchange(method.clone(), path, body.clone(), Some(NONCE_REQUEST), timeout).await?;
        // A 428 carries a nonce, and a 403 may carry `NONCE_WAIVER`. In both cases the request was not executed.
        for status in [StatusCode::PRECONDITION_REQUIRED, StatusCode::FORBIDDEN] {
            let offer =
                response.headers().get(NONCE_HEADER).filter(|_| response.status() == status);
            let Some(nonce) = offer.and_then(|it| it.to_str().ok()).map(str::to_owned) else {
                break;
            };
            let timeout = timeout.saturating_sub(began.elapsed());
            response =
                self.exchange(method.clone(), path, body.clone(), Some(&nonce), timeout).await?;
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        nonce: Option<&str>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, NoResponse> {
        let mut headers = vec![("host", self.address()), ("content-type", "application/json")];
        headers.extend(nonce.map(|nonce| (NONCE_HEADER, nonce)));
        let signed = self
            .key
            .as_ref()
            .map(|key| key.headers(ADMIN_CALLS, &headers, method.as_str(), path, &body));
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if let Some(secret) = &self.secret {
            request = request.header(SECRET_HEADER, secret.reveal());
        }
        for (name, value) in signed.into_iter().flatten() {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(body));
        let request = request.map_err(|error| NoResponse::NotSent(io::Error::other(error)))?;
        self.endpoint.call(request, timeout).await
    }

    async fn call_json(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let response = self.call(method, path, body, timeout).await;
        let response = response.map_err(|error| self.call_error(error, timeout))?;
        if response.status().is_success() {
            return serde_json::from_slice(response.body())
                .map_err(|_| CallError::Broken { address: self.address().to_owned() });
        }
        let status = response.status().as_u16();
        let ErrorResponse { mut error, code, cluster_id, .. } =
            ErrorResponse::read(status, response.body());
        if response.body().starts_with(CLIENT_PORT_RESPONSE) {
            error = format!(
                "{} is the port for DynamoDB clients; give the admin URL, which `dev` and `playground` print \
                 and cluster.json lists",
                self.address()
            );
        }
        Err(CallError::Refused { status, code: code.unwrap_or_default(), text: error, cluster_id })
    }

    fn call_error(&self, error: NoResponse, timeout: Duration) -> CallError {
        let address = self.address().to_owned();
        match error {
            NoResponse::NotSent(source) => CallError::Unreachable { address, source },
            NoResponse::Unknown(cause) if cause.kind() == io::ErrorKind::TimedOut => {
                CallError::TimedOut { address, time: timeout }
            }
            NoResponse::Unknown(_) => CallError::Broken { address },
        }
    }
}

/// Removes the path and a leading `http://` from a URL or an address.
fn address_of(url: &str) -> &str {
    let rest = url.strip_prefix("http://").unwrap_or(url);
    let host = rest.find("://").map_or(0, |index| index + 3);
    let end = rest[host..].find('/').map_or(rest.len(), |index| host + index);
    &rest[..end]
}
