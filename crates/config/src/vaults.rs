//! The sections `[vaults.NAME]` of nodes: the object stores that keep copies of backups.
//!
//! Tested below.

use super::field::{Field, Validator};
use super::master_key::{self, KeySettings, MasterKeys, RawKeys};
use super::stores::{self, ArchiveConfig, StoreConfig, StoreKinds, UrlStore};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

const SECTION: &str = "vaults";
const KEYS: KeySettings =
    KeySettings { file: "key_file", command: "key_command", old_files: "old_key_files" };
const NAME_BYTES_MAX: usize = 64;

/// One section before validation. Unknown settings are reported only by name, because the section may hold secrets.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RawVault {
    url: Option<String>,
    storage_class: Option<String>,
    key_file: Field<PathBuf>,
    key_command: Field<String>,
    old_key_files: Field<Vec<PathBuf>>,
    options: BTreeMap<String, toml::Value>,
    #[serde(flatten)]
    unknown: BTreeMap<String, toml::Value>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaultConfig {
    pub store: StoreConfig,
    pub keys: MasterKeys,
    pub storage_class: Option<String>,
}

impl VaultConfig {
    /// A vault without options, whose only key is in a file.
    pub fn at_url(url: String, key_file: PathBuf) -> Self {
        let store = StoreConfig::Url(UrlStore { url, options: BTreeMap::new() });
        VaultConfig { store, keys: MasterKeys::in_file(key_file, KEYS), storage_class: None }
    }
}

fn is_word(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}

fn location(store: &StoreConfig) -> String {
    let text = match store {
        StoreConfig::Folder(folder) => folder.display().to_string(),
        StoreConfig::Url(store) => {
            let endpoint = store.options.iter().find(|(option, _)| option.contains("endpoint"));
            format!(
                "{}{}",
                endpoint.map_or("", |(_, it)| it),
                store.url.trim_start_matches("file://")
            )
        }
    };
    text.trim_end_matches('/').to_owned()
}

pub(super) fn vaults(
    validator: &mut Validator,
    sections: Field<BTreeMap<String, RawVault>>,
    archive: Option<&ArchiveConfig>,
    kinds: &dyn StoreKinds,
) -> BTreeMap<String, VaultConfig> {
    let sections = match sections {
        Field::Invalid(_) => Field::Invalid("a value of another type".to_owned()),
        sections => sections,
    };
    let mut used = Vec::from_iter(archive.map(|archive| location(&archive.store)));
    let mut vaults = BTreeMap::new();
    for (name, raw) in validator.optional(SECTION, sections).unwrap_or_default() {
        let section = format!("{SECTION}.{name}");
        if !is_word(&name) {
            validator.problem(
                &section,
                format!("a name has up to {NAME_BYTES_MAX} letters, digits, `_` and `-`"),
            );
        }
        let Some(vault) = validator.in_section(&section, |validator| vault(validator, raw, kinds))
        else {
            continue;
        };
        if used.contains(&location(&vault.store)) {
            validator.problem(
                &format!("{section}.url"),
                "must differ from the archive and from other vaults",
            );
        }
        used.push(location(&vault.store));
        vaults.insert(name, vault);
    }
    vaults
}

fn vault(validator: &mut Validator, raw: RawVault, kinds: &dyn StoreKinds) -> Option<VaultConfig> {
    raw.unknown.keys().for_each(|name| validator.problem(name, "no such setting"));
    if raw.key_file == Field::Absent && raw.key_command == Field::Absent {
        validator.problem(KEYS.file, "or key_command is required");
    }
    let keys =
        RawKeys { file: raw.key_file, command: raw.key_command, old_files: raw.old_key_files };
    let keys = master_key::keys(validator, KEYS, keys);
    let Some(url) = raw.url else {
        validator.problem("url", format!("is required: {}", stores::STORE_URLS));
        return None;
    };
    if raw.storage_class.as_ref().is_some_and(|class| !is_word(class) || url.starts_with("file:")) {
        validator.problem(
            "storage_class",
            "must name a class of the object store, such as \"GLACIER_IR\"; a folder has none",
        );
    }
    let text = |(option, value): (String, toml::Value)| match value {
        toml::Value::String(text) => (option, text),
        other => (option, other.to_string()),
    };
    let options = raw.options.into_iter().map(text).collect();
    stores::unknown(validator, "options", &options, |option| kinds.accepts_option(&url, option));
    let store = stores::url_store(validator, "url", url, &options, kinds);
    Some(VaultConfig { store, keys: keys?, storage_class: raw.storage_class })
}

/// Renders the sections as TOML lines. `secret` renders the value of an option that may be a secret.
pub(super) fn lines(
    vaults: &BTreeMap<String, VaultConfig>,
    quoted: fn(&str) -> String,
    secret: fn(&str) -> String,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, vault) in vaults {
        let StoreConfig::Url(store) = &vault.store else { continue };
        lines.push(format!("\n[{SECTION}.{}]\nurl = {}", quoted(name), quoted(&store.url)));
        lines.extend(
            vault.storage_class.iter().map(|class| format!("storage_class = {}", quoted(class))),
        );
        lines.extend(master_key::lines(&vault.keys, quoted));
        for (option, value) in &store.options {
            let value = if stores::may_be_secret(option) { secret(value) } else { value.clone() };
            lines.push(format!("options.{} = {}", quoted(option), quoted(&value)));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PLAIN, node};

    #[test]
    fn vaults_are_read_and_their_mistakes_are_named_without_secrets() {
        let with = |lines: &str| {
            node(&format!(
                "{PLAIN}archive_url = 'other://a'\narchive_key_command = 'a'\n[vaults.far]\n{lines}"
            ))
        };
        let valid = "url = 'other://v'\nkey_command = 'SECRET'\noptions.other_token = 'SECRET'\n";
        let config = with(&format!("{valid}storage_class = 'COLD'")).unwrap();
        assert_eq!(node(&config.to_toml()).unwrap(), config);
        assert!(config.to_display_text().contains("other_token\" = \"<hidden>"));
        assert!(!config.redacted().to_string().contains("SECRET"));
        for (lines, expected) in [
            ("key_command = 'k'", "vaults.far.url: is required"),
            ("url = 'other://v'", "vaults.far.key_file: or key_command is required"),
            ("url = 'other://a/'\nkey_command = 'k'", "must differ from the archive"),
            (&format!("{valid}clas = 'x'"), "vaults.far.clas: no such setting"),
            (&format!("{valid}options.tokn = 'x'"), "vaults.far.options.tokn: the store has no"),
            (&format!("{valid}storage_class = 7"), "vaults: must be"),
        ] {
            let error = with(lines).unwrap_err();
            assert!(error.contains(expected) && !error.contains("SECRET"), "{error}");
        }
    }
}
