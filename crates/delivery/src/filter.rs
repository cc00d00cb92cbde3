//! Event patterns, which select the records that a trigger receives.
//!
//! # Invariants
//!
//! - As in EventBridge, `{"a.b": …}` is the same as `{"a": {"b": …}}`, in a pattern and in an event.
//! - Every pattern that was ever stored can be parsed. [`feasibility`] decides whether it can match.
//!
//! Tested below.

pub(super) mod feasibility;
mod operators;

use operators::{Matcher, elements};
use serde_json::Value;
use std::collections::BTreeMap;

/// The depth beyond which dots in a name no longer add nesting levels, which bounds recursion. No record is nested as
/// deeply.
const DEPTH_MAX: usize = 128;
const OR: &str = "$or";

/// An event pattern. It matches an event if all of its parts do.
#[derive(Default)]
pub(super) struct Pattern {
    /// Each field must pass one of its tests.
    leaves: BTreeMap<String, Vec<Matcher>>,
    nested: BTreeMap<String, Pattern>,
    /// One pattern of each list must match.
    alternatives: Vec<Vec<Pattern>>,
}

/// A member of an event, with the part of its name that the pattern has not consumed yet.
type Field<'a> = (&'a str, &'a Value);

impl Pattern {
    pub fn parse(text: &str) -> Result<Pattern, String> {
        let value = serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"));
        Pattern::of(&value?, 0)
    }

    fn of(value: &Value, depth: usize) -> Result<Pattern, String> {
        let mut pattern = Pattern::default();
        pattern.add(value, depth).map(|()| pattern)
    }

    fn add(&mut self, value: &Value, depth: usize) -> Result<(), String> {
        let members = value.as_object().filter(|it| !it.is_empty());
        let members =
            members.ok_or_else(|| format!("{value} must be an object with at least one member"))?;
        for (name, value) in members {
            let mut path = Vec::from_iter(name.splitn(DEPTH_MAX.saturating_sub(depth).max(1), '.'));
            match value {
                Value::Array(list) if list.is_empty() => {
                    return Err(format!("the list of `{name}` is empty"));
                }
                Value::Array(list) if name == OR => {
                    let patterns = list.iter().map(|it| Pattern::of(it, depth));
                    self.alternatives.push(patterns.collect::<Result<_, _>>()?);
                }
                Value::Array(list) => {
                    let last = path.pop().unwrap_or_default();
                    self.nested_at(&path).leaves.insert(last.to_owned(), Matcher::all_of(list)?);
                }
                Value::Object(_) if name != OR => {
                    self.nested_at(&path).add(value, depth + path.len())?
                }
                _ => return Err(format!("`{name}` must have a list, such as [{value}]")),
            }
        }
        Ok(())
    }

    fn nested_at(&mut self, path: &[&str]) -> &mut Pattern {
        path.iter().fold(self, |outer, name| outer.nested.entry((*name).to_owned()).or_default())
    }

    pub fn matches(&self, event: &Value) -> bool {
        self.matches_fields(&Vec::from_iter(fields_of(event)))
    }

    fn matches_fields(&self, fields: &[Field<'_>]) -> bool {
        let passes = |name: &str, test: &Matcher| {
            let values = fields.iter().filter(|it| it.0 == name).flat_map(|it| elements(it.1));
            let mut leaves = values.filter(|it| !it.is_object());
            match test {
                Matcher::Exists(false) => leaves.next().is_none(),
                _ => leaves.any(|leaf| test.matches_value(leaf)),
            }
        };
        self.leaves.iter().all(|(name, tests)| tests.iter().any(|test| passes(name, test)))
            && self.nested.iter().all(|(name, pattern)| pattern.matches_below(name, fields))
            && self.alternatives.iter().all(|list| list.iter().any(|it| it.matches_fields(fields)))
    }

    /// Matches the pattern against the member `name`. If that is an array, one element must match the whole pattern.
    fn matches_below(&self, name: &str, fields: &[Field<'_>]) -> bool {
        let mut inner = Vec::new();
        let mut list = Vec::new();
        for &(key, value) in fields {
            match (key.strip_prefix(name), value) {
                (Some(""), Value::Array(values)) => list.extend(values),
                (Some(""), _) => inner.extend(fields_of(value)),
                (Some(rest), _) => inner.extend(rest.strip_prefix('.').map(|rest| (rest, value))),
                (None, _) => {}
            }
        }
        if list.is_empty() {
            return self.matches_fields(&inner);
        }
        list.into_iter().any(|element| {
            self.matches_fields(&Vec::from_iter(inner.iter().copied().chain(fields_of(element))))
        })
    }
}

fn fields_of(value: &Value) -> impl Iterator<Item = Field<'_>> {
    value.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value))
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
    fn a_dot_joins_names_in_patterns_and_in_events() {
        let list = json!([{"x": "1", "y": "2"}, {"x": "3", "y": "4"}]);
        let event = json!({"m": {"a": {"S": "x"}, "a.b": {"S": "y"}, "ab": {"S": "z"}, "l": list}});
        for (matching, other) in [
            (r#"{"m.a.S":["x"]}"#, r#"{"m.a.S":["y"]}"#),
            (r#"{"m":{"a.S":["x"]},"m.ab":{"S":["z"]}}"#, r#"{"m.a":{"S":["z"]}}"#),
            (r#"{"m":{"a.b":{"S":["y"]}}}"#, r#"{"m":{"a.b":{"S":["z"]}}}"#),
            (r#"{"m":{"a":{"b.S":["y"]}}}"#, r#"{"m.a.b":[{"exists":true}]}"#),
            (r#"{"m.c.S":[{"exists":false}]}"#, r#"{"m.a.b.S":[{"exists":false}]}"#),
            (r#"{"m":{"$or":[{"a.S":["no"]},{"a.b.S":["y"]}]}}"#, r#"{"$or":[{"m.a.S":["no"]}]}"#),
            // Both conditions apply to one element.
            (r#"{"m.l.x":["3"],"m.l.y":["4"]}"#, r#"{"m.l.x":["3"],"m.l.y":["2"]}"#),
            // The last condition on a path replaces the others.
            (r#"{"m.a.S":["no"],"m":{"a.S":["x"]}}"#, r#"{"m.a.S":["x"],"m":{"a.S":["no"]}}"#),
        ] {
            assert!(Pattern::parse(matching).unwrap().matches(&event), "{matching}");
            assert!(!Pattern::parse(other).unwrap().matches(&event), "{other}");
        }
        let name = ".".repeat(4000);
        let pattern = Pattern::parse(&json!({&name: [1]}).to_string()).unwrap();
        assert!(pattern.matches(&json!({&name: 1})));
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
