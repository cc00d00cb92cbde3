//! One setting of a configuration file: absent, valid or invalid.
//!
//! Parsing continues after an invalid value, so that all errors in the file are reported together.

use meridian_client::readable::excerpt;
use serde::de::{Deserialize, DeserializeOwned, Deserializer};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use toml::Value;

/// The most errors that a message lists. The wrong file can have one in every line.
const LISTED_PROBLEMS_MAX: usize = 100;

/// A setting before validation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Field<T> {
    /// Not in the file.
    #[default]
    Absent,
    /// A value of the expected type.
    Given(T),
    /// A value of another type, described for the error message.
    Invalid(String),
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Field<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let found = format!("{} {value}", value.type_str());
        Ok(T::deserialize(value).map_or(Field::Invalid(found), Field::Given))
    }
}

/// The name, allowed values and default of a setting. Error messages and `docs/reference/config.md` are generated from
/// it.
#[derive(Debug, Clone, Copy)]
pub struct FieldDoc {
    /// Name in the file.
    pub name: &'static str,
    /// The allowed values.
    pub allowed: &'static str,
    /// The default; empty if the setting is required.
    pub default: &'static str,
    pub doc: &'static str,
}

impl FieldDoc {
    /// The environment variable that overrides the setting.
    pub fn variable(&self) -> String {
        format!("MERIDIAN_{}", self.name.replace('.', "_").to_ascii_uppercase())
    }
}

pub const fn doc(
    name: &'static str,
    allowed: &'static str,
    default: &'static str,
    doc: &'static str,
) -> FieldDoc {
    FieldDoc { name, allowed, default, doc }
}

/// One error in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub field: String,
    /// What is wrong with the setting, and which values are allowed.
    pub text: String,
    /// The file that cannot be used, if that is the error. Not set for the files under `[tls]`.
    pub file: Option<PathBuf>,
}

/// All errors of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default, thiserror::Error)]
pub struct ConfigErrors(pub Vec<Problem>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.0.len();
        write!(f, "the configuration has {count} mistake{}", if count == 1 { "" } else { "s" })?;
        for problem in self.0.iter().take(LISTED_PROBLEMS_MAX) {
            write!(f, "\n  {}: {}", excerpt(&problem.field), problem.text)?;
        }
        Ok(())
    }
}

/// Converts fields to values and collects their errors.
#[derive(Debug)]
pub struct Validator {
    docs: &'static [FieldDoc],
    problems: Vec<Problem>,
}

impl Validator {
    /// Starts with the descriptions of the fields.
    pub fn new(docs: &'static [FieldDoc]) -> Self {
        Validator { docs, problems: Vec::new() }
    }

    /// Records an error.
    pub fn problem(&mut self, field: &str, text: impl Into<String>) {
        self.problems.push(Problem { field: field.to_owned(), text: text.into(), file: None });
    }

    /// Records that a file which a setting names cannot be used.
    pub fn file_problem(&mut self, field: &str, file: &Path, text: String) {
        self.problems.push(Problem { field: field.to_owned(), text, file: Some(file.to_owned()) });
    }

    /// Reads settings whose errors are recorded as `section.setting`.
    pub fn in_section<T>(&mut self, section: &str, read: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.problems.len();
        let read = read(self);
        for problem in self.problems.iter_mut().skip(before) {
            problem.field = format!("{section}.{}", problem.field);
        }
        read
    }

    fn allowed(&self, field: &str) -> &'static str {
        self.docs.iter().find(|d| d.name == field).map_or("", |d| d.allowed)
    }

    /// Records that the value `found` is not allowed.
    pub fn reject(&mut self, field: &str, found: &str) {
        let allowed = self.allowed(field);
        self.problem(field, format!("must be {allowed}; found {}", excerpt(found)));
    }

    /// Whether no error has been recorded for a setting so far.
    pub fn has_no_error(&self, field: &str) -> bool {
        self.problems.iter().all(|p| p.field != field)
    }

    /// Records an error for each unknown setting, with a suggestion if a known name is similar.
    pub fn reject_unknown<'a>(&mut self, names: impl Iterator<Item = &'a String>) {
        for name in names {
            let near = self.docs.iter().map(|d| d.name).find(|known| is_similar(known, name));
            let hint = near.map(|n| format!("; did you mean `{n}`?")).unwrap_or_default();
            self.problem(name, format!("no such setting{hint}"));
        }
    }

    /// A setting that may be absent.
    pub fn optional<T>(&mut self, name: &str, field: Field<T>) -> Option<T> {
        match field {
            Field::Absent => None,
            Field::Given(value) => Some(value),
            Field::Invalid(found) => {
                self.reject(name, &found);
                None
            }
        }
    }

    /// A setting with a default.
    pub fn or_default<T>(&mut self, name: &str, field: Field<T>, default: T) -> T {
        self.optional(name, field).unwrap_or(default)
    }

    /// A required setting. If it is absent or invalid, records an error and returns a placeholder.
    pub fn required<T: Default>(&mut self, name: &str, field: Field<T>) -> T {
        if matches!(field, Field::Absent) {
            let allowed = self.allowed(name);
            self.problem(name, format!("is required: {allowed}"));
        }
        self.optional(name, field).unwrap_or_default()
    }

    /// Reads a text setting as a `T`.
    pub fn parsed<T: FromStr>(&mut self, name: &str, field: Field<String>) -> Option<T> {
        let text = self.optional(name, field)?;
        self.parse(name, &text)
    }

    /// Reads text as a `T`.
    pub fn parse<T: FromStr>(&mut self, name: &str, text: &str) -> Option<T> {
        let value = text.parse().ok();
        if value.is_none() {
            self.reject(name, &format!("\"{text}\""));
        }
        value
    }

    /// Records an error unless `value` is within `range`.
    pub fn check_range<T: PartialOrd + fmt::Display>(
        &mut self,
        name: &str,
        value: T,
        range: std::ops::RangeInclusive<T>,
    ) -> T {
        if !range.contains(&value) {
            self.reject(name, &value.to_string());
        }
        value
    }

    /// Returns the value, or the errors if any were recorded.
    pub fn finish<T>(self, value: Option<T>) -> Result<T, ConfigErrors> {
        match value {
            Some(value) if self.problems.is_empty() => Ok(value),
            _ => Err(ConfigErrors(self.problems)),
        }
    }
}

/// Whether two names differ only in case, in separators or by at most two edits, or `written` is a prefix or suffix of
/// `known`.
fn is_similar(known: &str, written: &str) -> bool {
    let plain = |s: &str| s.to_ascii_lowercase().replace(['-', '_'], "");
    let a = plain(known);
    let b = plain(written);
    let short = b.len() >= 4 && (a.starts_with(&b) || a.ends_with(&b));
    short || a.chars().count().abs_diff(b.chars().count()) <= 2 && distance_at_most_two(&a, &b)
}

fn distance_at_most_two(a: &str, b: &str) -> bool {
    let a: Vec<char> = a.chars().collect();
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let change = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = change.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()] <= 2
}

/// Writes a table of settings in Markdown.
pub fn markdown(docs: &[FieldDoc]) -> String {
    let mut out = String::from("| setting | allowed | default | meaning |\n|---|---|---|---|\n");
    for d in docs {
        let default = if d.default.is_empty() { "required" } else { d.default };
        out.push_str(&format!("| `{}` | {} | {default} | {} |\n", d.name, d.allowed, d.doc));
    }
    out
}
