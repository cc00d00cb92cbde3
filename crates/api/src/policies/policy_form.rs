//! The canonical form in which a resource policy is returned, however it was written.
//!
//! As in DynamoDB, it has no whitespace, members in a fixed order, a one-element list as that
//! element, and an account as its root user. The stored policy remains as it was given.
//!
//! Tested by `resource_policy.txt`.

use serde_json::{Map, Value};

/// The default `Version` of a document (AWS: policy elements).
const VERSION: &str = "2008-10-17";
/// The canonical order of members. Unlisted members follow.
const DOCUMENT: [&str; 3] = ["Version", "Id", "Statement"];
const STATEMENT: [&str; 9] = [
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];
/// Digits of an account's id.
const ACCOUNT_DIGITS: usize = 12;

/// Returns the canonical form of a document.
pub fn canonical(text: &str) -> String {
    let Some(mut document) = parse_normalized(text) else { return text.to_owned() };
    document.entry("Version").or_insert_with(|| VERSION.into());
    Value::Object(in_order(document, &DOCUMENT)).to_string()
}

/// Whether DynamoDB considers two documents equal. A document without a `Version` differs from one that specifies the
/// default.
pub fn is_same(one: &str, other: &str) -> bool {
    let one = parse_normalized(one);
    let other = parse_normalized(other);
    one.is_some() && one == other
}

fn parse_normalized(text: &str) -> Option<Map<String, Value>> {
    let mut document: Map<String, Value> = serde_json::from_str(text).ok()?;
    if let Some(statements) = document.remove("Statement") {
        let statements = match statements {
            Value::Array(statements) => statements,
            one => vec![one],
        };
        document.insert("Statement".to_owned(), statements.into_iter().map(statement).collect());
    }
    Some(document)
}

fn statement(specified: Value) -> Value {
    let Value::Object(members) = specified else { return specified };
    let member = |(name, value): (String, Value)| {
        let value = match (name.as_str(), value) {
            ("Principal" | "NotPrincipal", Value::Object(kinds)) => Value::Object(
                kinds.into_iter().map(|(kind, specified)| principals(kind, specified)).collect(),
            ),
            ("Condition", Value::Object(operators)) => operators
                .into_iter()
                .map(|(operator, keys)| match keys {
                    Value::Object(keys) => {
                        let keys = keys.into_iter().map(|(key, value)| (key, unwrap_single(value)));
                        (operator, Value::Object(keys.collect()))
                    }
                    other => (operator, other),
                })
                .collect::<Map<_, _>>()
                .into(),
            (_, value) => unwrap_single(value),
        };
        (name, value)
    };
    Value::Object(in_order(members.into_iter().map(member).collect(), &STATEMENT))
}

/// Normalizes the principals of one kind.
fn principals(kind: String, specified: Value) -> (String, Value) {
    let is_account =
        |text: &str| text.len() == ACCOUNT_DIGITS && text.bytes().all(|byte| byte.is_ascii_digit());
    let named = |one: Value| match one {
        Value::String(id) if kind == "AWS" && is_account(&id) => {
            format!("arn:aws:iam::{id}:root").into()
        }
        other => other,
    };
    let named = match unwrap_single(specified) {
        Value::Array(list) => list.into_iter().map(named).collect(),
        one => named(one),
    };
    (kind, named)
}

/// Unwraps a list that has a single element.
fn unwrap_single(value: Value) -> Value {
    match value {
        Value::Array(mut list) if list.len() == 1 => list.remove(0),
        other => other,
    }
}

fn in_order(mut members: Map<String, Value>, order: &[&str]) -> Map<String, Value> {
    let mut sorted = Map::new();
    for name in order {
        sorted.extend(members.remove_entry(*name));
    }
    sorted.extend(members);
    sorted
}
