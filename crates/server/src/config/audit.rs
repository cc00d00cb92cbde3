//! The section `[audit]` of nodes.
//!
//! # Invariants
//!
//! - A configured file is checked to be writable when the configuration is read.
//!
//! Tested below.

use super::field::{Field, FieldDoc, Reading, doc};
use crate::audit::{self, AuditConfig, FILE_BYTES_MIN};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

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

/// The section as written.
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

pub(super) fn audit(r: &mut Reading, section: Field<RawAudit>) -> Option<AuditConfig> {
    let raw = r.maybe("audit", section)?;
    let unknown: Vec<String> = raw.unknown.keys().map(|name| format!("audit.{name}")).collect();
    r.unknown(unknown.iter());
    let file_bytes_max = r.or(FILE_BYTES_MAX.name, raw.file_bytes_max, FILE_BYTES_DEFAULT);
    if file_bytes_max != 0 {
        r.within(FILE_BYTES_MAX.name, file_bytes_max, FILE_BYTES_MIN..=u64::MAX);
    }
    let files_max = r.or(FILES_MAX.name, raw.files_max, FILES_DEFAULT);
    r.within(FILES_MAX.name, files_max, 1..=1000);
    let tables = r.or(TABLES.name, raw.tables, Vec::new());
    let is_absent = matches!(raw.file, Field::Absent);
    let file = r.maybe(FILE.name, raw.file);
    if is_absent {
        r.problem(FILE.name, "is required in the section [audit]: a path");
    }
    let file = file?;
    if let Err(text) = audit::check(&file) {
        r.file_problem(
            FILE.name,
            &file,
            format!("{text}; it must be a file that this user can write"),
        );
    }
    Some(AuditConfig { file, file_bytes_max, files_max, tables })
}

/// The section as lines of a file that read back as the same.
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
    use crate::config::tests::{PLAIN, node};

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
