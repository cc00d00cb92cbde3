//! The HTTP form of a DynamoDB request and of an error response.

use crate::{AccessKey, SigningScope, operator_key, region_from_environment};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use meridian_wire::Operation;
use serde_json::Value;

/// Sent without an access key. A cluster that requires no keys accepts any signature.
const UNSIGNED: [(&str, &str); 2] = [
    ("x-amz-date", "20250101T000000Z"),
    (
        "authorization",
        "AWS4-HMAC-SHA256 Credential=unsigned/20250101/us-east-1/dynamodb/aws4_request, \
         SignedHeaders=host, Signature=00",
    ),
];

/// An access key, and the region that its signatures name.
#[derive(Debug, Clone)]
pub struct Signer {
    pub key: AccessKey,
    pub region: String,
}

impl Signer {
    /// Uses the operator's key, or else the key that AWS's tools take from the environment, if there is one.
    pub fn from_environment() -> Option<Signer> {
        let region = region_from_environment().unwrap_or_else(|| "us-east-1".to_owned());
        let key = operator_key::get().cloned().or_else(AccessKey::from_environment)?;
        Some(Signer { key, region })
    }
}

/// The headers that select the operation.
pub fn operation_headers(host: &str, operation: Operation) -> [(&'static str, String); 3] {
    [
        ("host", host.to_owned()),
        ("content-type", "application/x-amz-json-1.0".to_owned()),
        ("x-amz-target", operation.target()),
    ]
}

/// The headers that authenticate a request to `host`. For one signer, their length is constant.
pub fn signature_headers(
    signer: Option<&Signer>,
    host: &str,
    operation: Operation,
    body: &[u8],
) -> Vec<(String, String)> {
    match signer {
        Some(Signer { key, region }) => key.headers(
            SigningScope { service: "dynamodb", region },
            &operation_headers(host, operation),
            "POST",
            "/",
            body,
        ),
        None => UNSIGNED.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
    }
}

/// Fails if the host, the key or the region has a character that a header cannot contain.
pub fn request(
    host: &str,
    operation: Operation,
    signer: Option<&Signer>,
    body: Bytes,
) -> http::Result<Request<Full<Bytes>>> {
    let mut request = Request::post("/");
    for (name, value) in operation_headers(host, operation) {
        request = request.header(name, value);
    }
    for (name, value) in signature_headers(signer, host, operation, &body) {
        request = request.header(name, value);
    }
    request.body(Full::new(body))
}

/// The name of the error in a response's body, without its namespace.
pub fn error_code(body: &Value) -> Option<&str> {
    body["__type"].as_str()?.rsplit('#').next()
}

/// The message in the body of an error response. Its field has two spellings.
pub fn error_message(body: &Value) -> Option<&str> {
    body["message"].as_str().or(body["Message"].as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_covers_every_header() {
        let key = AccessKey { id: "a".into(), secret: "b".into(), token: Some("c".into()) };
        let signer = Signer { key, region: "r".into() };
        let request = request("h", Operation::Scan, Some(&signer), Bytes::new()).unwrap();
        let names = "=content-type;host;x-amz-date;x-amz-security-token;x-amz-target,";
        assert!(request.headers()["authorization"].to_str().unwrap().contains(names));
        assert_eq!(request.headers().len(), 6);
    }
}
