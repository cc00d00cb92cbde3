//! Converts items between DynamoDB JSON and the plain JSON that people read and type.
//!
//! Plain JSON has no binary values and no sets, so an object with a single marker, such as `{"$binary": "AA=="}`,
//! stands for each of them. A map that looks like such an object is wrapped in `{"$map": …}`.
//!
//! # Invariants
//!
//! - Parsing the plain text of an item returns that item.
//! - A number is copied as text, and is never converted to floating point.
//!
//! Tested below, and by `tests/console/test_console_items.py`.

use serde_json::{Map, Value, json};

const MAP_MARKER: &str = "$map";

/// An attribute type that plain JSON lacks.
struct MarkedType {
    marker: &'static str,
    /// Its name in DynamoDB JSON.
    kind: &'static str,
    is_set: bool,
    /// The tag of the value, or of each member of the set.
    tag: char,
    example: &'static str,
}

/// [`tag_scalars`] prefixes every string and number with one of these.
const STRING_TAG: char = 's';
const NUMBER_TAG: char = 'n';

const MARKED_TYPES: [MarkedType; 4] = [
    MarkedType {
        marker: "$binary",
        kind: "B",
        is_set: false,
        tag: STRING_TAG,
        example: r#""AQI=""#,
    },
    MarkedType {
        marker: "$stringSet",
        kind: "SS",
        is_set: true,
        tag: STRING_TAG,
        example: r#"["a", "b"]"#,
    },
    MarkedType {
        marker: "$numberSet",
        kind: "NS",
        is_set: true,
        tag: NUMBER_TAG,
        example: "[1, 2]",
    },
    MarkedType {
        marker: "$binarySet",
        kind: "BS",
        is_set: true,
        tag: STRING_TAG,
        example: r#"["AQI="]"#,
    },
];

/// The names of the types in DynamoDB JSON.
const KINDS: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Plain,
    DynamoDb,
}

impl Syntax {
    /// The syntax that the parameter `format` selects.
    pub fn named(name: &str) -> Syntax {
        if name == "dynamodb" { Syntax::DynamoDb } else { Syntax::Plain }
    }

    /// An item with one attribute per line.
    pub fn write(self, item: &Value) -> String {
        let line = |(name, value): (&String, &Value)| {
            let text = if self == Syntax::Plain { plain_value(value) } else { value.to_string() };
            format!("  {}: {text}", Value::from(name.as_str()))
        };
        let lines = Vec::from_iter(item.as_object().into_iter().flatten().map(line));
        format!("{{\n{}\n}}", lines.join(",\n"))
    }
}

/// An attribute value in plain JSON, on one line.
pub fn plain_value(value: &Value) -> String {
    let Some((kind, content)) = value.as_object().and_then(only_member) else {
        return value.to_string();
    };
    let marked = MARKED_TYPES.iter().find(|marked| marked.kind == kind);
    let number = |number: &Value| number.as_str().unwrap_or_default().to_owned();
    let text = match (kind, content) {
        ("N", _) => number(content),
        ("NULL", _) => "null".to_owned(),
        ("L", Value::Array(elements)) => plain_array(elements.iter().map(plain_value)),
        ("NS", Value::Array(members)) => plain_array(members.iter().map(number)),
        (_, Value::Array(members)) => plain_array(members.iter().map(Value::to_string)),
        (_, Value::Object(members))
            if only_member(members).is_some_and(|only| is_marker(only.0)) =>
        {
            format!("{{\"{MAP_MARKER}\": {}}}", plain_item(content))
        }
        (_, Value::Object(_)) => plain_item(content),
        _ => content.to_string(),
    };
    match marked {
        Some(marked) => format!("{{\"{}\": {text}}}", marked.marker),
        None => text,
    }
}

/// An item, a key or the members of a map in plain JSON, on one line.
pub fn plain_item(item: &Value) -> String {
    let attributes = item.as_object().into_iter().flatten();
    let members = attributes
        .map(|(name, value)| format!("{}: {}", Value::from(name.as_str()), plain_value(value)));
    format!("{{{}}}", Vec::from_iter(members).join(", "))
}

fn plain_array(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(elements).join(", "))
}

fn only_member(object: &Map<String, Value>) -> Option<(&str, &Value)> {
    let (name, value) = object.iter().next()?;
    if object.len() == 1 { Some((name.as_str(), value)) } else { None }
}

fn is_marker(name: &str) -> bool {
    name == MAP_MARKER || MARKED_TYPES.iter().any(|marked| marked.marker == name)
}

/// Parses an item, and returns it in DynamoDB JSON.
///
/// The plain syntax is the default, so it also accepts DynamoDB JSON, which it recognizes by the type around the
/// partition key. That is unambiguous, because a key is never a map.
pub fn parse(text: &str, syntax: Syntax, partition_key: &str) -> Result<Value, String> {
    let invalid = |error: serde_json::Error| format!("The item is not valid JSON: {error}.");
    let parsed: Value = serde_json::from_str(text).map_err(invalid)?;
    let is_typed = |value: &Value| {
        value.as_object().and_then(only_member).is_some_and(|only| KINDS.contains(&only.0))
    };
    if syntax == Syntax::Plain && !parsed.get(partition_key).is_some_and(is_typed) {
        return match serde_json::from_str(&tag_scalars(text)).map_err(invalid)? {
            Value::Object(attributes) => typed_members(&attributes),
            _ => {
                Err(r#"The item must be a JSON object, such as {"id": "a", "total": 5}."#
                    .to_owned())
            }
        };
    }
    let is_complete = |value: &Value| is_typed(value) && !has_json_number(value);
    let attributes = parsed
        .as_object()
        .ok_or(r#"The item must be a JSON object, such as {"id": {"S": "a"}}."#)?;
    if let Some((name, _)) = attributes.iter().find(|attribute| !is_complete(attribute.1)) {
        return Err(format!(
            "The item is read as DynamoDB JSON, but the attribute {name} is not in that format. Write every value with \
             its type and every number in quotes, as in {{\"N\": \"5\"}}, or write the whole item without types on the \
             tab Plain JSON."
        ));
    }
    Ok(parsed)
}

/// DynamoDB JSON has no such number, and the parser may have rounded it.
fn has_json_number(value: &Value) -> bool {
    match value {
        Value::Number(_) => true,
        Value::Array(elements) => elements.iter().any(has_json_number),
        Value::Object(members) => members.values().any(has_json_number),
        _ => false,
    }
}

/// Turns each number of valid JSON into a string, so that the parser keeps its digits. Every string, including the
/// names of members, then begins with a tag that says which of the two it was.
fn tag_scalars(json: &str) -> String {
    let mut tagged = String::with_capacity(json.len());
    let mut characters = json.chars().peekable();
    while let Some(first) = characters.next() {
        match first {
            '"' => {
                tagged.extend(['"', STRING_TAG]);
                while let Some(character) = characters.next() {
                    tagged.push(character);
                    match character {
                        '\\' => tagged.extend(characters.next()),
                        '"' => break,
                        _ => {}
                    }
                }
            }
            '-' | '0'..='9' => {
                tagged.extend(['"', NUMBER_TAG, first]);
                while let Some(next) =
                    characters.next_if(|it| it.is_ascii_digit() || "+-.eE".contains(*it))
                {
                    tagged.push(next);
                }
                tagged.push('"');
            }
            _ => tagged.push(first),
        }
    }
    tagged
}

fn untagged(text: &str) -> &str {
    text.get(1..).unwrap_or_default()
}

fn typed_members(tagged: &Map<String, Value>) -> Result<Value, String> {
    let mut members = Map::new();
    for (name, value) in tagged {
        members.insert(untagged(name).to_owned(), typed_value(value)?);
    }
    Ok(Value::Object(members))
}

fn typed_value(tagged: &Value) -> Result<Value, String> {
    Ok(match tagged {
        Value::Bool(flag) => json!({"BOOL": flag}),
        Value::String(text) if text.starts_with(NUMBER_TAG) => json!({"N": untagged(text)}),
        Value::String(text) => json!({"S": untagged(text)}),
        Value::Array(elements) => {
            let elements: Result<Vec<Value>, String> = elements.iter().map(typed_value).collect();
            json!({"L": elements?})
        }
        Value::Object(members) => match only_member(members) {
            Some((name, content)) if is_marker(untagged(name)) => {
                marked_value(untagged(name), content)?
            }
            _ => json!({"M": typed_members(members)?}),
        },
        // Tagging has left no number.
        Value::Null | Value::Number(_) => json!({"NULL": true}),
    })
}

fn marked_value(marker: &str, tagged: &Value) -> Result<Value, String> {
    let invalid = |example: &str| {
        format!("The value of {marker} is not valid. Write it as in {{\"{marker}\": {example}}}.")
    };
    let Some(marked) = MARKED_TYPES.iter().find(|marked| marked.marker == marker) else {
        let members = tagged.as_object().ok_or_else(|| invalid(r#"{"$binary": "text"}"#))?;
        return Ok(json!({"M": typed_members(members)?}));
    };
    let scalar = |value: &Value| Some(Value::from(value.as_str()?.strip_prefix(marked.tag)?));
    let content: Option<Value> = if marked.is_set {
        tagged.as_array().and_then(|members| members.iter().map(scalar).collect())
    } else {
        scalar(tagged)
    };
    let content = content.ok_or_else(|| invalid(marked.example))?;
    Ok(Value::from_iter([(marked.kind, content)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGITS: &str = "-1234567890123456789012345678901234567.8";

    #[test]
    fn both_syntaxes_keep_every_type_and_digit() {
        let item = json!({
            "id": {"B": "AA=="},
            "": {"S": "n1 \\\" 2 \u{0} 😀 \\"},
            "$binary": {"S": "5"},
            "numbers": {"L": [{"N": DIGITS}, {"N": "1E+125"}, {"N": "0.10"}, {"N": "-0"}]},
            "scalars": {"L": [{"NULL": true}, {"BOOL": true}, {"BOOL": false}, {"L": []}, {"M": {}}]},
            "sets": {"M": {"a": {"SS": ["1"]}, "b": {"NS": [DIGITS, "1"]}, "c": {"BS": ["AQI="]}}},
            "like a set": {"M": {"$stringSet": {"L": [{"S": "a"}]}}},
            "like an escape": {"M": {"$map": {"M": {"$binary": {"B": "AA=="}}}}},
            "like a number": {"M": {"N": {"S": "5"}}},
        });
        for syntax in [Syntax::Plain, Syntax::DynamoDb] {
            assert_eq!(parse(&syntax.write(&item), syntax, "id").unwrap(), item, "{syntax:?}");
        }
    }

    #[test]
    fn plain_json_has_no_type_names() {
        let text = r#"{"id": "x", "total": 5, "lines": [{"tags": {"$stringSet": ["a"]}}]}"#;
        let lines = json!({"L": [{"M": {"tags": {"SS": ["a"]}}}]});
        let item = json!({"id": {"S": "x"}, "total": {"N": "5"}, "lines": lines});
        assert_eq!(parse(text, Syntax::Plain, "id").unwrap(), item);
        assert_eq!(plain_item(&item), text);
    }

    #[test]
    fn dynamodb_json_is_never_read_as_plain_json() {
        for (text, expected) in [
            (r#"{"id": "x", "n": {"N": "5"}}"#, "the attribute id is not"),
            ("[1]", "must be a JSON object"),
        ] {
            let error = parse(text, Syntax::DynamoDb, "id").unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_form_without_a_format_accepts_dynamodb_json() {
        let item = json!({"id": {"S": "x"}, "n": {"N": "5"}});
        assert_eq!(parse(&item.to_string(), Syntax::named(""), "id").unwrap(), item);
    }

    #[test]
    fn a_mistake_is_explained() {
        for (text, expected) in [
            (r#"{"id": "x",}"#, "line 1 column 12"),
            ("[1]", "must be a JSON object"),
            (r#"{"id": {"S": "x"}, "total": 5}"#, "the attribute total is not"),
            (r#"{"id": {"S": "x"}, "total": {"N": 5}}"#, "the attribute total is not"),
            (r#"{"id": "x", "a": {"$numberSet": ["1"]}}"#, r#"{"$numberSet": [1, 2]}"#),
            (r#"{"id": "x", "a": {"$binary": 1}}"#, "The value of $binary"),
            (r#"{"id": "x", "a": {"$map": []}}"#, "The value of $map"),
        ] {
            let error = parse(text, Syntax::Plain, "id").unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
