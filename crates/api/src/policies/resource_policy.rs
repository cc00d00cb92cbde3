//! Resource policies in requests, which are validated and stored unchanged.
//!
//! DynamoDB's errors for an invalid document take precedence. Anything else that cannot be
//! evaluated is rejected with a message from `meridian_access`.

use std::collections::BTreeSet;

use meridian_access::{DOCUMENT_BYTES_MAX, Policy};
use meridian_control::region::{ExpectedPolicy, Refusal};
use meridian_wire::{ApiError, Fields};
use serde_json::Value;

use crate::backend::ChangeError;
use crate::errors::{invalid_parameter_error, validation_error};
use crate::tables::resources::{Resource, ResourceAspect};

/// The minimum length of a principal id, which is that of an account id (AWS: policy elements).
const PRINCIPAL_CHARACTERS_MIN: usize = 12;
/// The `ExpectedRevisionId` that requires the table to have no policy (AWS: PutResourcePolicy).
const NO_POLICY: &str = "NO_POLICY";

/// The actions allowed in a table policy (AWS: operations supported by resource-based policies).
const TABLE_ACTIONS: [&str; 39] = [
    "BatchGetItem",
    "BatchWriteItem",
    "BulkPutItems",
    "ConditionCheckItem",
    "CreateBackup",
    "DeleteItem",
    "DeleteResourcePolicy",
    "DeleteTable",
    "DescribeContinuousBackups",
    "DescribeContributorInsights",
    "DescribeKinesisStreamingDestination",
    "DescribeTable",
    "DescribeTableReplicaAutoScaling",
    "DescribeTimeToLive",
    "DisableKinesisStreamingDestination",
    "EnableKinesisStreamingDestination",
    "ExportTableToPointInTime",
    "GetItem",
    "GetResourcePolicy",
    "ListTagsOfResource",
    "PartiQLDelete",
    "PartiQLInsert",
    "PartiQLSelect",
    "PartiQLUpdate",
    "PutItem",
    "PutResourcePolicy",
    "Query",
    "RestoreTableToPointInTime",
    "Scan",
    "SearchVectors",
    "TagResource",
    "UntagResource",
    "UpdateContinuousBackups",
    "UpdateContributorInsights",
    "UpdateItem",
    "UpdateKinesisStreamingDestination",
    "UpdateTable",
    "UpdateTableReplicaAutoScaling",
    "UpdateTimeToLive",
];
/// The actions allowed only in a stream policy.
const STREAM_ACTIONS: [&str; 3] = ["DescribeStream", "GetRecords", "GetShardIterator"];

/// Validates a table or stream policy. It must be a JSON object of at most 20 KB, with statements that DynamoDB accepts.
/// Returns the stored form, which has no whitespace outside strings.
pub fn validate_document(text: &str, is_of_stream: bool) -> Result<String, ApiError> {
    if text.len() > DOCUMENT_BYTES_MAX {
        return Err(invalid_parameter_error(format!(
            "Maximum policy size of {DOCUMENT_BYTES_MAX} bytes exceeded"
        )));
    }
    let kept = compact(text);
    if kept == "null" {
        return Err(invalid_document_error("This text appears not to be a policy"));
    }
    let document = serde_json::from_str::<serde_json::Map<String, Value>>(text)
        .map_err(|_| invalid_document_error("This policy contains invalid Json"))?;
    if document.is_empty() {
        return Err(invalid_document_error("Syntax error at position (1,3)"));
    }
    let statements = match document.get("Statement") {
        Some(Value::Array(statements)) if statements.is_empty() => {
            return Err(invalid_document_error("Could not parse the policy: Statement is empty!"));
        }
        Some(Value::Array(statements)) => statements.as_slice(),
        Some(single) => std::slice::from_ref(single),
        None => &[],
    };
    statements.iter().try_for_each(check_fields)?;
    check_ids(statements)?;
    check_actions(statements, is_of_stream)?;
    if !statements.iter().all(has_valid_principals) {
        return Err(invalid_parameter_error("Invalid principal in policy document."));
    }
    if statements.iter().any(is_unbounded) {
        return Err(validation_error(
            "Resource-based policy grants unbounded access in one or more elements. Please revise the \
             policy to ensure least-privilege form of access",
        ));
    }
    Policy::of_resource(text).map_err(|error| invalid_document_error(&error.to_string()))?;
    Ok(kept)
}

fn invalid_document_error(reason: &str) -> ApiError {
    invalid_parameter_error(format!("Invalid policy document: {reason}"))
}

fn check_fields(statement: &Value) -> Result<(), ApiError> {
    let has = |names: &[&str]| names.iter().any(|name| statement.get(name).is_some());
    if !has(&["Effect"]) {
        return Err(invalid_document_error("Missing required field Effect"));
    }
    if !has(&["Resource", "NotResource"]) {
        return Err(invalid_document_error("Missing required field Resource"));
    }
    Ok(())
}

fn check_ids(statements: &[Value]) -> Result<(), ApiError> {
    let mut known = BTreeSet::new();
    let mut ids = statements.iter().filter_map(|statement| statement.get("Sid")?.as_str());
    if ids.all(|id| known.insert(id)) {
        return Ok(());
    }
    Err(invalid_document_error("The Statement Ids in the policy are not unique"))
}

/// Rejects DynamoDB actions that cannot appear in a table or stream policy. Wildcard actions and
/// actions of other services are not checked.
fn check_actions(statements: &[Value], is_of_stream: bool) -> Result<(), ApiError> {
    let named = statements.iter().flat_map(|statement| {
        let lists = ["Action", "NotAction"].into_iter().filter_map(|name| statement.get(name));
        lists.flat_map(texts)
    });
    let is_known = |action: &str| {
        let of_stream = STREAM_ACTIONS.iter().filter(|_| is_of_stream);
        TABLE_ACTIONS.iter().chain(of_stream).any(|known| known.eq_ignore_ascii_case(action))
    };
    let invalid: Vec<String> = named
        .filter(|action| match action.split_once(':') {
            Some(("dynamodb", name)) => !name.contains(['*', '?']) && !is_known(name),
            Some(_) | None => false,
        })
        .map(|action| format!("\"{action}\""))
        .collect();
    if invalid.is_empty() {
        return Ok(());
    }
    Err(invalid_document_error(&format!(
        "The following action names are invalid: {}",
        invalid.join(", ")
    )))
}

/// Whether all principals of a statement are well formed. Their existence is not checked.
fn has_valid_principals(statement: &Value) -> bool {
    let is_id = |text: &str| {
        let is_digit = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_uppercase();
        text.len() >= PRINCIPAL_CHARACTERS_MIN && text.bytes().all(is_digit)
    };
    let is_principal = |text: &&str| *text == "*" || text.starts_with("arn:") || is_id(text);
    let named = ["Principal", "NotPrincipal"].into_iter().filter_map(|name| statement.get(name));
    named.into_iter().all(|named| match named {
        Value::Object(kinds) => {
            kinds.get("AWS").is_none_or(|all| texts(all).iter().all(is_principal))
        }
        other => other.as_str() == Some("*"),
    })
}

/// Whether a statement allows every principal unconditionally.
fn is_unbounded(statement: &Value) -> bool {
    let allows = statement.get("Effect").and_then(Value::as_str) == Some("Allow");
    let principal = statement.get("Principal");
    let anybody = principal
        .and_then(|single| if single.is_string() { Some(single) } else { single.get("AWS") });
    let is_anybody = anybody.is_some_and(|who| texts(who).contains(&"*"));
    allows && is_anybody && statement.get("Condition").is_none()
}

/// The strings in a value that is a string or a list.
fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(list) => list.iter().filter_map(Value::as_str).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => Vec::new(),
    }
}

/// Removes whitespace outside strings.
fn compact(json: &str) -> String {
    let mut in_string = false;
    let mut is_escaped = false;
    let is_kept = |c: &char| {
        let kept = in_string || !c.is_ascii_whitespace();
        if *c == '"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = in_string && *c == '\\' && !is_escaped;
        kept
    };
    json.chars().filter(is_kept).collect()
}

/// Takes `ExpectedRevisionId`. `NO_POLICY` is for PutResourcePolicy alone.
pub fn take_expected_revision(fields: &mut Fields, is_put: bool) -> Result<Expected, ApiError> {
    let Some(text) = fields.take_text("ExpectedRevisionId") else {
        return Ok(Expected { policy: ExpectedPolicy::Any, text: String::new() });
    };
    let policy = match text.parse() {
        Ok(revision) => ExpectedPolicy::Revision(revision),
        Err(_) if is_put && text == NO_POLICY => ExpectedPolicy::Absent,
        // A deletion treats other text as an unknown revision. Revisions are times, so none is 0.
        Err(_) if !is_put && text != NO_POLICY => ExpectedPolicy::Revision(0),
        Err(_) => return Err(validation_error(format!("Invalid ExpectedRevisionId: {text}"))),
    };
    Ok(Expected { policy, text })
}

/// `ExpectedRevisionId`.
pub struct Expected {
    pub policy: ExpectedPolicy,
    /// The value as the client sent it.
    text: String,
}

/// The error for a policy that is missing or has an unexpected revision.
pub fn not_found_error(arn: &str) -> ApiError {
    ApiError::PolicyNotFound(format!(
        "Resource-based policy not found for the provided ResourceArn: {arn}"
    ))
}

/// Converts the error of a policy change.
pub fn policy_change_error(
    resource: &Resource,
    expected: &Expected,
    error: ChangeError,
) -> ApiError {
    let ChangeError::Region(Refusal::OtherPolicy) = error else {
        return resource.change_error(error, ResourceAspect::Policy);
    };
    let ExpectedPolicy::Revision(_) = expected.policy else {
        return not_found_error(&resource.arn);
    };
    let table = &resource.table.name;
    let revision = &expected.text;
    let found = match resource.policy() {
        None => format!("table {table} has no associated policy."),
        Some(_) => {
            format!("the policy associated to target table {table} has another revision id.")
        }
    };
    not_found_error(&format!(
        "Requested update for policy with revision id {revision}, but {found}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_go_but_those_in_strings() {
        let text = "{ \"a b\" :\n [ \"\\\" x\", \"\\\\\" ] }";
        assert_eq!(compact(text), r#"{"a b":["\" x","\\"]}"#);
    }
}
