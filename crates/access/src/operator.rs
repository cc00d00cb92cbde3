//! The operators of conditions, by name.

use std::cmp::Ordering;

use crate::document::PolicyError;

/// How the results for a request's multiple values of one key are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantifier {
    /// `ForAllValues:`
    All,
    /// `ForAnyValue:`
    Any,
    /// The operator has no set prefix.
    Each,
}

/// The type as which values are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    TextAnyCase,
    TextLike,
    Number(Comparison),
    Date(Comparison),
    Bool,
    Address,
    Arn,
    /// Whether the key is absent.
    Null,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// Whether the ordering of the request's value relative to the policy's value satisfies this comparison.
    pub fn holds(self, found: Ordering) -> bool {
        match self {
            Comparison::Equal => found == Ordering::Equal,
            Comparison::Less => found == Ordering::Less,
            Comparison::LessOrEqual => found != Ordering::Greater,
            Comparison::Greater => found == Ordering::Greater,
            Comparison::GreaterOrEqual => found != Ordering::Less,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operator {
    pub quantifier: Quantifier,
    pub kind: Kind,
    pub negated: bool,
    /// Whether an absent key satisfies the operator.
    pub if_exists: bool,
}

/// The name of each operator, the type that it compares, and whether it negates the result.
const NAMES: [(&str, Kind, bool); 26] = [
    ("StringEquals", Kind::Text, false),
    ("StringNotEquals", Kind::Text, true),
    ("StringEqualsIgnoreCase", Kind::TextAnyCase, false),
    ("StringNotEqualsIgnoreCase", Kind::TextAnyCase, true),
    ("StringLike", Kind::TextLike, false),
    ("StringNotLike", Kind::TextLike, true),
    ("NumericEquals", Kind::Number(Comparison::Equal), false),
    ("NumericNotEquals", Kind::Number(Comparison::Equal), true),
    ("NumericLessThan", Kind::Number(Comparison::Less), false),
    ("NumericLessThanEquals", Kind::Number(Comparison::LessOrEqual), false),
    ("NumericGreaterThan", Kind::Number(Comparison::Greater), false),
    ("NumericGreaterThanEquals", Kind::Number(Comparison::GreaterOrEqual), false),
    ("DateEquals", Kind::Date(Comparison::Equal), false),
    ("DateNotEquals", Kind::Date(Comparison::Equal), true),
    ("DateLessThan", Kind::Date(Comparison::Less), false),
    ("DateLessThanEquals", Kind::Date(Comparison::LessOrEqual), false),
    ("DateGreaterThan", Kind::Date(Comparison::Greater), false),
    ("DateGreaterThanEquals", Kind::Date(Comparison::GreaterOrEqual), false),
    ("Bool", Kind::Bool, false),
    ("IpAddress", Kind::Address, false),
    ("NotIpAddress", Kind::Address, true),
    ("ArnEquals", Kind::Arn, false),
    ("ArnLike", Kind::Arn, false),
    ("ArnNotEquals", Kind::Arn, true),
    ("ArnNotLike", Kind::Arn, true),
    ("Null", Kind::Null, false),
];

impl Operator {
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        let unknown = || PolicyError::new(format!("the operator \"{text}\" is not supported"));
        let (quantifier, rest) = match text.split_once(':') {
            Some(("ForAllValues", rest)) => (Quantifier::All, rest),
            Some(("ForAnyValue", rest)) => (Quantifier::Any, rest),
            Some(_) => return Err(unknown()),
            None => (Quantifier::Each, text),
        };
        let (name, if_exists) = match rest.strip_suffix("IfExists") {
            Some(name) => (name, true),
            None => (rest, false),
        };
        let known = NAMES.iter().find(|(known, ..)| *known == name);
        let (_, kind, negated) = *known.ok_or_else(unknown)?;
        let is_bare = quantifier == Quantifier::Each && !if_exists;
        if kind == Kind::Null && !is_bare {
            return Err(unknown());
        }
        Ok(Operator { quantifier, kind, negated, if_exists })
    }
}
