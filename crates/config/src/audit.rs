//! The section `[audit]` of nodes.
//!
//! # Invariants
//!
//! - A configured file is checked to be writable when the configuration is read.
//!
//! Tested below.

use super::field::{Field, FieldDoc, Validator, doc};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};

/// The smallest size at which the audit log may be rotated.
pub const AUDIT_FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_DEFAULT: u64 = 100 << 20;
const FILES_DEFAULT: u32 = 10;

pub(super) const FILE: FieldDoc = doc(
    "audit.file",
    "a path",
    "none",
    "Enables the [audit log](security.md#audit-log). The file is reopened on SIGHUP.",
);
pub(super) const FILE_BYTES_MAX: FieldDoc = doc(
    "audit.file_bytes_max",
    "an integer from 1048576, or 0",
    "`104857600`",
    "Size at which the file is rotated to `….1`. Use 0 with `logrotate`.",
);
pub(super) const FILES_MAX: FieldDoc = doc(
    "audit.files_max",
    "an integer from 1 to 1000",
    "`10`",
    "Number of files to keep, including the current one.",
);
pub(super) const TABLES: FieldDoc = doc(
    "audit.tables",
    "an array of names of tables, or `[\"*\"]` for all",
    "`[]`",
    "Tables for which all item requests are logged, rather than only denied ones.",
);

/// The location and contents of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditConfig {
    pub file: PathBuf,
    /// The size at which the file is rotated; 0 disables rotation.
    pub file_bytes_max: u64,
    /// How many files are kept, the current one included.
    pub files_max: u32,
    /// The tables whose item requests are also logged; `*` selects all.
    pub tables: Vec<String>,
}

/// The section before validation.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct RawAudit {
    file: Field<PathBuf>,
    file_bytes_max: Field<u64>,
    files_max: Field<u32>,
    tables: Field<Vec<String>>,
    #[serde(flatten)]
    unknown: BTreeMap<String, toml::Value>,
}

pub(super) fn audit(validator: &mut Validator, section: Field<RawAudit>) -> Option<AuditConfig> {
    let raw = validator.optional("audit", section)?;
    let unknown: Vec<String> = raw.unknown.keys().map(|name| format!("audit.{name}")).collect();
    validator.reject_unknown(unknown.iter());
    let file_bytes_max =
        validator.or_default(FILE_BYTES_MAX.name, raw.file_bytes_max, FILE_BYTES_DEFAULT);
    if file_bytes_max != 0 {
        validator.check_range(FILE_BYTES_MAX.name, file_bytes_max, AUDIT_FILE_BYTES_MIN..=u64::MAX);
    }
    let files_max = validator.or_default(FILES_MAX.name, raw.files_max, FILES_DEFAULT);
    validator.check_range(FILES_MAX.name, files_max, 1..=1000);
    let tables = validator.or_default(TABLES.name, raw.tables, Vec::new());
    let is_absent = matches!(raw.file, Field::Absent);
    let file = validator.optional(FILE.name, raw.file);
    if is_absent {
        validator.problem(FILE.name, "is required in the section [audit]: a path");
    }
    let file = file?;
    if let Err(error) = check_writable(&file) {
        validator.file_problem(
            FILE.name,
            &file,
            format!("{} {error}; it must be a file that this user can write", file.display()),
        );
    }
    Some(AuditConfig { file, file_bytes_max, files_max, tables })
}

/// Fails unless the file can be written or created.
fn check_writable(path: &Path) -> io::Result<()> {
    if path.exists() {
        return OpenOptions::new().append(true).open(path).map(drop);
    }
    // A bare file name refers to the current directory.
    let folder = path.with_file_name(".");
    Ok(rustix::fs::access(&folder, rustix::fs::Access::WRITE_OK)?)
}

/// Renders the section as TOML lines that parse to the same configuration.
pub(super) fn lines(config: &AuditConfig, quoted: fn(&str) -> String) -> Vec<String> {
    let tables: Vec<String> = config.tables.iter().map(|name| quoted(name)).collect();
    vec![
        "\n[audit]".to_owned(),
        format!("file = {}", quoted(&config.file.display().to_string())),
        format!("file_bytes_max = {}", config.file_bytes_max),
        format!("files_max = {}", config.files_max),
        format!("tables = [{}]", tables.join(", ")),
    ]
}

#[cfg(test)]
mod tests {
    use crate::tests::{PLAIN, node};

    #[test]
    fn a_file_that_cannot_be_written_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let with = |section: &str| node(&format!("{PLAIN}\n[audit]\n{section}"));
        let file = folder.path().join("audit.log");
        let named = format!("file = {file:?}\n");
        let config = with(&format!("{named}tables = [\"notes\"]")).unwrap();
        assert!(!file.exists(), "only looked at");
        assert_eq!(node(&config.to_toml()).unwrap(), config);
        let audit = config.audit.unwrap();
        assert_eq!((audit.file_bytes_max, audit.files_max), (100 << 20, 10));

        let nowhere = folder.path().join("none/audit.log");
        let error = with(&format!("file = {nowhere:?}")).unwrap_err();
        assert!(error.contains(&format!("audit.file: {}", nowhere.display())), "{error}");
        let error = with(&format!("file = {:?}", folder.path())).unwrap_err();
        assert!(error.contains("audit.file: "), "{error}");
        let error = with("tables = [\"notes\"]").unwrap_err();
        assert!(error.contains("audit.file: is required"), "{error}");
        let error =
            with(&format!("{named}file_bytes_max = 5\nfiles_max = 0\nfyle = 1")).unwrap_err();
        assert!(
            error.contains("3 mistakes") && error.contains("did you mean `audit.file`"),
            "{error}"
        );
    }
}
