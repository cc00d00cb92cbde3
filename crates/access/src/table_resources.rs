//! How the policy of a table or stream refers to that table: which statements can never match, and how the resources
//! follow the table to another name or region.
//!
//! # Invariants
//!
//! - Only a resource that matched the source table is changed. Principals, actions and conditions never are: no
//!   condition key has the ARN of the requested resource as its value.
//! - A part of an ARN that contains a variable is never replaced, because that would drop a restriction.
//! - A mapped policy can be parsed. One that cannot would be ignored, including its denies.
//!
//! Tested by `tests/table_resources.rs`.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::{Map, Value};

use crate::context::Key;
use crate::document::PolicyError;
use crate::pattern::{Pattern, Style};
use crate::policy::Policy;
use crate::principal::Principals;

/// The indexes of the region and the account among the colon-separated parts of an ARN.
const ARN_REGION: usize = 3;
const ARN_ACCOUNT: usize = 4;
/// What precedes the name in the ARN of a table.
const TABLE_PREFIX: &str = "table/";
const RESOURCE_MEMBERS: [&str; 2] = ["Resource", "NotResource"];

/// The ARNs that a table has before and after a restore or a swap.
#[derive(Debug, Clone, Copy)]
pub struct ArnMapping<'a> {
    pub from: &'a str,
    pub to: &'a str,
}

/// A resource that a mapping has replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceChange {
    statement: String,
    from: String,
    to: String,
}

impl fmt::Display for ResourceChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} now names {} instead of {}", self.statement, self.to, self.from)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappedPolicy {
    pub text: String,
    pub changes: Vec<ResourceChange>,
}

/// What becomes of a resource that is mapped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Original {
    Replaced,
    Kept,
}

impl ArnMapping<'_> {
    /// Maps the resources of a policy. Returns `None` if nothing changes, and fails if the result is too large.
    pub fn map(self, text: &str) -> Result<Option<MappedPolicy>, PolicyError> {
        self.rewrite(text, Original::Replaced)
    }

    /// Like [`ArnMapping::map`], but keeps the original resources too, so that the policy holds under both ARNs.
    pub fn map_to_both(self, text: &str) -> Result<Option<MappedPolicy>, PolicyError> {
        self.rewrite(text, Original::Kept)
    }

    /// Describes the resources and the values of conditions that refer to the source, and that a mapping leaves unchanged.
    pub fn unmapped(self, text: &str) -> Vec<String> {
        let Ok(document) = parse_document(text) else { return Vec::new() };
        let statements = document.get("Statement").map(elements).unwrap_or_default();
        let mut notes = Vec::new();
        for (position, statement) in statements.iter().enumerate() {
            let label = statement_label(position, statement);
            let resources = RESOURCE_MEMBERS.iter().filter_map(|it| statement.get(*it));
            for resource in resources.flat_map(strings) {
                if self.matches_only_source(resource) && self.map_resource(resource).is_empty() {
                    notes.push(format!(
                        "{label} still names {resource}, which cannot be mapped; correct it with PutResourcePolicy"
                    ));
                }
            }
            let operators = statement["Condition"].as_object().into_iter().flat_map(Map::values);
            for (key, values) in operators.filter_map(Value::as_object).flatten() {
                for value in strings(values).into_iter().filter(|it| self.names_source(key, it)) {
                    notes.push(format!(
                        "{label} still has {value} in its condition on {key}, because conditions are not mapped"
                    ));
                }
            }
        }
        notes
    }

    fn matches_only_source(self, resource: &str) -> bool {
        may_match_table_or_stream(resource, self.from)
            && !may_match_table_or_stream(resource, self.to)
    }

    /// Whether the value of a condition stands for the source table or its region, and not for the new ones.
    fn names_source(self, key: &str, value: &str) -> bool {
        if Key::parse(key) != Some(Key::RequestedRegion) {
            return value.starts_with("arn:") && self.matches_only_source(value);
        }
        map_region(value, self.from, self.to) != value
    }

    fn rewrite(self, text: &str, original: Original) -> Result<Option<MappedPolicy>, PolicyError> {
        let Ok(mut document) = parse_document(text) else { return Ok(None) };
        let mut changes = Vec::new();
        let statements = document.get_mut("Statement").map(elements_mut).unwrap_or_default();
        for (position, statement) in statements.iter_mut().enumerate() {
            let label = statement_label(position, statement);
            for member in RESOURCE_MEMBERS {
                if let Some(resources) = statement.get_mut(member) {
                    changes.extend(self.rewrite_resources(resources, &label, original));
                }
            }
        }
        if changes.is_empty() {
            return Ok(None);
        }
        let text = Value::Object(document).to_string();
        Policy::of_resource(&text)?;
        Ok(Some(MappedPolicy { text, changes }))
    }

    fn rewrite_resources(
        self,
        resources: &mut Value,
        label: &str,
        original: Original,
    ) -> Vec<ResourceChange> {
        let listed = strings(resources);
        let mut changes = Vec::new();
        let mut rewritten = Vec::new();
        for &resource in &listed {
            let mut added = self.map_resource(resource);
            // A list that already has the mapped resources needs no change.
            added.retain(|it| !listed.contains(&it.as_str()));
            if added.is_empty() || original == Original::Kept {
                rewritten.push(Value::from(resource));
            }
            if !added.is_empty() {
                let from = resource.to_owned();
                let to = added.join(" and ");
                changes.push(ResourceChange { statement: label.to_owned(), from, to });
                rewritten.extend(added.into_iter().map(Value::from));
            }
        }
        let stays_single = resources.is_string() && rewritten.len() == 1;
        *resources = if stays_single { rewritten.remove(0) } else { Value::Array(rewritten) };
        changes
    }

    /// The patterns that match of the new table what `resource` matched of the source. Empty if there are none.
    fn map_resource(self, resource: &str) -> Vec<String> {
        if !may_match_table_or_stream(resource, self.from) {
            return Vec::new();
        }
        let mut parts: Vec<String> = resource.split(':').map(str::to_owned).collect();
        if let Some(region) = parts.get_mut(ARN_REGION) {
            *region = map_region(region, self.from, self.to);
        }
        let in_region = parts.join(":");
        let mut mapped = match in_region.split_once(TABLE_PREFIX) {
            Some((head, path)) => {
                self.map_path(path).iter().map(|it| format!("{head}{TABLE_PREFIX}{it}")).collect()
            }
            None => vec![in_region.clone()],
        };
        mapped.retain(|it| may_match_table_or_stream(it, self.to));
        mapped
    }

    /// Maps the part of a pattern that follows `table/`.
    fn map_path(self, path: &str) -> Vec<String> {
        let has_variable_name = path.split('/').next().is_some_and(|name| name.contains("${"));
        let suffixes = suffixes_after_name(path, self.from);
        if has_variable_name || suffixes == suffixes_after_name(path, self.to) {
            return vec![path.to_owned()];
        }
        suffixes.iter().map(|suffix| format!("{}{suffix}", table_name(self.to))).collect()
    }
}

/// The patterns that `path` leaves for what follows the name of a table. There can be several, because a wildcard also
/// matches a slash: `m*c` matches the table `music`, and each of its indexes whose name ends with `c`.
fn suffixes_after_name(path: &str, table_arn: &str) -> BTreeSet<String> {
    let mut suffixes = BTreeSet::new();
    for end in 1..=path.len() {
        let Some((name, rest)) = path.split_at_checked(end) else { continue };
        if !matches_without_variables(name, table_name(table_arn)) || rest.starts_with('*') {
            continue;
        }
        let is_open = name.ends_with('*');
        if rest.is_empty() || rest.starts_with('/') {
            suffixes.insert(if is_open { format!("*{rest}") } else { rest.to_owned() });
            continue;
        }
        if is_open {
            suffixes.insert(format!("/*{rest}"));
        }
        suffixes.extend(rest.strip_prefix('?').map(|after| format!("/{after}")));
    }
    if suffixes.contains("*") {
        suffixes.retain(|it| it == "*");
    }
    suffixes.retain(|it| may_match_table_or_stream(&format!("{table_arn}{it}"), table_arn));
    suffixes
}

fn matches_without_variables(pattern: &str, value: &str) -> bool {
    Pattern::parse(pattern, Style::LIKE)
        .is_ok_and(|it| it.variables().next().is_none() && it.may_match(value))
}

/// Replaces the pattern of a region if it matches only that of the former ARN.
fn map_region(pattern: &str, from_arn: &str, to_arn: &str) -> String {
    let to = arn_part(to_arn, ARN_REGION);
    if !matches_without_variables(pattern, arn_part(from_arn, ARN_REGION))
        || matches_without_variables(pattern, to)
    {
        return pattern.to_owned();
    }
    // A final asterisk also matches the later parts of an ARN.
    if pattern.ends_with('*') { format!("{to}*") } else { to.to_owned() }
}

/// A statement of a resource policy that applies to no request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IneffectiveStatement {
    /// Whether requests may succeed that the policy was written to refuse.
    pub is_deny: bool,
    pub description: String,
}

/// The statements that can never match in the policy of a table, or of the stream with the given label. Conditions are
/// not considered.
pub fn ineffective_statements(
    text: &str,
    table_arn: &str,
    stream: Option<&str>,
) -> Vec<IneffectiveStatement> {
    let document = match parse_document(text) {
        Ok(document) => document,
        Err(error) => {
            let description = format!("every statement is ignored, because it is invalid: {error}");
            return vec![IneffectiveStatement { is_deny: true, description }];
        }
    };
    let statements = document.get("Statement").map(elements).unwrap_or_default();
    let mut found = Vec::new();
    for (position, statement) in statements.iter().enumerate() {
        if let Some(reason) = reason_for_no_match(statement, table_arn, stream) {
            let label = statement_label(position, statement);
            found.push(IneffectiveStatement {
                is_deny: statement["Effect"] == "Deny",
                description: format!("{label} can never match, because {reason}"),
            });
        }
    }
    found
}

fn reason_for_no_match(statement: &Value, table_arn: &str, stream: Option<&str>) -> Option<String> {
    let arn = match stream {
        None => table_arn.to_owned(),
        Some(label) => format!("{table_arn}/stream/{label}"),
    };
    let may_match = |resource: &&str| {
        Pattern::parse(resource, Style::LIKE).is_ok_and(|pattern| match stream {
            None => may_match_table(&pattern, &arn),
            Some(_) => pattern.may_match(&arn),
        })
    };
    if let Some(resources) = statement.get("Resource").map(strings)
        && !resources.iter().any(may_match)
    {
        return Some(format!("it names {} and not {arn}", resources.join(", ")));
    }
    let principals = serde_json::from_value(statement.get("Principal")?.clone()).ok()?;
    let account = arn_part(table_arn, ARN_ACCOUNT);
    if Principals::parse(principals, false).ok()?.names_any_of_account(account) {
        return None;
    }
    Some(format!("none of its principals belongs to the account {account}"))
}

/// Whether a pattern can match a table or an index that the table could have.
fn may_match_table(pattern: &Pattern, table_arn: &str) -> bool {
    let is_of_name = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
    pattern.may_match(table_arn)
        || pattern.may_match_name_after(&format!("{table_arn}/index/"), is_of_name)
}

fn may_match_table_or_stream(resource: &str, table_arn: &str) -> bool {
    let is_of_label = |it: char| it.is_ascii_digit() || "-T:.".contains(it);
    Pattern::parse(resource, Style::LIKE).is_ok_and(|pattern| {
        may_match_table(&pattern, table_arn)
            || pattern.may_match_name_after(&format!("{table_arn}/stream/"), is_of_label)
    })
}

/// The JSON of a valid resource policy.
fn parse_document(text: &str) -> Result<Map<String, Value>, PolicyError> {
    Policy::of_resource(text)?;
    serde_json::from_str(text).map_err(|error| PolicyError::new(error.to_string()))
}

fn statement_label(position: usize, statement: &Value) -> String {
    let number = position + 1;
    match statement["Sid"].as_str() {
        None | Some("") => format!("statement {number}"),
        Some(id) => format!("statement {number} ({id})"),
    }
}

fn arn_part(arn: &str, index: usize) -> &str {
    arn.split(':').nth(index).unwrap_or_default()
}

fn table_name(table_arn: &str) -> &str {
    table_arn.split_once(TABLE_PREFIX).map_or("", |(_, name)| name)
}

/// The elements of a list, or a single value.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(list) => list,
        single => std::slice::from_ref(single),
    }
}

fn elements_mut(value: &mut Value) -> &mut [Value] {
    match value {
        Value::Array(list) => list,
        single => std::slice::from_mut(single),
    }
}

fn strings(value: &Value) -> Vec<&str> {
    elements(value).iter().filter_map(Value::as_str).collect()
}
