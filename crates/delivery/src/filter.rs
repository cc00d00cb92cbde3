//! Event patterns, which select the records that a trigger receives.
//!
//! # Invariants
//!
//! - A pattern with an unknown operator is refused, and so never drops records silently.
//!
//! Tested below.

use serde_json::{Map, Value};
use std::cmp::Ordering;

/// All of its clauses must hold.
pub(super) struct Pattern(Vec<Clause>);

enum Clause {
    Nested(String, Pattern),
    Leaf(String, Vec<Test>),
    Or(Vec<Pattern>),
}

enum Test {
    Equals(Value),
    Prefix(String),
    Suffix(String),
    /// Applies a test to the text in lower case.
    IgnoringCase(Box<Test>),
    AnythingBut(Vec<Test>),
    Numeric(Vec<(Comparison, f64)>),
    Exists(bool),
}

type Comparison = fn(Ordering) -> bool;

impl Pattern {
    pub fn parse(text: &str) -> Result<Pattern, String> {
        Pattern::of(
            &serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?,
        )
    }

    fn of(value: &Value) -> Result<Pattern, String> {
        let members = value.as_object().filter(|it| !it.is_empty());
        let members =
            members.ok_or_else(|| format!("{value} must be an object with at least one member"))?;
        let clause = |(name, value): (&String, &Value)| match value {
            Value::Array(list) if list.is_empty() => Err(format!("the list of `{name}` is empty")),
            Value::Array(list) if name == "$or" => parse_all(list, Pattern::of).map(Clause::Or),
            Value::Array(list) => Ok(Clause::Leaf(name.clone(), parse_all(list, Test::of)?)),
            Value::Object(_) if name != "$or" => {
                Ok(Clause::Nested(name.clone(), Pattern::of(value)?))
            }
            _ => Err(format!("`{name}` must have a list, such as [{value}]")),
        };
        members.iter().map(clause).collect::<Result<_, _>>().map(Pattern)
    }

    pub fn matches(&self, event: &Value) -> bool {
        self.0.iter().all(|clause| match clause {
            Clause::Or(patterns) => patterns.iter().any(|it| it.matches(event)),
            Clause::Nested(name, pattern) => match elements(&event[name]) {
                [] => pattern.matches(&Value::Null),
                values => values.iter().any(|value| pattern.matches(value)),
            },
            Clause::Leaf(name, tests) => tests.iter().any(|test| {
                let mut leaves =
                    event.get(name).into_iter().flat_map(elements).filter(|it| !it.is_object());
                match test {
                    Test::Exists(false) => leaves.next().is_none(),
                    _ => leaves.any(|leaf| test.holds(leaf)),
                }
            }),
        })
    }
}

fn parse_all<T>(list: &[Value], parse: fn(&Value) -> Result<T, String>) -> Result<Vec<T>, String> {
    list.iter().map(parse).collect()
}

/// The elements of an array, or else the value itself.
fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn only_member(object: &Map<String, Value>) -> Option<(&str, &Value)> {
    object.iter().next().filter(|_| object.len() == 1).map(|(name, value)| (name.as_str(), value))
}

impl Test {
    fn of(value: &Value) -> Result<Test, String> {
        let test = match value {
            Value::Object(object) => {
                only_member(object).and_then(|(name, it)| Test::operator(name, it))
            }
            Value::Array(_) => None,
            literal => Some(Test::Equals(literal.clone())),
        };
        test.ok_or_else(|| {
            format!("{value} is not a literal or a valid prefix, suffix, equals-ignore-case, anything-but, numeric or exists")
        })
    }

    fn operator(name: &str, operand: &Value) -> Option<Test> {
        Some(match (name, operand) {
            ("prefix", Value::String(text)) => Test::Prefix(text.clone()),
            ("suffix", Value::String(text)) => Test::Suffix(text.clone()),
            ("prefix" | "suffix", Value::Object(inner)) => {
                let (_, text) =
                    only_member(inner).filter(|(name, _)| *name == "equals-ignore-case")?;
                Test::IgnoringCase(Box::new(Test::operator(
                    name,
                    &text.as_str()?.to_lowercase().into(),
                )?))
            }
            ("equals-ignore-case", Value::String(text)) => {
                Test::IgnoringCase(Box::new(Test::Equals(text.to_lowercase().into())))
            }
            ("exists", Value::Bool(exists)) => Test::Exists(*exists),
            ("anything-but", Value::Object(inner)) => {
                let (name, operands) = only_member(inner).filter(|(name, _)| *name != "exists")?;
                Test::AnythingBut(
                    elements(operands)
                        .iter()
                        .map(|it| Test::operator(name, it))
                        .collect::<Option<_>>()?,
                )
            }
            ("anything-but", _) => Test::AnythingBut(parse_all(elements(operand), Test::of).ok()?),
            ("numeric", Value::Array(list)) if matches!(list.len(), 2 | 4) => {
                Test::Numeric(list.chunks(2).map(bound).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }

    fn holds(&self, leaf: &Value) -> bool {
        match self {
            Test::Equals(value) => {
                value == leaf || value.is_number() && value.as_f64() == leaf.as_f64()
            }
            Test::Prefix(start) => leaf.as_str().is_some_and(|it| it.starts_with(start)),
            Test::Suffix(end) => leaf.as_str().is_some_and(|it| it.ends_with(end)),
            Test::IgnoringCase(test) => {
                leaf.as_str().is_some_and(|it| test.holds(&it.to_lowercase().into()))
            }
            Test::AnythingBut(tests) => !tests.iter().any(|test| test.holds(leaf)),
            Test::Numeric(bounds) => leaf
                .as_f64()
                .is_some_and(|it| bounds.iter().all(|(holds, bound)| holds(it.total_cmp(bound)))),
            Test::Exists(exists) => *exists,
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_operator_accepts_and_rejects() {
        let event = json!({"s": "Paid", "n": "7", "size": 69, "set": ["a", "b"], "m": {"l": [{"S": "x"}, {"S": "y"}]}});
        for (matching, other) in [
            (r#"{"s":["new","Paid"]}"#, r#"{"s":["paid"]}"#),
            (r#"{"s":["Paid"],"size":[69.0]}"#, r#"{"s":["Paid"],"n":[7]}"#),
            (r#"{"s":[{"prefix":"Pa"}]}"#, r#"{"s":[{"prefix":"id"}]}"#),
            (r#"{"s":[{"suffix":{"equals-ignore-case":"ID"}}]}"#, r#"{"s":[{"suffix":"ID"}]}"#),
            (r#"{"s":[{"equals-ignore-case":"PAID"}]}"#, r#"{"s":[{"equals-ignore-case":"PAI"}]}"#),
            (r#"{"s":[{"anything-but":"new"}]}"#, r#"{"s":[{"anything-but":["new","Paid"]}]}"#),
            (
                r#"{"s":[{"anything-but":{"prefix":["x"]}}]}"#,
                r#"{"absent":[{"anything-but":"x"}]}"#,
            ),
            (
                r#"{"size":[{"numeric":[">",0,"<=",69]}]}"#,
                r#"{"size":[{"numeric":[">",0,"<",69]}]}"#,
            ),
            (r#"{"size":[{"numeric":["=",69]}]}"#, r#"{"n":[{"numeric":["=",7]}]}"#),
            (r#"{"s":[{"exists":true}]}"#, r#"{"m":[{"exists":true}]}"#),
            (r#"{"absent":{"S":[{"exists":false}]}}"#, r#"{"s":[{"exists":false}]}"#),
            (r#"{"set":["b"],"m":{"l":{"S":["y"]}}}"#, r#"{"m":{"l":{"S":["z"]}}}"#),
            (r#"{"$or":[{"s":["x"]},{"n":["7"]}]}"#, r#"{"$or":[{"s":["x"]},{"absent":[null]}]}"#),
        ] {
            assert!(Pattern::parse(matching).unwrap().matches(&event), "{matching}");
            assert!(!Pattern::parse(other).unwrap().matches(&event), "{other}");
        }
    }

    #[test]
    fn mistakes_are_refused() {
        let members = [
            "1",
            "[]",
            "{}",
            "[[1]]",
            r#"[{"wildcard":"*"}]"#,
            r#"[{"prefix":1}]"#,
            r#"[{"numeric":["!",1]}]"#,
        ];
        for text in members
            .map(|it| format!(r#"{{"a":{it}}}"#))
            .iter()
            .map(String::as_str)
            .chain(["", "[]", "{}"])
        {
            assert!(Pattern::parse(text).is_err(), "{text}");
        }
    }
}
