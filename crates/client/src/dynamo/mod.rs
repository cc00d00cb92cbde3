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
mod outcome;
mod regional;

pub use meridian_wire::Operation;
pub use messages::{
    Signer, error_code, error_message, operation_headers, request, signature_headers,
};
pub use outcome::{INVALID_SIGNATURE, Outcome, Reply, is_refusal, is_throttling};
pub use regional::RegionalSigner;

use crate::AccessKey;
use crate::http::{Endpoint, authority};
use bytes::Bytes;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long a client waits for a response, including the time to connect.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives the name of the error of each call that was refused.
pub type ErrorObserver = Arc<dyn Fn(&str) + Send + Sync>;

enum Signing {
    Fixed(Option<Signer>),
    Regional(RegionalSigner),
}

/// A client of one endpoint, or of several that can replace each other.
pub struct Client {
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that is tried first.
    preferred: Arc<AtomicUsize>,
    signing: Signing,
    observer: Option<ErrorObserver>,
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
        let signing = Signing::Fixed(Signer::from_environment());
        Ok(Client { endpoints, preferred, signing, observer: None, timeout })
    }

    /// Signs requests with `key` for `region`, or leaves them unsigned, regardless of the environment.
    pub fn with_access_key(self, key: Option<AccessKey>, region: &str) -> Client {
        let signer = key.map(|key| Signer { key, region: region.to_owned() });
        Client { signing: Signing::Fixed(signer), ..self }
    }

    pub fn with_regional_signer(self, signer: RegionalSigner) -> Client {
        Client { signing: Signing::Regional(signer), ..self }
    }

    pub fn with_error_observer(self, observer: ErrorObserver) -> Client {
        Client { observer: Some(observer), ..self }
    }

    /// See [`Endpoint::external`].
    pub fn external(self) -> Client {
        Client { endpoints: self.endpoints.into_iter().map(Endpoint::external).collect(), ..self }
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

    /// Performs one operation, and also returns the region that responded, if that is known.
    pub async fn call_with_region(
        &self,
        operation: Operation,
        body: &Value,
    ) -> (Outcome, Option<String>) {
        let reply = self.call_within(operation, body, self.timeout).await;
        (reply.outcome, reply.region)
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Performs one operation with the given timeout.
    pub async fn call_within(
        &self,
        operation: Operation,
        body: &Value,
        timeout: Duration,
    ) -> Reply {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut result = Reply::from(Outcome::NotSent("the client has no endpoint".to_owned()));
        for turn in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[(first + turn) % self.endpoints.len()];
            let body = Bytes::from(body.to_string());
            result = match &self.signing {
                Signing::Fixed(signer) => {
                    outcome::send(endpoint, operation, signer.as_ref(), body, timeout).await
                }
                Signing::Regional(signer) => signer.call(endpoint, operation, body, timeout).await,
            };
            if !matches!(result.outcome, Outcome::NotSent(_)) {
                break;
            }
        }
        if let Some(observer) = &self.observer
            && let Some(code) = result.outcome.error_code()
        {
            observer(code);
        }
        result
    }

    /// Performs one operation that must succeed.
    pub async fn call_checked(&self, operation: Operation, body: &Value) -> anyhow::Result<Value> {
        self.call(operation, body).await.checked(operation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aws_credentials::Credentials;
    use serde_json::json;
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

    const MISSIGNED: &str = "HTTP/1.1 400 Bad Request\r\ncontent-length: 40\r\n\r\n{\"__type\":\"x#InvalidSignatureException\"}";

    #[tokio::test]
    async fn only_a_rejected_signature_is_repeated_for_the_next_region() {
        let responses = vec![OK, MISSIGNED, OK, OK, BROKEN, MISSIGNED, MISSIGNED, OK];
        let url = scripted(vec![(responses, true)]).await;
        let regions = vec!["a".to_owned(), "b".to_owned()];
        let mut signer = RegionalSigner::new(Credentials::placeholder(), regions);
        signer.identify_region_by_signature();
        let client = Client::with_timeout(&url, Duration::from_secs(30)).unwrap();
        let client = client.with_regional_signer(signer);
        let call = async || client.call_with_region(Operation::PutItem, &json!({})).await;
        for region in ["a", "b", "b"] {
            assert_eq!(call().await, (Outcome::Ok(json!({})), Some(region.to_owned())));
        }
        assert_eq!(call().await, (Outcome::Unknown("500".into()), None));
        assert_eq!(call().await.0.error_code(), Some(INVALID_SIGNATURE));
        assert_eq!(call().await.1.as_deref(), Some("b"));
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
