//! Sends one signed request, and classifies its response.
//!
//! Tested by `mod.rs` against a scripted socket.

use super::messages::{Signer, error_code, error_message, request};
use crate::aws_credentials::PLACEHOLDER_ID;
use crate::http::{Endpoint, NoResponse, REGION_HEADER, RETRY_AFTER_HEADER};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::time::Duration;

/// The error for a signature that is wrong, or that names another region than the one that received it.
pub const INVALID_SIGNATURE: &str = "InvalidSignatureException";
/// The client's own error for a request that it did not send because it has no access key.
pub(super) const NO_CREDENTIALS: &str = "NoCredentials";
/// Errors for a request with an invalid signature or insufficient permissions. Retrying does not
/// help.
const REFUSALS: [&str; 7] = [
    "AccessDeniedException",
    "ExpiredTokenException",
    "IncompleteSignatureException",
    INVALID_SIGNATURE,
    "MissingAuthenticationTokenException",
    NO_CREDENTIALS,
    "UnrecognizedClientException",
];
const THROTTLING: [&str; 4] = [
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "ThrottlingException",
];

/// The outcome of a call, with what the headers of its response say.
#[derive(Debug, Clone, PartialEq)]
pub struct Reply {
    pub outcome: Outcome,
    /// The region that responded, if that is known.
    pub region: Option<String>,
    /// The backoff that the server asks for.
    pub retry_after: Option<Duration>,
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Reply {
        Reply { outcome, region: None, retry_after: None }
    }
}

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

impl Outcome {
    /// The name of the error, if the request was refused.
    pub fn error_code(&self) -> Option<&str> {
        match self {
            Outcome::Failed { code, .. } => Some(code),
            Outcome::Ok(_) | Outcome::NotSent(_) | Outcome::Unknown(_) => None,
        }
    }

    /// The response, or an error that names the operation.
    pub fn checked(self, operation: Operation) -> anyhow::Result<Value> {
        let name = operation.name();
        match self {
            Outcome::Ok(response) => Ok(response),
            Outcome::NotSent(error) => anyhow::bail!("{name}: NotSent: {error:?}"),
            Outcome::Failed { code, body } => anyhow::bail!("{name}: {code}: {body}"),
            Outcome::Unknown(reason) => anyhow::bail!("{name}: {reason}"),
        }
    }
}

/// Whether the error concerns authentication or permissions, so that retrying does not help.
pub fn is_refusal(code: &str) -> bool {
    REFUSALS.contains(&code)
}

/// Whether the error says that a request exceeded a capacity or a quota.
pub fn is_throttling(code: &str) -> bool {
    THROTTLING.contains(&code)
}

pub(super) async fn send(
    endpoint: &Endpoint,
    operation: Operation,
    signer: Option<&Signer>,
    body: Bytes,
    timeout: Duration,
) -> Reply {
    let request = match request(endpoint.host(), operation, signer, body) {
        Ok(request) => request,
        Err(error) => return failed("InvalidRequest", error.to_string()).into(),
    };
    match endpoint.call(request, timeout).await {
        Ok(response) => {
            let region = response.headers().get(REGION_HEADER).and_then(|name| name.to_str().ok());
            let mut outcome = outcome_of(response.status(), response.body());
            if signer.is_none_or(|signer| signer.key.id == PLACEHOLDER_ID) {
                outcome = with_signing_hint(outcome);
            }
            let retry_after = retry_after(response.headers());
            Reply { outcome, region: region.map(str::to_owned), retry_after }
        }
        Err(NoResponse::NotSent(reason)) => Outcome::NotSent(reason.to_string()).into(),
        Err(NoResponse::Unknown(reason)) => Outcome::Unknown(reason.to_string()).into(),
    }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER_HEADER)?.to_str().ok()?;
    text.parse().ok().map(Duration::from_millis)
}

pub(super) fn failed(code: &str, message: String) -> Outcome {
    Outcome::Failed { code: code.to_owned(), body: json!(message) }
}

/// Adds a hint to the refusal of an unsigned request.
fn with_signing_hint(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Failed { code, body } if is_refusal(&code) => {
            let message = error_message(&body).map_or_else(|| body.to_string(), str::to_owned);
            let hint = "where access keys are required, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; \
                        `meridian key create NAME --tables '*' --manage-tables` creates a key";
            failed(&code, format!("{message} ({hint})"))
        }
        other => other,
    }
}

fn outcome_of(status: StatusCode, body: &Bytes) -> Outcome {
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

    #[test]
    fn the_error_page_of_a_load_balancer_is_unknown() {
        let page = Bytes::from_static(b"upstream connect error or disconnect/reset before headers");
        let outcome = outcome_of(StatusCode::SERVICE_UNAVAILABLE, &page);
        assert_eq!(outcome, Outcome::Unknown("503".into()));
    }
}
