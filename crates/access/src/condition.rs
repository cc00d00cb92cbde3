//! One condition of a statement: an operator, a key, and the values that the policy specifies.
//!
//! # Invariants
//!
//! - An absent key satisfies `ForAllValues`, `IfExists` and negated operators, and nothing else.
//! - If a key has several values and no set operator is given, an allow requires every value to
//!   satisfy the condition and a deny requires only one, as if each value came in a separate
//!   request.
//! - A variable without a value never makes an allow apply.

use std::net::IpAddr;

use meridian_model::Number;

use crate::context::{Key, RequestContext};
use crate::document::PolicyError;
use crate::effect::Effect;
use crate::json::Json;
use crate::network::Network;
use crate::operator::{Comparison, Kind, Operator, Quantifier};
use crate::pattern::{ARN_PARTS, Match, Pattern, Style};
use crate::timestamp;

#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    key: Key,
    operator: Operator,
    expected: PolicyValues,
}

/// The values in the policy, parsed as the type that the operator compares.
#[derive(Debug, Clone, PartialEq)]
enum PolicyValues {
    Texts(Vec<Pattern>),
    /// Each ARN is split into its parts.
    Arns(Vec<Vec<Pattern>>),
    Numbers(Comparison, Vec<Number>),
    Dates(Comparison, Vec<i64>),
    Booleans(Vec<bool>),
    Networks(Vec<Network>),
    Absent(bool),
}

impl Condition {
    pub fn parse(operator: Operator, key: &str, values: Json) -> Result<Self, PolicyError> {
        let key = Key::parse(key).ok_or_else(|| {
            PolicyError::new(format!("the condition key \"{key}\" is not supported"))
        })?;
        let expected = PolicyValues::parse(operator.kind, &value_strings(values)?)?;
        Ok(Condition { key, operator, expected })
    }

    /// The condition keys that this condition refers to: its own key, followed by those of its variables.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let patterns: Vec<&Pattern> = match &self.expected {
            PolicyValues::Texts(patterns) => patterns.iter().collect(),
            PolicyValues::Arns(arns) => arns.iter().flatten().collect(),
            _ => Vec::new(),
        };
        std::iter::once(&self.key).chain(patterns.into_iter().flat_map(Pattern::variables))
    }

    /// Whether a request satisfies the condition in a statement with the given effect.
    pub fn holds(&self, context_keys: &RequestContext<'_>, effect: Effect) -> bool {
        let values = context_keys.values(&self.key);
        if let PolicyValues::Absent(expected) = self.expected {
            return values.is_empty() == expected;
        }
        let Operator { quantifier, negated, if_exists, .. } = self.operator;
        let holds = |value: &String| match self.expected.matches(value, context_keys) {
            Match::Yes => !negated,
            Match::No => negated,
            Match::Unresolved => negated && effect == Effect::Deny,
        };
        match (quantifier, effect) {
            _ if values.is_empty() && if_exists => true,
            (Quantifier::Each, _) if values.is_empty() => negated,
            (Quantifier::All, _) | (Quantifier::Each, Effect::Allow) => values.iter().all(holds),
            (Quantifier::Any, _) | (Quantifier::Each, Effect::Deny) => values.iter().any(holds),
        }
    }
}

/// The values of a condition as strings. A number or a Boolean may appear without quotes.
fn value_strings(values: Json) -> Result<Vec<String>, PolicyError> {
    let list = match values {
        Json::List(list) => list,
        single => vec![single],
    };
    if list.is_empty() {
        return Err(PolicyError::new("no value is specified"));
    }
    let text = |value| match value {
        Json::Text(text) | Json::Bare(text) => Ok(text),
        Json::Null | Json::List(_) | Json::Object(_) => {
            Err(PolicyError::new("a value must be a string, a number or a Boolean"))
        }
    };
    list.into_iter().map(text).collect()
}

impl PolicyValues {
    fn parse(kind: Kind, values: &[String]) -> Result<Self, PolicyError> {
        let patterns = |style| -> Result<Vec<Pattern>, PolicyError> {
            values.iter().map(|text| Pattern::parse(text, style)).collect()
        };
        Ok(match kind {
            Kind::Text => PolicyValues::Texts(patterns(Style::EXACT)?),
            Kind::TextAnyCase => PolicyValues::Texts(patterns(Style::ANY_CASE)?),
            Kind::TextLike => PolicyValues::Texts(patterns(Style::LIKE)?),
            Kind::Arn => {
                PolicyValues::Arns(values.iter().map(|text| arn(text)).collect::<Result<_, _>>()?)
            }
            Kind::Number(order) => PolicyValues::Numbers(
                order,
                parse_each(values, "number", |text| Number::parse(text).ok())?,
            ),
            Kind::Date(order) => {
                PolicyValues::Dates(order, parse_each(values, "date", timestamp::parse)?)
            }
            Kind::Bool => PolicyValues::Booleans(parse_each(values, "Boolean", parse_bool)?),
            Kind::Address => {
                PolicyValues::Networks(parse_each(values, "IP address or range", Network::parse)?)
            }
            Kind::Null => match parse_each(values, "Boolean", parse_bool)?.as_slice() {
                [expected] => PolicyValues::Absent(*expected),
                _ => return Err(PolicyError::new("Null takes one value")),
            },
        })
    }

    fn matches(&self, value: &str, context_keys: &RequestContext<'_>) -> Match {
        let is_match = match self {
            PolicyValues::Texts(patterns) => {
                return Match::any(
                    patterns.iter().map(|pattern| pattern.matches(value, context_keys)),
                );
            }
            PolicyValues::Arns(arns) => {
                return Match::any(
                    arns.iter().map(|parts| matches_arn(parts, value, context_keys)),
                );
            }
            PolicyValues::Numbers(order, numbers) => Number::parse(value)
                .is_ok_and(|value| numbers.iter().any(|expected| order.holds(value.cmp(expected)))),
            PolicyValues::Dates(order, dates) => timestamp::parse(value)
                .is_some_and(|value| dates.iter().any(|expected| order.holds(value.cmp(expected)))),
            PolicyValues::Booleans(booleans) => {
                parse_bool(value).is_some_and(|value| booleans.contains(&value))
            }
            PolicyValues::Networks(networks) => value.parse().is_ok_and(|address: IpAddr| {
                networks.iter().any(|network| network.contains(address))
            }),
            PolicyValues::Absent(_) => false,
        };
        if is_match { Match::Yes } else { Match::No }
    }
}

fn parse_each<T>(
    values: &[String],
    type_name: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, PolicyError> {
    let read = |text: &String| {
        read(text).ok_or_else(|| PolicyError::new(format!("\"{text}\" is not a valid {type_name}")))
    };
    values.iter().map(read).collect()
}

fn parse_bool(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

fn arn(text: &str) -> Result<Vec<Pattern>, PolicyError> {
    let parts = Pattern::parse(text, Style::LIKE)?.split(ARN_PARTS);
    if parts.len() == ARN_PARTS || matches!(parts.as_slice(), [single] if single.is_any()) {
        return Ok(parts);
    }
    Err(PolicyError::new(format!("\"{text}\" is not a valid ARN")))
}

fn matches_arn(parts: &[Pattern], value: &str, context_keys: &RequestContext<'_>) -> Match {
    let values: Vec<&str> = value.splitn(ARN_PARTS, ':').collect();
    if let [any] = parts {
        return any.matches(value, context_keys);
    }
    if values.len() != parts.len() {
        return Match::No;
    }
    Match::all(parts.iter().zip(values).map(|(part, value)| part.matches(value, context_keys)))
}
