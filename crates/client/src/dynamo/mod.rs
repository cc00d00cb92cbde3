//! A client of the DynamoDB API: one call, one outcome, no retries.
//!
//! A caller that retries or handles raw bodies builds on [`request`] and [`error_code`] instead of [`Client`].
//!
//! # Invariants
//!
//! - Unknown is not the same as failed. A call that may have been received and got no clear
//!   response is [`Outcome::Unknown`].
//!
//! Tested below against a scripted socket.

mod messages;

pub use meridian_wire::Operation;
pub use messages::{
    Signer, error_code, error_message, operation_headers, request, signature_headers,
};

use crate::AccessKey;
use crate::http::{Endpoint, NoResponse, REGION_HEADER, authority};
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long a client waits for a response, including the time to connect.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Errors for a request with an invalid signature or insufficient permissions. Retrying does not
/// help.
const REFUSALS: [&str; 6] = [
    "AccessDeniedException",
    "ExpiredTokenException",
    "IncompleteSignatureException",
    "InvalidSignatureException",
    "MissingAuthenticationTokenException",
    "UnrecognizedClientException",
];

/// How a call ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// Applied. Contains the response.
    Ok(Value),
    /// Not applied, because no byte of the request was sent. Contains the cause.
    NotSent(String),
    /// Not applied, because the endpoint refused the request.
    Failed {
        /// The error's short name, such as `ConditionalCheckFailedException`.
        code: String,
        /// The body, `null` if there was none.
        body: Value,
    },
    /// Possibly applied. Contains the reason why the outcome is unknown.
    Unknown(String),
}

/// A client of one endpoint, or of several that can replace each other.
pub struct Client {
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that is tried first.
    preferred: Arc<AtomicUsize>,
    signer: Option<Signer>,
    timeout: Duration,
}

impl Client {
    /// A client of `http://host:port` or `https://host:port` that waits [`CALL_TIMEOUT`] for each response.
    pub fn new(url: &str) -> anyhow::Result<Client> {
        Client::with_timeout(url, CALL_TIMEOUT)
    }

    /// A client that waits `timeout` for each response.
    pub fn with_timeout(url: &str, timeout: Duration) -> anyhow::Result<Client> {
        Client::of_any(&[url.to_owned()], Arc::default(), timeout)
    }

    /// A client that sends each call to the URL whose index is in `preferred`, and to the following ones if it could
    /// not be sent there. Each attempt may take `timeout`.
    pub fn of_any(
        urls: &[String],
        preferred: Arc<AtomicUsize>,
        timeout: Duration,
    ) -> anyhow::Result<Client> {
        let mut endpoints = Vec::new();
        for url in urls {
            endpoints.push(Endpoint::new(authority(url)?));
        }
        Ok(Client { endpoints, preferred, signer: Signer::from_environment(), timeout })
    }

    /// Signs requests with `key` for `region`, or leaves them unsigned, regardless of the environment.
    pub fn with_access_key(self, key: Option<AccessKey>, region: &str) -> Client {
        Client { signer: key.map(|key| Signer { key, region: region.to_owned() }), ..self }
    }

    /// See [`Endpoint::with_connection_age_max`].
    pub fn with_connection_age_max(self, age_max: Duration) -> Client {
        let endpoints = self.endpoints.into_iter().map(|it| it.with_connection_age_max(age_max));
        Client { endpoints: endpoints.collect(), ..self }
    }

    /// Performs one operation, `PutItem` for example.
    pub async fn call(&self, operation: Operation, body: &Value) -> Outcome {
        self.call_with_region(operation, body).await.0
    }

    /// Performs one operation, and also returns the region that responded if the response names it.
    pub async fn call_with_region(
        &self,
        operation: Operation,
        body: &Value,
    ) -> (Outcome, Option<String>) {
        self.call_within(operation, body, self.timeout).await
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Like [`Client::call_with_region`], with another timeout.
    pub async fn call_within(
        &self,
        operation: Operation,
        body: &Value,
        timeout: Duration,
    ) -> (Outcome, Option<String>) {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut result = (Outcome::NotSent("the client has no endpoint".to_owned()), None);
        for turn in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[(first + turn) % self.endpoints.len()];
            result = self.call_endpoint(endpoint, operation, body, timeout).await;
            if !matches!(result.0, Outcome::NotSent(_)) {
                break;
            }
        }
        result
    }

    async fn call_endpoint(
        &self,
        endpoint: &Endpoint,
        operation: Operation,
        body: &Value,
        timeout: Duration,
    ) -> (Outcome, Option<String>) {
        let host = endpoint.address();
        let body = body.to_string().into();
        let request = match request(host, operation, self.signer.as_ref(), body) {
            Ok(request) => request,
            Err(error) => return (failed("InvalidRequest", json!(error.to_string())), None),
        };
        match endpoint.call(request, timeout).await {
            Ok(response) => {
                let region =
                    response.headers().get(REGION_HEADER).and_then(|name| name.to_str().ok());
                (
                    self.with_signing_hint(outcome(response.status(), response.body())),
                    region.map(str::to_owned),
                )
            }
            Err(NoResponse::NotSent(reason)) => (Outcome::NotSent(reason.to_string()), None),
            Err(NoResponse::Unknown(reason)) => (Outcome::Unknown(reason.to_string()), None),
        }
    }

    /// Performs one operation that must succeed.
    pub async fn call_checked(&self, operation: Operation, body: &Value) -> anyhow::Result<Value> {
        let name = operation.name();
        match self.call(operation, body).await {
            Outcome::Ok(response) => Ok(response),
            Outcome::NotSent(error) => anyhow::bail!("{name}: NotSent: {error:?}"),
            Outcome::Failed { code, body } => anyhow::bail!("{name}: {code}: {body}"),
            Outcome::Unknown(reason) => anyhow::bail!("{name}: {reason}"),
        }
    }

    /// Adds a hint to the refusal of an unsigned request.
    fn with_signing_hint(&self, outcome: Outcome) -> Outcome {
        match outcome {
            Outcome::Failed { code, body } if self.signer.is_none() && is_refusal(&code) => {
                let message = error_message(&body).map_or_else(|| body.to_string(), str::to_owned);
                let hint = "where access keys are required, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; \
                            `meridian key create NAME --tables '*' --manage-tables` creates a key";
                failed(&code, json!(format!("{message} ({hint})")))
            }
            other => other,
        }
    }
}

fn failed(code: &str, body: Value) -> Outcome {
    Outcome::Failed { code: code.to_owned(), body }
}

/// Whether the error concerns authentication or permissions, so that retrying does not help.
pub fn is_refusal(code: &str) -> bool {
    REFUSALS.contains(&code)
}

fn outcome(status: StatusCode, body: &Bytes) -> Outcome {
    let parsed = serde_json::from_slice::<Value>(body);
    if status.is_success() {
        return match parsed {
            Ok(value) => Outcome::Ok(value),
            Err(error) => {
                Outcome::Unknown(format!("{status} with a body that is not JSON: {error}"))
            }
        };
    }
    // A load balancer's own 503, which is not JSON, can also follow a request that it has forwarded.
    let is_refused = status == StatusCode::SERVICE_UNAVAILABLE && parsed.is_ok();
    let body = parsed.unwrap_or(Value::Null);
    let code = error_code(&body).map_or_else(|| status.as_u16().to_string(), str::to_owned);
    // A server returns 503 only before it has begun to execute a request. After any other 5xx, the outcome is unknown.
    if status.is_client_error() || is_refused {
        Outcome::Failed { code, body }
    } else {
        Outcome::Unknown(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    /// Serves each connection with the next script: answers in turn, then hangs up or hangs.
    async fn scripted(scripts: Vec<(Vec<&'static str>, bool)>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut held = Vec::new();
            for (answers, hangs) in scripts {
                let (mut socket, _) = listener.accept().await.unwrap();
                for response in answers {
                    read_request(&mut socket).await;
                    socket.write_all(response.as_bytes()).await.unwrap();
                }
                if hangs {
                    held.push(socket);
                }
            }
            std::future::pending::<()>().await;
        });
        url
    }

    async fn read_request(socket: &mut TcpStream) {
        let mut seen = Vec::new();
        let mut buffer = [0; 4096];
        while !seen.ends_with(b"}") {
            let count = socket.read(&mut buffer).await.unwrap();
            assert!(count > 0, "the client hung up");
            seen.extend_from_slice(&buffer[..count]);
        }
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
    const REFUSED: &str = "HTTP/1.1 400 Bad Request\r\ncontent-length: 50\r\n\r\n{\"__type\":\"com.x#ConditionalCheckFailedException\"}";
    const BROKEN: &str = "HTTP/1.1 500 Oops\r\ncontent-length: 2\r\n\r\n{}";
    const BUSY: &str = "HTTP/1.1 503 Busy\r\ncontent-length: 2\r\n\r\n{}";

    #[tokio::test]
    async fn each_answer_has_its_outcome() {
        let url = scripted(vec![(vec![OK, REFUSED, BUSY, BROKEN], true)]).await;
        let client = Client::new(&url).unwrap();
        let body = json!({});
        assert_eq!(client.call(Operation::PutItem, &body).await, Outcome::Ok(json!({})));
        match client.call(Operation::PutItem, &body).await {
            Outcome::Failed { code, .. } => assert_eq!(code, "ConditionalCheckFailedException"),
            other => panic!("{other:?}"),
        }
        assert!(matches!(client.call(Operation::PutItem, &body).await, Outcome::Failed { .. }));
        assert_eq!(client.call(Operation::PutItem, &body).await, Outcome::Unknown("500".into()));
    }

    #[test]
    fn the_error_page_of_a_load_balancer_is_unknown() {
        let page = Bytes::from_static(b"upstream connect error or disconnect/reset before headers");
        assert_eq!(outcome(StatusCode::SERVICE_UNAVAILABLE, &page), Outcome::Unknown("503".into()));
    }

    #[tokio::test]
    async fn silence_and_a_lost_connection_are_unknown() {
        let url = scripted(vec![(vec![], true), (vec![""], false)]).await;
        let client = Client::with_timeout(&url, Duration::from_millis(100)).unwrap();
        assert_eq!(
            client.call(Operation::PutItem, &json!({})).await,
            Outcome::Unknown("timed out".into())
        );
        assert!(matches!(client.call(Operation::PutItem, &json!({})).await, Outcome::Unknown(_)));
    }

    #[tokio::test]
    async fn a_request_on_a_refused_connection_is_not_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        drop(listener);
        let client = Client::new(&url).unwrap();
        let outcome = client.call(Operation::PutItem, &json!({})).await;
        assert!(matches!(outcome, Outcome::NotSent(_)), "{outcome:?}");
    }
}
