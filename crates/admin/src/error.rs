//! The body of an error response, and its code.
//!
//! # Invariants
//!
//! - Callers branch on the code. Only this module reads a message, and only that of a release that sends no code.
//! - Nodes keep the wording that is recognized here, because the tools of those releases depend on it.
//!
//! Tested by `samples.rs`.

use crate::body::{Body, responses};
use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};

/// The text before the cluster id when a node refuses a second bootstrap, in 0.3.0 and in earlier releases.
const ALREADY_BOOTSTRAPPED: [&str; 2] =
    ["the cluster was already bootstrapped, as ", "the cluster was founded already, as "];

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
    /// Absent before 0.4.0.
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

    /// Reads the response of any release, or the plain text of a health check or a proxy. The result has a code.
    pub(crate) fn read(status: u16, body: &[u8]) -> Self {
        match ErrorResponse::from_json(&serde_json::from_slice(body).unwrap_or_default()) {
            Ok(response) if response.code.is_some() => response,
            Ok(response) => ErrorResponse::from_old_release(status, &response.error),
            Err(_) => {
                ErrorResponse::new(ErrorCode::of_status(status), &String::from_utf8_lossy(body))
            }
        }
    }

    fn from_old_release(status: u16, message: &str) -> Self {
        let rest = ALREADY_BOOTSTRAPPED.iter().find_map(|words| message.strip_prefix(words));
        let cluster_id = rest.and_then(|rest| rest.split(|c: char| !c.is_ascii_hexdigit()).next());
        let code = match status {
            400 if message.starts_with("`at`: ") => ErrorCode::TimeNotArchived,
            403 if message.starts_with("the cluster secret is missing") => {
                ErrorCode::SecretRequired
            }
            404 if message.starts_with("there is no table") => ErrorCode::TableNotFound,
            404 if message == "no such admin call" => ErrorCode::UnknownRoute,
            409 if cluster_id.is_some() => ErrorCode::AlreadyBootstrapped,
            _ => ErrorCode::of_status(status),
        };
        ErrorResponse {
            cluster_id: cluster_id.map(str::to_owned),
            ..ErrorResponse::new(code, message)
        }
    }
}
