//! The sections `[named_keys.NAME]` of nodes: the keys that tables choose among.
//!
//! Tested below.

use super::field::{Field, Validator};
use super::master_key::{self, KeySettings, MasterKeys, RawKeys};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

const SECTION: &str = "named_keys";
const SETTINGS: KeySettings =
    KeySettings { file: "file", command: "command", old_files: "old_files" };
/// An AWS KMS alias has at most 256 characters, including `alias/`.
const NAME_BYTES_MAX: usize = 250;

/// One section before validation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawNamedKey {
    file: Option<PathBuf>,
    command: Option<String>,
    old_files: Option<Vec<PathBuf>>,
}

fn field<T>(value: Option<T>) -> Field<T> {
    value.map_or(Field::Absent, Field::Given)
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "/_-".contains(c))
        && !["aws/", "alias/"].iter().any(|reserved| name.starts_with(reserved))
}

pub(super) fn keys(
    validator: &mut Validator,
    sections: Field<BTreeMap<String, RawNamedKey>>,
    has_master_key: bool,
) -> BTreeMap<String, MasterKeys> {
    let sections = validator.optional(SECTION, sections).unwrap_or_default();
    if !sections.is_empty() && !has_master_key {
        validator
            .problem(SECTION, "needs a master key: encryption_key_file or encryption_key_command");
    }
    let read = |(name, raw): (String, RawNamedKey)| {
        let section = format!("{SECTION}.{name}");
        if !is_name(&name) {
            let reason = format!(
                "a name has up to {NAME_BYTES_MAX} letters, digits, `/`, `_` and `-`, and does not begin \
                 with `aws/` or `alias/`"
            );
            validator.problem(&section, reason);
        }
        if raw.file.is_none() && raw.command.is_none() {
            validator.problem(&section, "needs `file` or `command`");
        }
        let raw = RawKeys {
            file: field(raw.file),
            command: field(raw.command),
            old_files: field(raw.old_files),
        };
        Some((
            name,
            validator
                .in_section(&section, |validator| master_key::keys(validator, SETTINGS, raw))?,
        ))
    };
    sections.into_iter().filter_map(read).collect()
}

/// Renders the sections as TOML lines.
pub(super) fn lines(
    keys: &BTreeMap<String, MasterKeys>,
    quoted: impl Fn(&str) -> String,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, keys) in keys {
        lines.push(format!("\n[{SECTION}.{}]", quoted(name)));
        lines.extend(master_key::lines(keys, &quoted));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PLAIN, node};

    #[test]
    fn named_keys_are_read_and_their_mistakes_are_named() {
        let with = |keys: &str| {
            node(&format!("{PLAIN}encryption_key_command = 'm'\n[named_keys]\n{keys}"))
        };
        let config = with("a.command = 'one'\n'team/b'.command = 'two'").unwrap();
        assert_eq!(config.named_keys.keys().collect::<Vec<_>>(), ["a", "team/b"]);
        assert_eq!(node(&config.to_toml()).unwrap(), config);
        for (keys, said) in [
            ("a = {}", "named_keys.a: needs `file` or `command`"),
            ("a.file = '/nowhere'", "named_keys.a.file: /nowhere cannot be read"),
            ("a.fiel = 'x'", "named_keys: must be"),
            ("'aws/dynamodb'.command = 'x'", "does not begin with"),
        ] {
            let refused = with(keys).unwrap_err();
            assert!(refused.contains(said), "{refused}");
        }
        let alone = node(&format!("{PLAIN}named_keys.a.command = 'x'"));
        assert!(alone.unwrap_err().contains("needs a master key"));
    }
}
