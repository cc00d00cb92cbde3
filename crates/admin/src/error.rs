//! The body of an error response, and its code.
//!
//! # Invariants
//!
//! - Callers branch on the code, never on the message.
//!
//! Tested below.

use crate::body::{Body, responses};
use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};

open_enum! {
    /// See `docs/reference/admin-api.md` for the meaning of each code.
    pub enum ErrorCode {
        Internal = "internal",
        InvalidRequest = "invalid_request",
        TimeNotArchived = "time_not_archived",
        SecretRequired = "secret_required",
        Forbidden = "forbidden",
        NotFound = "not_found",
        UnknownRoute = "unknown_route",
        TableNotFound = "table_not_found",
        NodeIdsUsed = "node_ids_used",
        Refused = "refused",
        AlreadyBootstrapped = "already_bootstrapped",
        Unavailable = "unavailable",
    }
}

impl ErrorCode {
    /// The general code for an HTTP status.
    pub fn of_status(status: u16) -> ErrorCode {
        match status {
            403 => ErrorCode::Forbidden,
            404 => ErrorCode::NotFound,
            409 => ErrorCode::Refused,
            400..500 => ErrorCode::InvalidRequest,
            503 => ErrorCode::Unavailable,
            _ => ErrorCode::Internal,
        }
    }
}

responses!(ErrorResponse);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ErrorResponse {
    /// A message for people. Its wording may change.
    pub error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<ErrorCode>,
    /// With `already_bootstrapped`: the existing cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// With `node_ids_used`: the nodes that need new ids.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used_node_ids: Vec<u64>,
}

impl ErrorResponse {
    pub fn new(code: ErrorCode, message: &str) -> Self {
        ErrorResponse { error: message.to_owned(), code: Some(code), ..ErrorResponse::default() }
    }

    /// Reads the response of a node or router, or the plain text of a health check or a proxy. The result has a code.
    pub(crate) fn read(status: u16, body: &[u8]) -> Self {
        match ErrorResponse::from_json(&serde_json::from_slice(body).unwrap_or_default()) {
            Ok(response) if response.code.is_some() => response,
            Ok(response) => ErrorResponse::new(ErrorCode::of_status(status), &response.error),
            Err(_) => {
                ErrorResponse::new(ErrorCode::of_status(status), &String::from_utf8_lossy(body))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_comes_from_the_body_or_else_from_the_status() {
        let error =
            ErrorResponse::read(404, br#"{"error": "no table t", "code": "table_not_found"}"#);
        assert_eq!(error.code, Some(ErrorCode::TableNotFound));
        assert_eq!(
            ErrorResponse::read(503, b"starting"),
            ErrorResponse::new(ErrorCode::Unavailable, "starting")
        );
    }
}
