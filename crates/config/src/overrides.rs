//! Settings from the environment and from flags, which override those of a file.

use toml::{Table, Value};

/// Settings that override those of a file. A later override takes precedence.
#[derive(Debug, Clone, Default)]
pub struct Overrides(Vec<(String, String)>);

impl Overrides {
    /// Selects the environment variables of the form `MERIDIAN_<SETTING>`. `MERIDIAN_TLS_MODE` is `mode` in the section
    /// `[tls]`.
    ///
    /// Only the names in `known` count, so that other variables with the prefix do no harm.
    pub fn from_environment(
        variables: impl Iterator<Item = (String, String)>,
        known: &[super::FieldDoc],
    ) -> Self {
        let is_named = |doc: &&super::FieldDoc, name: &str| {
            name.starts_with("MERIDIAN_") && doc.variable().eq_ignore_ascii_case(name)
        };
        let setting = |name: &str| known.iter().find(|doc| is_named(doc, name));
        let given = variables.filter_map(|(name, v)| Some((setting(&name)?.name.to_owned(), v)));
        Overrides(given.collect())
    }

    /// Adds `setting=value` from a flag. Returns false if there is no `=`.
    pub fn add(&mut self, assignment: &str) -> bool {
        let Some((name, value)) = assignment.split_once('=') else { return false };
        self.0.push((name.trim().to_owned(), value.trim().to_owned()));
        true
    }

    /// Applies the overrides to `table`. A name of the form `section.setting` applies to that section.
    pub fn apply(&self, table: &mut Table) {
        for (name, text) in &self.0 {
            let Some((section, setting)) = name.split_once('.') else {
                table.insert(name.clone(), value(text));
                continue;
            };
            let empty = || Value::Table(Table::new());
            // If the entry is not a table, validation reports that later.
            if let Value::Table(section) = table.entry(section).or_insert_with(empty) {
                section.insert(setting.to_owned(), value(text));
            }
        }
    }
}

/// Parses the text as a TOML value, and falls back to a string.
fn value(text: &str) -> Value {
    let parsed = toml::from_str::<Table>(&format!("v = {text}")).ok();
    let scalar = parsed.and_then(|mut t| t.remove("v")).filter(|v| !v.is_datetime());
    scalar.unwrap_or_else(|| Value::String(text.to_owned()))
}
