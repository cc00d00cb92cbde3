//! Collects errors and warnings, and reads TOML tables without stopping at the first error.

use meridian_client::readable::excerpt;
use serde::de::DeserializeOwned;
use std::fmt::Display;
use toml::{Table, Value};

/// The most errors that are collected. The wrong file can have one in every line.
const ERRORS_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct Report {
    errors: Vec<String>,
    pub warnings: Vec<String>,
}

impl Report {
    pub fn error(&mut self, location: impl Display, text: impl Display) {
        if self.errors.len() < ERRORS_MAX {
            add_once(&mut self.errors, format!("{}: {text}", excerpt(location)));
        }
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        add_once(&mut self.warnings, text.into());
    }

    /// Fails with all errors, if there is one.
    pub fn check(&self, file: impl Display) -> anyhow::Result<()> {
        let count = self.errors.len();
        anyhow::ensure!(
            count == 0,
            "cannot render {file} because of {count} error{}; nothing was written\n  {}",
            if count == 1 { "" } else { "s" },
            self.errors.join("\n  ")
        );
        Ok(())
    }
}

fn add_once(lines: &mut Vec<String>, line: String) {
    if !lines.contains(&line) {
        lines.push(line);
    }
}

/// A table of the topology file. [`Section::finish`] reports every key that was not read as unknown.
pub struct Section<'a> {
    /// Names the table in messages; empty for the top level.
    pub location: String,
    pub report: &'a mut Report,
    table: Table,
    known: Vec<&'static str>,
}

impl<'a> Section<'a> {
    pub fn new(location: String, table: Table, report: &'a mut Report) -> Self {
        Section { location, report, table, known: Vec::new() }
    }

    pub fn error(&mut self, key: &str, text: impl Display) {
        let separator = if self.location.is_empty() { "" } else { ": " };
        self.report.error(format_args!("{}{separator}{key}", self.location), text);
    }

    /// Reads an optional key and converts its value. `allowed` describes the valid values.
    pub fn parse_optional<T: DeserializeOwned, U>(
        &mut self,
        key: &'static str,
        allowed: &str,
        convert: impl FnOnce(T) -> Option<U>,
    ) -> Option<U> {
        self.known.push(key);
        let value = self.table.remove(key)?;
        let converted = value.clone().try_into().ok().and_then(convert);
        if converted.is_none() {
            // Do not quote a TOML table in the message, because it may contain credentials.
            let found = match &value {
                Value::Table(_) => "a table".to_owned(),
                Value::Array(items) if items.iter().any(Value::is_table) => "an array".to_owned(),
                other => excerpt(other),
            };
            self.error(key, format_args!("must be {allowed}; found {found}"));
        }
        converted
    }

    pub fn optional<T: DeserializeOwned>(&mut self, key: &'static str, allowed: &str) -> Option<T> {
        self.parse_optional(key, allowed, Some)
    }

    pub fn required<T: DeserializeOwned, U>(
        &mut self,
        key: &'static str,
        allowed: &str,
        convert: impl FnOnce(T) -> Option<U>,
    ) -> Option<U> {
        if !self.table.contains_key(key) {
            self.error(key, format_args!("is required: {allowed}"));
        }
        self.parse_optional(key, allowed, convert)
    }

    /// Reports the unknown keys.
    pub fn finish(mut self) {
        let known = self.known.join(", ");
        let hint = if self.known.contains(&"node_settings") {
            ". A setting of the nodes, such as allow_faults, belongs in node_settings"
        } else {
            ""
        };
        for key in std::mem::take(&mut self.table).keys() {
            self.error(key, format_args!("unknown key; the valid keys are {known}{hint}"));
        }
    }
}
