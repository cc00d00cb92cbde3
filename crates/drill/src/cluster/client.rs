//! The DynamoDB API as the drills use it: one call, one outcome, no retries.
//!
//! # Invariants
//!
//! - Unknown is not the same as failed. A call that may have been received and got no clear
//!   response is [`Outcome::Unknown`].
//!
//! Tested below against a scripted socket.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Full;
use meridian_client::http::{Endpoint, NoAnswer, REGION_HEADER, authority};
use meridian_client::{AccessKey, region_of_environment};
use serde_json::{Value, json};

use crate::cluster::operator_key;

/// How long a client waits for an answer, connecting included.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);

const STREAM_OPERATIONS: [&str; 3] = ["DescribeStream", "GetRecords", "GetShardIterator"];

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

/// Signs requests with the access key and the region that AWS's tools take from the environment.
#[derive(Debug, Clone)]
pub(crate) struct Signer {
    key: AccessKey,
    region: String,
}

impl Signer {
    /// None where the environment has no access key.
    pub(crate) fn of_environment() -> Option<Signer> {
        let region = region_of_environment().unwrap_or_else(|| "us-east-1".to_owned());
        let key = operator_key::get().cloned().or_else(AccessKey::of_environment)?;
        Some(Signer { key, region })
    }

    #[cfg(test)]
    pub(crate) fn new(id: &str, secret: &str, region: &str) -> Signer {
        let key = AccessKey { id: id.to_owned(), secret: secret.to_owned(), token: None };
        Signer { key, region: region.to_owned() }
    }

    /// The headers of a request to `host` that prove who sent it; of one signer they always have the same length.
    pub(crate) fn headers(&self, host: &str, body: &[u8]) -> Vec<(String, String)> {
        self.key.headers(("dynamodb", &self.region), host, "POST", "/", body)
    }
}

/// The headers that say who sent a request to `host`, signed where there is a signer.
pub(crate) fn proof(signer: Option<&Signer>, host: &str, body: &[u8]) -> Vec<(String, String)> {
    let unsigned = || UNSIGNED.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    signer.map_or_else(unsigned, |signer| signer.headers(host, body))
}

/// What stands there without an access key: a cluster that requires none takes any.
const UNSIGNED: [(&str, &str); 2] = [
    ("x-amz-date", "20250101T000000Z"),
    (
        "authorization",
        "AWS4-HMAC-SHA256 Credential=unsigned/20250101/us-east-1/dynamodb/aws4_request, \
         SignedHeaders=host, Signature=00",
    ),
];

/// How a call ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// It was done; the answer.
    Ok(Value),
    /// It was certainly not done; DynamoDB's error name and the body.
    Failed {
        /// The error's short name, such as `ConditionalCheckFailedException`.
        code: String,
        /// The body, `null` if there was none.
        body: Value,
    },
    /// It may or may not have been done; why nobody knows.
    Unknown(String),
}

/// A client of one endpoint.
pub struct Client {
    endpoint: Endpoint,
    signer: Option<Signer>,
    timeout: Duration,
}

impl Client {
    /// A client of `http://host:port` or `https://host:port` that waits [`CALL_TIMEOUT`] for each answer.
    pub fn new(url: &str) -> anyhow::Result<Client> {
        Client::with_timeout(url, CALL_TIMEOUT)
    }

    /// A client that waits `timeout` for each answer.
    pub fn with_timeout(url: &str, timeout: Duration) -> anyhow::Result<Client> {
        let endpoint = Endpoint::new(authority(url)?);
        Ok(Client { endpoint, signer: Signer::of_environment(), timeout })
    }

    /// Signs with this key for a region, or not at all, whatever the environment says.
    pub fn signing(self, key: Option<AccessKey>, region: &str) -> Client {
        Client { signer: key.map(|key| Signer { key, region: region.to_owned() }), ..self }
    }

    /// Performs one operation, `PutItem` for example.
    pub async fn call(&self, operation: &str, body: &Value) -> Outcome {
        self.call_with_region(operation, body).await.0
    }

    /// Performs one operation, and also returns the region that responded if the response names it.
    pub async fn call_with_region(
        &self,
        operation: &str,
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
        operation: &str,
        body: &Value,
        timeout: Duration,
    ) -> (Outcome, Option<String>) {
        let request = match self.request(operation, body.to_string()) {
            Ok(request) => request,
            Err(error) => return (failed("InvalidRequest", json!(error.to_string())), None),
        };
        match self.endpoint.call(request, timeout).await {
            Ok(answer) => {
                let region =
                    answer.headers().get(REGION_HEADER).and_then(|name| name.to_str().ok());
                (self.explained(outcome(answer.status(), answer.body())), region.map(str::to_owned))
            }
            Err(NoAnswer::NotSent(why)) => (failed("NotSent", json!(why.to_string())), None),
            Err(NoAnswer::Unknown(why)) => (Outcome::Unknown(why.to_string()), None),
        }
    }

    /// Performs one operation that must succeed.
    pub async fn must(&self, operation: &str, body: &Value) -> anyhow::Result<Value> {
        match self.call(operation, body).await {
            Outcome::Ok(answer) => Ok(answer),
            Outcome::Failed { code, body } => anyhow::bail!("{operation}: {code}: {body}"),
            Outcome::Unknown(why) => anyhow::bail!("{operation}: {why}"),
        }
    }

    fn request(&self, operation: &str, body: String) -> http::Result<Request<Full<Bytes>>> {
        let host = self.endpoint.address();
        let api =
            if STREAM_OPERATIONS.contains(&operation) { "DynamoDBStreams" } else { "DynamoDB" };
        let mut request = Request::post("/")
            .header("host", host)
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("{api}_20120810.{operation}"));
        for (name, value) in proof(self.signer.as_ref(), host, body.as_bytes()) {
            request = request.header(name, value);
        }
        request.body(Full::new(Bytes::from(body)))
    }

    /// Says what to do where a signature was missed.
    fn explained(&self, outcome: Outcome) -> Outcome {
        match outcome {
            Outcome::Failed { code, body } if self.signer.is_none() && is_refusal(&code) => {
                let said = body.get("message").or(body.get("Message")).unwrap_or(&body);
                let said = said.as_str().map_or_else(|| said.to_string(), str::to_owned);
                let hint = "where access keys are required, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
                failed(&code, json!(format!("{said} ({hint})")))
            }
            other => other,
        }
    }
}

fn failed(code: &str, body: Value) -> Outcome {
    Outcome::Failed { code: code.to_owned(), body }
}

/// Whether who asked may not do that, so that asking again does not help.
pub fn is_refusal(code: &str) -> bool {
    REFUSALS.contains(&code)
}

fn outcome(status: StatusCode, body: &Bytes) -> Outcome {
    let parsed = serde_json::from_slice::<Value>(body);
    if status.is_success() {
        return match parsed {
            Ok(value) => Outcome::Ok(value),
            Err(error) => {
                Outcome::Unknown(format!("{status} with a body that is no JSON: {error}"))
            }
        };
    }
    let body = parsed.unwrap_or(Value::Null);
    let code = body
        .get("__type")
        .and_then(Value::as_str)
        .map(|name| name.rsplit('#').next().unwrap_or(name).to_owned())
        .unwrap_or_else(|| status.as_u16().to_string());
    // 503 is the answer of those who did not begin; every other 5xx leaves it open.
    if status.is_client_error() || status == StatusCode::SERVICE_UNAVAILABLE {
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
                for answer in answers {
                    read_request(&mut socket).await;
                    socket.write_all(answer.as_bytes()).await.unwrap();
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
        assert_eq!(client.call("PutItem", &body).await, Outcome::Ok(json!({})));
        match client.call("PutItem", &body).await {
            Outcome::Failed { code, .. } => assert_eq!(code, "ConditionalCheckFailedException"),
            other => panic!("{other:?}"),
        }
        assert!(matches!(client.call("PutItem", &body).await, Outcome::Failed { .. }));
        assert_eq!(client.call("PutItem", &body).await, Outcome::Unknown("500".into()));
    }

    #[tokio::test]
    async fn silence_and_a_lost_connection_are_unknown() {
        let url = scripted(vec![(vec![], true), (vec![""], false)]).await;
        let client = Client::with_timeout(&url, Duration::from_millis(100)).unwrap();
        assert_eq!(client.call("PutItem", &json!({})).await, Outcome::Unknown("timed out".into()));
        assert!(matches!(client.call("PutItem", &json!({})).await, Outcome::Unknown(_)));
    }

    #[tokio::test]
    async fn a_refused_connection_is_failed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        drop(listener);
        let client = Client::new(&url).unwrap();
        match client.call("PutItem", &json!({})).await {
            Outcome::Failed { code, .. } => assert_eq!(code, "NotSent"),
            other => panic!("{other:?}"),
        }
    }
}
