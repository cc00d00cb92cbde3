//! Validates a request against the constraints of its shape, with DynamoDB's messages.
//!
//! The older wording is `Value 'v' index 'path' failed to satisfy constraint: ...`, with the names in the path starting in
//! lower case. The newer wording, for the members that the data file marks, omits the value and leaves the names
//! unchanged. One message lists all failures.
//!
//! # Invariants
//!
//! - Failures come in the order of the data file; at most `FAILURES_MAX` are reported.
//!
//! Tested by `shape/tests.rs`.

use super::model::{Bounds, Model, Shape, ShapeId};
use super::node::{Fields, Node, lower_first};
use super::pattern::Class;
use crate::error::ApiError;

/// The maximum number of failures in one message, as in DynamoDB.
const FAILURES_MAX: usize = 10;
const NAME_PATTERN: &str = "[a-zA-Z0-9_.-]+";
const NAME_CHARACTERS_MIN: usize = 3;
const NAME_CHARACTERS_MAX: usize = 255;
/// Longest name of an attribute, characters.
pub const ATTRIBUTE_CHARACTERS_MAX: usize = 65_535;

/// Checks a request against its constraints. The error lists the violations.
pub fn check(fields: &Fields) -> Result<(), ApiError> {
    let absent =
        fields.pairs().find(|(member, value)| member.has_own_absence_message && value.is_none());
    if let Some((member, _)) = absent {
        return Err(ApiError::Validation(format!(
            "The parameter '{}' is required but was not present in the request",
            member.name
        )));
    }
    let mut failures = Failures { texts: Vec::new() };
    if let Some(name) = empty_member_reported_first(fields) {
        failures.add_too_short(1, "", &Path::ROOT.field(name).with_newer_wording());
    } else {
        failures.fields(fields, &Path::ROOT);
    }
    failures.finish()
}

/// Returns an empty member that DynamoDB reports by itself, unless a required member is absent.
fn empty_member_reported_first(fields: &Fields) -> Option<&'static str> {
    let is_empty = |node: &Node| matches!(node, Node::Text(text) if text.is_empty());
    let empty =
        fields.pairs().find(|(m, value)| m.reports_empty_first && value.is_some_and(is_empty));
    let (member, _) = empty?;
    let absent = fields.pairs().any(|(member, value)| member.required && value.is_none());
    (!absent).then_some(member.name.as_str())
}

/// Checks a table name or ARN to which the model's constraints were not applied.
pub fn check_table_name(name: &str) -> Result<(), ApiError> {
    let mut failures = Failures { texts: Vec::new() };
    failures.table(name, &Path::ROOT.field("TableName"));
    failures.finish()
}

/// The location of a value in the request. It is formatted only when a constraint fails.
#[derive(Clone, Copy)]
struct Path<'a> {
    parent: Option<&'a Path<'a>>,
    segment: Segment<'a>,
    has_newer_wording: bool,
}

#[derive(Clone, Copy)]
enum Segment<'a> {
    Root,
    /// A member of a structure.
    Field(&'a str),
    /// A value of a map.
    Entry(&'a str),
    /// An element of a list, from 0.
    Element(usize),
}

impl Path<'_> {
    const ROOT: Path<'static> =
        Path { parent: None, segment: Segment::Root, has_newer_wording: false };

    fn field<'a>(&'a self, name: &'a str) -> Path<'a> {
        self.within(Segment::Field(name))
    }

    fn with_newer_wording(&self) -> Self {
        Path { has_newer_wording: true, ..*self }
    }

    fn within<'a>(&'a self, segment: Segment<'a>) -> Path<'a> {
        Path { parent: Some(self), segment, has_newer_wording: self.has_newer_wording }
    }

    fn with_older_wording(&self) -> Self {
        Path { has_newer_wording: false, ..*self }
    }

    /// Prints the path; the older wording begins names in lower case.
    fn print(&self) -> String {
        let mut out = self.parent.map_or_else(String::new, Path::print_as(self.has_newer_wording));
        if !out.is_empty() {
            out.push('.');
        }
        match self.segment {
            Segment::Root => {}
            Segment::Field(name) if self.has_newer_wording => out.push_str(name),
            Segment::Field(name) => out.push_str(&lower_first(name)),
            Segment::Entry(key) => out.push_str(&format!("{key}.member")),
            Segment::Element(index) => out.push_str(&format!("{}.member", index + 1)),
        }
        out
    }

    /// Returns a formatter for an ancestor, because the wording of the last segment applies to the whole path.
    fn print_as(has_newer_wording: bool) -> impl Fn(&Path<'_>) -> String {
        move |path| Path { has_newer_wording, ..*path }.print()
    }
}

struct Failures {
    texts: Vec<String>,
}

impl Failures {
    fn finish(self) -> Result<(), ApiError> {
        let count = self.texts.len();
        if count == 0 {
            return Ok(());
        }
        let s = if count == 1 { "" } else { "s" };
        let texts = self.texts.join("; ");
        Err(ApiError::Validation(format!("{count} validation error{s} detected: {texts}")))
    }

    fn add(&mut self, value: Option<&str>, path: &Path<'_>, constraint: &str) {
        if self.texts.len() >= FAILURES_MAX {
            return;
        }
        let head = match (path.has_newer_wording, value) {
            (true, _) => format!("Value at '{}'", path.print()),
            (false, Some(value)) => format!("Value '{value}' at '{}'", path.print()),
            (false, None) => format!("Value null at '{}'", path.print()),
        };
        self.texts.push(format!("{head} failed to satisfy constraint: {constraint}"));
    }

    fn fields(&mut self, fields: &Fields, path: &Path<'_>) {
        for (member, value) in fields.pairs() {
            match value {
                None if member.required => {
                    let path = path.field(&member.name);
                    self.add(None, &path.with_older_wording(), "Member must not be null");
                }
                None => {}
                Some(node) => {
                    let mut path = path.field(&member.name);
                    path.has_newer_wording |= member.has_newer_wording;
                    self.node(node, member.shape, &path);
                }
            }
        }
    }

    fn node(&mut self, node: &Node, shape: ShapeId, path: &Path<'_>) {
        match (Model::get().shape(shape), node) {
            (Shape::String { bounds, pattern }, Node::Text(text)) => {
                if pattern.as_deref().is_some_and(|p| !matches(p, text)) {
                    self.pattern(text, path, pattern.as_deref().unwrap_or_default());
                }
                self.length(text.chars().count(), *bounds, || text.clone(), path);
            }
            (Shape::Table, Node::Text(text)) => self.table(text, path),
            (Shape::Enum(values), Node::Text(text)) => self.check_enum(text, values, path),
            (Shape::Integer(bounds) | Shape::Long(bounds), Node::Number(number)) => {
                self.range(*number, *bounds, path);
            }
            (Shape::List { element, bounds }, Node::List(nodes)) => {
                self.length(nodes.len(), *bounds, || node.echo(), path);
                for (index, node) in nodes.iter().enumerate() {
                    self.node(node, *element, &path.within(Segment::Element(index)));
                }
            }
            (Shape::Map { key, value, bounds }, Node::Map(entries)) => {
                self.length(entries.len(), *bounds, || node.echo(), path);
                self.map(node, entries, *key, *value, path);
            }
            (Shape::Structure(_), Node::Fields(fields)) => self.fields(fields, path),
            (Shape::Item, Node::Item(item)) => {
                let is_long = |name: &String| name.chars().count() > ATTRIBUTE_CHARACTERS_MAX;
                if item.value.keys().any(is_long) {
                    let text = format!(
                        "Map keys must satisfy constraint: [Member must have length less than or \
                         equal to {ATTRIBUTE_CHARACTERS_MAX}]"
                    );
                    self.add(Some(&node.echo()), path, &text);
                }
            }
            _ => {}
        }
    }

    fn map(
        &mut self,
        whole: &Node,
        entries: &[(String, Node)],
        key: ShapeId,
        value: ShapeId,
        path: &Path<'_>,
    ) {
        if matches!(Model::get().shape(key), Shape::Table)
            && entries.iter().any(|(name, _)| table_faults(name).next().is_some())
        {
            let text = format!(
                "Map keys must satisfy constraint: [Member must have length less than or equal to \
                 {NAME_CHARACTERS_MAX}, Member must have length greater than or equal to \
                 {NAME_CHARACTERS_MIN}, Member must satisfy regular expression pattern: \
                 {NAME_PATTERN}]"
            );
            self.add(Some(&json_echo(whole)), &path.with_older_wording(), &text);
        }
        if let Shape::String { bounds, .. } = Model::get().shape(key)
            && entries.iter().any(|(name, _)| is_out_of_bounds(name.chars().count(), *bounds))
        {
            let text =
                format!("Map keys must satisfy constraint: [{}]", length_constraints(*bounds));
            self.add(Some(&whole.echo()), path, &text);
        }
        let list_bounds = match Model::get().shape(value) {
            Shape::List { bounds, .. } if !path.has_newer_wording => *bounds,
            _ => Bounds::default(),
        };
        for (name, node) in entries {
            if let Node::List(list) = node
                && is_out_of_bounds(list.len(), list_bounds)
            {
                let min = list_bounds.min.unwrap_or(0);
                let max = list_bounds.max.unwrap_or(0);
                let text = format!(
                    "Map value must satisfy constraint: [Member must have length less than or \
                     equal to {max}, Member must have length greater than or equal to {min}]"
                );
                self.add(Some(&whole.echo()), path, &text);
                continue;
            }
            self.node(node, value, &path.within(Segment::Entry(name)));
        }
    }

    fn table(&mut self, text: &str, path: &Path<'_>) {
        if let Some(fault) = crate::arn::table_arn_error(text) {
            if self.texts.len() < FAILURES_MAX {
                self.texts.push(fault);
            }
            return;
        }
        let name = crate::table_name(text);
        for fault in table_faults(name) {
            match fault {
                TableFault::Pattern => self.pattern(name, path, NAME_PATTERN),
                TableFault::Empty => self.add_too_short(1, name, path),
                TableFault::Short => self.add_too_short(NAME_CHARACTERS_MIN, name, path),
                TableFault::Long => {
                    let text = format!(
                        "Member must have length less than or equal to {NAME_CHARACTERS_MAX}"
                    );
                    self.add(Some(name), path, &text);
                }
            }
        }
    }

    fn add_too_short(&mut self, min: usize, text: &str, path: &Path<'_>) {
        let constraint = format!("Member must have length greater than or equal to {min}");
        self.add(Some(text), path, &constraint);
    }

    fn pattern(&mut self, text: &str, path: &Path<'_>, pattern: &str) {
        let constraint = format!("Member must satisfy regular expression pattern: {pattern}");
        self.add(Some(text), path, &constraint);
    }

    fn check_enum(&mut self, text: &str, values: &[String], path: &Path<'_>) {
        if !values.iter().any(|value| value == text) {
            let values = values.join(", ");
            let constraint = format!("Member must satisfy enum value set: [{values}]");
            self.add(Some(text), path, &constraint);
        }
    }

    fn range(&mut self, number: i64, bounds: Bounds, path: &Path<'_>) {
        let text = number.to_string();
        if let Some(min) = bounds.min.filter(|min| number < *min) {
            let constraint = format!("Member must have value greater than or equal to {min}");
            self.add(Some(&text), path, &constraint);
        }
        if let Some(max) = bounds.max.filter(|max| number > *max) {
            let constraint = format!("Member must have value less than or equal to {max}");
            self.add(Some(&text), path, &constraint);
        }
    }

    fn length(
        &mut self,
        length: usize,
        bounds: Bounds,
        echo: impl Fn() -> String,
        path: &Path<'_>,
    ) {
        let length = i64::try_from(length).unwrap_or(i64::MAX);
        if let Some(min) = bounds.min.filter(|min| length < *min) {
            let constraint = format!("Member must have length greater than or equal to {min}");
            self.add(Some(&echo()), path, &constraint);
        }
        if let Some(max) = bounds.max.filter(|max| length > *max) {
            let constraint = format!("Member must have length less than or equal to {max}");
            self.add(Some(&echo()), path, &constraint);
        }
    }
}

enum TableFault {
    Pattern,
    Empty,
    Short,
    Long,
}

fn table_faults(text: &str) -> impl Iterator<Item = TableFault> {
    let name = crate::table_name(text);
    let count = name.chars().count();
    // This implements `NAME_PATTERN` directly, because it is checked for every request.
    let in_class = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
    let pattern = (!name.bytes().all(in_class)).then_some(TableFault::Pattern);
    let length = match count {
        0 => Some(TableFault::Empty),
        1..NAME_CHARACTERS_MIN => Some(TableFault::Short),
        NAME_CHARACTERS_MIN..=NAME_CHARACTERS_MAX => None,
        _ => Some(TableFault::Long),
    };
    pattern.into_iter().chain(length)
}

fn matches(pattern: &str, text: &str) -> bool {
    Class::parse(pattern).is_none_or(|class| class.matches(text))
}

/// Formats the constraints on a length, the maximum first.
fn length_constraints(bounds: Bounds) -> String {
    let max = bounds.max.map(|max| format!("Member must have length less than or equal to {max}"));
    let min =
        bounds.min.map(|min| format!("Member must have length greater than or equal to {min}"));
    max.into_iter().chain(min).collect::<Vec<_>>().join(", ")
}

fn is_out_of_bounds(length: usize, bounds: Bounds) -> bool {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    bounds.min.is_some_and(|min| length < min) || bounds.max.is_some_and(|max| length > max)
}

/// Prints a map whose values are structures as JSON, as BatchGetItem's message does.
fn json_echo(node: &Node) -> String {
    match node {
        Node::Map(entries) if entries.iter().all(|(_, v)| matches!(v, Node::Fields(_))) => {
            let entries: Vec<String> = entries
                .iter()
                .map(|(key, value)| format!("\"{key}\":{}", json_fields(value)))
                .collect();
            format!("{{{}}}", entries.join(","))
        }
        other => other.echo(),
    }
}

fn json_fields(node: &Node) -> String {
    match node {
        Node::Fields(fields) => {
            let members: Vec<String> = fields
                .pairs()
                .filter_map(|(member, value)| {
                    Some(format!("\"{}\":{}", member.name, json_fields(value?)))
                })
                .collect();
            format!("{{{}}}", members.join(","))
        }
        Node::List(list) => {
            format!("[{}]", list.iter().map(json_fields).collect::<Vec<_>>().join(","))
        }
        Node::Text(text) => format!("\"{text}\""),
        other => other.echo(),
    }
}
