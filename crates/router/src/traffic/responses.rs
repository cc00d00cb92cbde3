//! Tells from a response how a request ended, and whether a node authenticated it.
//!
//! Tested below.

use super::ledger::{Outcome, Rejection, Unavailability};
use crate::requests::forward::ForwardError;
use crate::tables::error_type;
use bytes::Bytes;
use http::{Response, StatusCode};
use meridian_server::http::{HOLD, RESEND_TO};
use meridian_wire::Operation;
use serde_json::Value;

const UNAVAILABLE: &str = "ServiceUnavailableException";
const INTERNAL: &str = "InternalServerError";

/// The outcome of a whole request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ending {
    pub(super) outcome: Outcome,
    /// Whether a node gives this response only after it has accepted the signature.
    pub(super) is_authenticated: bool,
}

impl Ending {
    pub(super) const ABANDONED: Ending =
        Ending::unavailable(Unavailability::Unanswered, "ClientDisconnected");

    const fn unavailable(unavailability: Unavailability, code: &'static str) -> Self {
        Ending { outcome: Outcome::Unavailable(unavailability, code), is_authenticated: false }
    }

    pub(super) fn of_error(error: &ForwardError) -> Self {
        match error {
            ForwardError::NotSent => Ending::unavailable(Unavailability::Unanswered, UNAVAILABLE),
            ForwardError::Unknown => Ending::unavailable(Unavailability::Unanswered, INTERNAL),
            ForwardError::ClientLeft => Ending::ABANDONED,
            ForwardError::Throttled => Ending {
                outcome: Outcome::Rejected(Rejection::Throttled, "ThrottlingException"),
                is_authenticated: false,
            },
            // For an item request, this follows a node's response that the table was not found.
            ForwardError::Table(_) => Ending {
                is_authenticated: true,
                ..Ending::unavailable(Unavailability::Refused, UNAVAILABLE)
            },
            ForwardError::Region(error) => {
                Ending::unavailable(Unavailability::Refused, error.row().name)
            }
        }
    }

    /// `None` if the node refused the signature, which anyone can provoke in the name of any key.
    pub(super) fn of_response(response: &Response<Bytes>) -> Option<Self> {
        let status = response.status();
        if status == StatusCode::OK {
            return Some(Ending { outcome: Outcome::Succeeded, is_authenticated: true });
        }
        if response.headers().contains_key(&RESEND_TO) || response.headers().contains_key(&HOLD) {
            return Some(Ending {
                is_authenticated: true,
                ..Ending::unavailable(Unavailability::Refused, UNAVAILABLE)
            });
        }
        if status.is_server_error() {
            let code =
                if status == StatusCode::SERVICE_UNAVAILABLE { UNAVAILABLE } else { INTERNAL };
            return Some(Ending::unavailable(Unavailability::ServerError, code));
        }
        let name = error_type(response).rsplit(|byte| *byte == b'#').next()?;
        let known = CLIENT_ERRORS.iter().find(|it| it.code.as_bytes() == name)?;
        let outcome = match known.meaning {
            Meaning::Declined => Outcome::Declined,
            Meaning::Invalid => Outcome::Invalid,
            Meaning::Rejected(rejection) => Outcome::Rejected(rejection, known.code),
        };
        Some(Ending { outcome, is_authenticated: known.is_authenticated })
    }
}

/// Whether a node gives this response to an operation only after it has accepted the signature.
pub(crate) fn is_authenticated(response: &Response<Bytes>) -> bool {
    Ending::of_response(response).is_some_and(|ending| ending.is_authenticated)
}

#[derive(Clone, Copy)]
enum Meaning {
    Declined,
    Invalid,
    Rejected(Rejection),
}

struct ClientError {
    code: &'static str,
    meaning: Meaning,
    is_authenticated: bool,
}

const fn authenticated(code: &'static str, meaning: Meaning) -> ClientError {
    ClientError { code, meaning, is_authenticated: true }
}

/// An error that a node may return before it has verified the signature.
const fn unverified(code: &'static str, meaning: Meaning) -> ClientError {
    ClientError { code, meaning, is_authenticated: false }
}

const CLIENT_ERRORS: [ClientError; 16] = [
    authenticated("ConditionalCheckFailedException", Meaning::Declined),
    authenticated("TransactionCanceledException", Meaning::Declined),
    authenticated("TransactionConflictException", Meaning::Declined),
    authenticated("TransactionInProgressException", Meaning::Declined),
    authenticated("ReplicatedWriteConflictException", Meaning::Declined),
    authenticated("DuplicateItemException", Meaning::Declined),
    authenticated("ItemCollectionSizeLimitExceededException", Meaning::Declined),
    authenticated("IdempotentParameterMismatchException", Meaning::Invalid),
    unverified("ValidationException", Meaning::Invalid),
    unverified("SerializationException", Meaning::Invalid),
    authenticated("AccessDeniedException", Meaning::Rejected(Rejection::Denied)),
    unverified("UnrecognizedClientException", Meaning::Rejected(Rejection::Denied)),
    authenticated("ResourceNotFoundException", Meaning::Rejected(Rejection::NotFound)),
    authenticated(
        "ProvisionedThroughputExceededException",
        Meaning::Rejected(Rejection::Throttled),
    ),
    unverified("ThrottlingException", Meaning::Rejected(Rejection::Throttled)),
    unverified("RequestLimitExceeded", Meaning::Rejected(Rejection::Throttled)),
];

/// A batch that has the status 200, although some of its parts failed.
pub(super) struct PartialBatch {
    operation: Operation,
    request: Value,
    response: Value,
}

impl PartialBatch {
    /// `None` for other responses, which are not parsed.
    pub(super) fn of(operation: Operation, request: &[u8], response: &[u8]) -> Option<Self> {
        let is_complete = match operation {
            Operation::BatchGetItem => response.ends_with(br#""UnprocessedKeys":{}}"#),
            Operation::BatchWriteItem => response.ends_with(br#""UnprocessedItems":{}}"#),
            Operation::BatchExecuteStatement => {
                !str::from_utf8(response).ok()?.contains("\"Error\"")
            }
            _ => true,
        };
        if is_complete {
            return None;
        }
        let request = serde_json::from_slice(request).ok()?;
        Some(PartialBatch { operation, request, response: serde_json::from_slice(response).ok()? })
    }

    /// A table has succeeded if any of its parts has. `table` is as the client wrote it.
    pub(super) fn outcome(&self, table: &str) -> Outcome {
        let requested = &self.request["RequestItems"][table];
        match self.operation {
            Operation::BatchGetItem => {
                let returned = &self.response["UnprocessedKeys"][table]["Keys"];
                items_outcome(&requested["Keys"], returned, "UnprocessedKeys")
            }
            Operation::BatchWriteItem => items_outcome(
                requested,
                &self.response["UnprocessedItems"][table],
                "UnprocessedItems",
            ),
            _ => self.statements_outcome(table),
        }
    }

    fn statements_outcome(&self, table: &str) -> Outcome {
        let results = || self.response["Responses"].as_array().into_iter().flatten();
        let own = results().filter(|it| it["TableName"] == table).map(statement_outcome);
        let best = own.min_by_key(|it| (*it != Outcome::Succeeded, *it != Outcome::Declined));
        // The error of a statement does not always name its table.
        let unnamed = || results().find(|it| it["TableName"].is_null()).map(statement_outcome);
        best.or_else(unnamed).unwrap_or(Outcome::Invalid)
    }
}

fn items_outcome(requested: &Value, returned: &Value, code: &'static str) -> Outcome {
    let count = |items: &Value| items.as_array().map_or(0, Vec::len);
    if count(returned) < count(requested) {
        Outcome::Succeeded
    } else {
        Outcome::Unavailable(Unavailability::Unprocessed, code)
    }
}

fn statement_outcome(result: &Value) -> Outcome {
    let Some(code) = result["Error"]["Code"].as_str() else { return Outcome::Succeeded };
    match code {
        "AccessDenied" => Outcome::Rejected(Rejection::Denied, "AccessDenied"),
        "ResourceNotFound" => Outcome::Rejected(Rejection::NotFound, "ResourceNotFound"),
        "ProvisionedThroughputExceeded" | "RequestLimitExceeded" => {
            Outcome::Rejected(Rejection::Throttled, "ProvisionedThroughputExceeded")
        }
        // This code also reports a table whose region is unavailable.
        "ThrottlingError" => Outcome::Unavailable(Unavailability::Unprocessed, "ThrottlingError"),
        INTERNAL => Outcome::Unavailable(Unavailability::ServerError, INTERNAL),
        "ValidationError" => Outcome::Invalid,
        _ => Outcome::Declined,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn outcomes(operation: Operation, request: &Value, response: &Value) -> [Outcome; 2] {
        let batch = PartialBatch::of(
            operation,
            request.to_string().as_bytes(),
            response.to_string().as_bytes(),
        );
        let batch = batch.unwrap();
        ["one", "two"].map(|table| batch.outcome(table))
    }

    #[test]
    fn a_table_fails_if_all_its_items_are_unprocessed() {
        let request = json!({"RequestItems": {"one": [1, 2], "two": [3]}});
        let response = json!({"UnprocessedItems": {"one": [2], "two": [3]}});
        let failed = Outcome::Unavailable(Unavailability::Unprocessed, "UnprocessedItems");
        assert_eq!(
            outcomes(Operation::BatchWriteItem, &request, &response),
            [Outcome::Succeeded, failed]
        );

        let request = json!({"RequestItems": {"one": {"Keys": [1]}, "two": {"Keys": [3]}}});
        let response = json!({"UnprocessedKeys": {"two": {"Keys": [3]}}});
        let failed = Outcome::Unavailable(Unavailability::Unprocessed, "UnprocessedKeys");
        assert_eq!(
            outcomes(Operation::BatchGetItem, &request, &response),
            [Outcome::Succeeded, failed]
        );
    }

    #[test]
    fn a_table_fails_if_all_its_statements_do() {
        let denied = |table: &str| json!({"TableName": table, "Error": {"Code": "AccessDenied"}});
        let response = json!({"Responses": [denied("one"), {"TableName": "one"}, denied("two")]});
        let failed = Outcome::Rejected(Rejection::Denied, "AccessDenied");
        assert_eq!(
            outcomes(Operation::BatchExecuteStatement, &json!({}), &response),
            [Outcome::Succeeded, failed]
        );
    }
}
