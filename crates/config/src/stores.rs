//! Where a node keeps objects: the archive, and the buckets of exports and imports.
//!
//! A store is a folder, or a URL with options. The code that opens stores defines the valid URLs
//! and options through [`StoreKinds`].
//!
//! # Invariants
//!
//! - An option that no store accepts is an error, as are options without a URL.
//! - The value of an option that may be a secret is never printed.
//!
//! Tested below.

use super::field::{Field, Validator};
use super::master_key::{self, ARCHIVE, MasterKeys, RawKeys};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// The allowed URLs of a store, as error messages and the reference describe them.
pub(super) const STORE_URLS: &str = "a URL `s3://bucket/path`, `gs://…`, `az://…`, `abfss://…` or `file:///…`, the path being optional";

/// Where objects are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreConfig {
    Folder(PathBuf),
    Url(UrlStore),
}

/// An object store that is identified by a URL.
#[derive(Clone, PartialEq, Eq)]
pub struct UrlStore {
    /// The bucket, and a path in it.
    pub url: String,
    /// The options by name. The store accepts all of them.
    pub options: BTreeMap<String, String>,
}

impl fmt::Debug for UrlStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = self.options.keys();
        f.debug_struct("UrlStore").field("url", &self.url).field("options", &options).finish()
    }
}

/// Validates the URLs and options of object stores. The code that opens stores implements it.
pub trait StoreKinds {
    /// Whether a store with this URL accepts the option.
    fn accepts_option(&self, url: &str, option: &str) -> bool;
    /// Checks that a store could be opened, without contacting it.
    fn check(&self, store: &UrlStore) -> Result<(), String>;
    /// The first file that is needed to open a store and cannot be read.
    fn unreadable_file(&self, _store: &UrlStore) -> Option<PathBuf> {
        None
    }
}

/// The store and keys of the point-in-time archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveConfig {
    pub store: StoreConfig,
    /// The master keys that encrypt the tables' data keys.
    pub keys: MasterKeys,
}

/// The settings of the archive before validation.
pub(super) struct RawArchive {
    pub(super) dir: Field<PathBuf>,
    pub(super) url: Field<String>,
    pub(super) options: Field<BTreeMap<String, String>>,
    pub(super) keys: RawKeys,
}

/// Validates the archive's settings, which must name both a store and a key, or neither.
pub(super) fn archive(
    validator: &mut Validator,
    raw: RawArchive,
    kinds: &dyn StoreKinds,
) -> Option<ArchiveConfig> {
    const OPTIONS: &str = "archive_options";
    let dir = validator.optional("archive_dir", raw.dir);
    let url = validator.optional("archive_url", raw.url);
    let options = validator.optional(OPTIONS, raw.options).unwrap_or_default();
    let keys = master_key::keys(validator, ARCHIVE, raw.keys);
    if url.is_none() && !options.is_empty() {
        validator.problem(OPTIONS, "requires archive_url");
    }
    let store = match (dir, url) {
        (Some(_), Some(_)) => {
            validator.problem("archive_url", "conflicts with archive_dir; set only one of them");
            None
        }
        (Some(dir), None) => Some(StoreConfig::Folder(dir)),
        (None, Some(url)) => {
            unknown(validator, OPTIONS, &options, |option| kinds.accepts_option(&url, option));
            Some(url_store(validator, "archive_url", url, &options, kinds))
        }
        (None, None) => None,
    };
    match (store, keys) {
        (None, None) => None,
        (Some(_), None) => {
            let names = [ARCHIVE.file, ARCHIVE.command, ARCHIVE.old_files];
            if names.iter().all(|name| validator.has_no_error(name)) {
                validator.problem(
                    "archive_key_file",
                    "or archive_key_command is required with archive_dir or archive_url",
                );
            }
            None
        }
        (None, Some(_)) => {
            if validator.has_no_error("archive_url") {
                validator.problem(
                    "archive_dir",
                    "or archive_url is required with the key of an archive",
                );
            }
            None
        }
        (Some(store), Some(keys)) => Some(ArchiveConfig { store, keys }),
    }
}

/// Validates the settings `buckets` and `bucket_options`.
pub(super) fn buckets(
    validator: &mut Validator,
    buckets: Field<BTreeMap<String, String>>,
    options: Field<BTreeMap<String, String>>,
    kinds: &dyn StoreKinds,
) -> BTreeMap<String, StoreConfig> {
    const OPTIONS: &str = "bucket_options";
    let buckets = validator.optional("buckets", buckets).unwrap_or_default();
    let options = validator.optional(OPTIONS, options).unwrap_or_default();
    let urls: Vec<&String> = buckets.values().filter(|location| is_url(location)).collect();
    if urls.is_empty() && !options.is_empty() {
        validator.problem(OPTIONS, "applies only to buckets that are URLs");
    } else {
        unknown(validator, OPTIONS, &options, |option| {
            urls.iter().any(|url| kinds.accepts_option(url, option))
        });
    }
    let store = |(name, location): (&String, &String)| {
        let store = if is_url(location) {
            url_store(validator, &format!("buckets.{name}"), location.clone(), &options, kinds)
        } else {
            StoreConfig::Folder(PathBuf::from(location))
        };
        (name.clone(), store)
    };
    buckets.iter().map(store).collect()
}

fn is_url(location: &str) -> bool {
    location.contains("://")
}

pub(super) fn unknown(
    validator: &mut Validator,
    table: &str,
    options: &BTreeMap<String, String>,
    is_accepted: impl Fn(&str) -> bool,
) {
    for option in options.keys().filter(|option| !is_accepted(option)) {
        validator.problem(&format!("{table}.{option}"), "the store has no such option");
    }
}

/// Validates a store, and gives it the options that it accepts.
pub(super) fn url_store(
    validator: &mut Validator,
    field: &str,
    url: String,
    options: &BTreeMap<String, String>,
    kinds: &dyn StoreKinds,
) -> StoreConfig {
    let mut options = options.clone();
    options.retain(|option, _| kinds.accepts_option(&url, option));
    let store = UrlStore { url, options };
    if let Err(reason) = kinds.check(&store) {
        match kinds.unreadable_file(&store) {
            Some(file) => validator.file_problem(field, &file, reason),
            None => validator.problem(field, reason),
        }
    }
    StoreConfig::Url(store)
}

/// Renders the TOML tables `archive_options`, `buckets` and `bucket_options`. `secret` renders the value of an option
/// that may be a secret.
pub(super) fn tables(
    archive: Option<&ArchiveConfig>,
    buckets: &BTreeMap<String, StoreConfig>,
    secret: fn(&str) -> String,
) -> Vec<String> {
    let quoted = |s: &str| toml::Value::String(s.to_owned()).to_string();
    let options = |store: &StoreConfig| match store {
        StoreConfig::Folder(_) => BTreeMap::new(),
        StoreConfig::Url(store) => store.options.clone(),
    };
    let mut lines = Vec::new();
    let mut table = |name: &str, entries: BTreeMap<String, String>| {
        if !entries.is_empty() {
            lines.push(format!("[{name}]"));
        }
        lines.extend(
            entries.iter().map(|(key, value)| format!("{} = {}", quoted(key), quoted(value))),
        );
    };
    let render_option = |(option, value): (String, String)| {
        let value = if may_be_secret(&option) { secret(&value) } else { value };
        (option, value)
    };
    let of_archive = archive.map(|archive| options(&archive.store)).unwrap_or_default();
    table("archive_options", of_archive.into_iter().map(render_option).collect());
    let location = |(name, store): (&String, &StoreConfig)| match store {
        StoreConfig::Folder(folder) => (name.clone(), folder.display().to_string()),
        StoreConfig::Url(store) => (name.clone(), store.url.clone()),
    };
    table("buckets", buckets.iter().map(location).collect());
    table("bucket_options", buckets.values().flat_map(options).map(render_option).collect());
    lines
}

/// Whether an option's name suggests a secret. The path of a file is not a secret.
pub(super) fn may_be_secret(option: &str) -> bool {
    let secret = ["key", "secret", "token", "password", "sas", "credential"];
    !option.ends_with("_file") && secret.iter().any(|word| option.contains(word))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FewKinds, PLAIN, node, table};
    use super::super::{ConfigErrors, NodeConfig};
    use super::*;

    fn problems(text: &str) -> String {
        let read = NodeConfig::from_table(table(&format!("{PLAIN}{text}")), &FewKinds);
        let ConfigErrors(problems) = read.unwrap_err();
        problems.iter().map(|p| format!("{}: {}\n", p.field, p.text)).collect()
    }

    #[test]
    fn the_archive_is_in_one_place_and_has_a_key() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("key");
        std::fs::write(&key, "07".repeat(32)).unwrap();
        let key = format!("archive_key_file = {key:?}\n");
        let both = "archive_dir = \"/a\"\narchive_url = \"few://b\"\n";
        assert!(problems(&format!("{both}{key}")).starts_with("archive_url: conflicts with"));
        assert!(problems(&key).starts_with("archive_dir: or archive_url is required"));
        let url = "archive_url = \"few://b/c\"\n";
        assert!(problems(url).starts_with("archive_key_file: or archive_key_command is required"));
        let options = "[archive_options]\n\"few_regoin\" = \"x\"\n";
        let text = problems(&format!("{url}{key}{options}"));
        assert_eq!(text, "archive_options.few_regoin: the store has no such option\n");
        let text = problems(&format!("archive_dir = \"/a\"\n{key}{options}"));
        assert_eq!(text, "archive_options: requires archive_url\n");
        let text = problems(&format!("archive_url = \"ftp://b\"\n{key}"));
        assert_eq!(text, "archive_url: ftp://b is no store\n");
    }

    #[test]
    fn buckets_are_folders_or_urls_which_take_the_options_that_they_know() {
        let text = "[buckets]\na = \"/folder\"\nb = \"few://b\"\nc = \"other://c\"\n\
                    [bucket_options]\nfew_region = \"x\"\nother_token = \"s3cr3t\"\n";
        let config = node(&format!("{PLAIN}{text}")).unwrap();
        let options = |name: &str| match &config.buckets[name] {
            StoreConfig::Folder(_) => Vec::new(),
            StoreConfig::Url(store) => store.options.keys().map(String::as_str).collect(),
        };
        assert_eq!(config.buckets["a"], StoreConfig::Folder("/folder".into()));
        assert_eq!((options("b"), options("c")), (vec!["few_region"], vec!["other_token"]));
        assert_eq!(NodeConfig::from_table(table(&config.to_toml()), &FewKinds).unwrap(), config);
        assert!(
            config.to_display_text().contains("other_token\" = \"<hidden>\""),
            "{}",
            config.to_display_text()
        );
        assert!(!format!("{config:?}{}", config.to_display_text()).contains("s3cr3t"));
        let text = problems(&text.replace("other_token", "another"));
        assert_eq!(text, "bucket_options.another: the store has no such option\n");
        let text = problems("[buckets]\nb = \"ftp://b\"\n[bucket_options]\nx = \"y\"\n");
        assert_eq!(
            text,
            "bucket_options.x: the store has no such option\nbuckets.b: ftp://b is no store\n"
        );
        let text = problems("[buckets]\nb = \"/b\"\n[bucket_options]\nx = \"y\"\n");
        assert_eq!(text, "bucket_options: applies only to buckets that are URLs\n");
    }
}
