//! The literals and operators with which a pattern tests one value.
//!
//! # Invariants
//!
//! - An unknown operator is refused, and so never drops records silently.
//!
//! Tested by the parent module.

use serde_json::{Map, Value};
use std::cmp::Ordering;

pub(super) enum Matcher {
    Equals(Value),
    Prefix(String),
    Suffix(String),
    /// Applies a test to the text in lower case.
    IgnoringCase(Box<Matcher>),
    AnythingBut(Vec<Matcher>),
    Numeric(Vec<(Comparison, f64)>),
    Exists(bool),
}

pub(super) type Comparison = fn(Ordering) -> bool;

/// The elements of an array, or else the value itself.
pub(super) fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn only_member(object: &Map<String, Value>) -> Option<(&str, &Value)> {
    object.iter().next().filter(|_| object.len() == 1).map(|(name, value)| (name.as_str(), value))
}

impl Matcher {
    pub fn all_of(list: &[Value]) -> Result<Vec<Matcher>, String> {
        list.iter().map(Matcher::of).collect()
    }

    fn of(value: &Value) -> Result<Matcher, String> {
        let test = match value {
            Value::Object(object) => {
                only_member(object).and_then(|(name, it)| Matcher::operator(name, it))
            }
            Value::Array(_) => None,
            literal => Some(Matcher::Equals(literal.clone())),
        };
        test.ok_or_else(|| {
            format!("{value} is not a literal or a valid prefix, suffix, equals-ignore-case, anything-but, numeric or exists")
        })
    }

    fn operator(name: &str, operand: &Value) -> Option<Matcher> {
        Some(match (name, operand) {
            ("prefix", Value::String(text)) => Matcher::Prefix(text.clone()),
            ("suffix", Value::String(text)) => Matcher::Suffix(text.clone()),
            ("prefix" | "suffix", Value::Object(inner)) => {
                let (_, text) =
                    only_member(inner).filter(|(name, _)| *name == "equals-ignore-case")?;
                Matcher::IgnoringCase(Box::new(Matcher::operator(
                    name,
                    &text.as_str()?.to_lowercase().into(),
                )?))
            }
            ("equals-ignore-case", Value::String(text)) => {
                Matcher::IgnoringCase(Box::new(Matcher::Equals(text.to_lowercase().into())))
            }
            ("exists", Value::Bool(exists)) => Matcher::Exists(*exists),
            ("anything-but", Value::Object(inner)) => {
                let (name, operands) = only_member(inner).filter(|(name, _)| *name != "exists")?;
                Matcher::AnythingBut(
                    elements(operands)
                        .iter()
                        .map(|it| Matcher::operator(name, it))
                        .collect::<Option<_>>()?,
                )
            }
            ("anything-but", _) => Matcher::AnythingBut(Matcher::all_of(elements(operand)).ok()?),
            ("numeric", Value::Array(list)) if matches!(list.len(), 2 | 4) => {
                Matcher::Numeric(list.chunks(2).map(bound).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }

    pub fn matches_value(&self, leaf: &Value) -> bool {
        match self {
            Matcher::Equals(value) => {
                value == leaf || value.is_number() && value.as_f64() == leaf.as_f64()
            }
            Matcher::Prefix(start) => leaf.as_str().is_some_and(|it| it.starts_with(start)),
            Matcher::Suffix(end) => leaf.as_str().is_some_and(|it| it.ends_with(end)),
            Matcher::IgnoringCase(test) => {
                leaf.as_str().is_some_and(|it| test.matches_value(&it.to_lowercase().into()))
            }
            Matcher::AnythingBut(tests) => !tests.iter().any(|test| test.matches_value(leaf)),
            Matcher::Numeric(bounds) => leaf
                .as_f64()
                .is_some_and(|it| bounds.iter().all(|(holds, bound)| holds(it.total_cmp(bound)))),
            Matcher::Exists(exists) => *exists,
        }
    }
}

fn bound(pair: &[Value]) -> Option<(Comparison, f64)> {
    let comparison = match pair.first()?.as_str()? {
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        "=" => Ordering::is_eq,
        ">=" => Ordering::is_ge,
        ">" => Ordering::is_gt,
        _ => return None,
    };
    Some((comparison, pair.last()?.as_f64()?))
}
