//! The object names of an export.
//!
//! ```text
//! <prefix>/AWSDynamoDB/<export id>/_started                 empty
//! <prefix>/AWSDynamoDB/<export id>/manifest-summary.json    and manifest-summary.md5, .checksum
//! <prefix>/AWSDynamoDB/<export id>/manifest-files.json      and manifest-files.md5, .checksum
//! <prefix>/AWSDynamoDB/<export id>/data/<name>.json.gz      of a full export
//! <prefix>/AWSDynamoDB/data/<name>.json.gz                  of an incremental one
//! ```
//!
//! The data files of an Ion export end in `.ion.gz`.
//!
//! # Invariants
//!
//! - A data file's name is derived from the export, the partition and the file number. A restarted
//!   export therefore overwrites its own files, and no other export writes them.
//!
//! Tested below.

use crate::checksum::md5_hex;
use crate::data::OutputFormat;

/// The names of one export's objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportLayout {
    /// The prefix up to and including `AWSDynamoDB/`.
    root: String,
    id: String,
    incremental: bool,
    format: OutputFormat,
}

impl ExportLayout {
    /// The names of an export with this id under the prefix of its request. No name begins with a slash.
    pub fn new(prefix: Option<&str>, id: &str, incremental: bool) -> Self {
        let format = OutputFormat::DynamoDbJson;
        ExportLayout { root: ExportLayout::root(prefix), id: id.to_owned(), incremental, format }
    }

    pub fn with_format(self, format: OutputFormat) -> Self {
        ExportLayout { format, ..self }
    }

    pub fn format(&self) -> OutputFormat {
        self.format
    }

    /// The common prefix of the objects of all exports with this `S3Prefix`.
    pub fn root(prefix: Option<&str>) -> String {
        let prefix = prefix.unwrap_or_default().trim_start_matches('/');
        let slash = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
        format!("{prefix}{slash}AWSDynamoDB/")
    }

    fn in_folder(&self, name: &str) -> String {
        format!("{}{}/{name}", self.root, self.id)
    }

    /// The folder with the manifests, and with the data files of a full export.
    pub fn folder(&self) -> String {
        format!("{}{}", self.root, self.id)
    }

    /// The folder in which an incremental export has its data files, among those of other exports.
    pub fn shared_folder(&self) -> Option<String> {
        self.incremental.then(|| format!("{}data", self.root))
    }

    /// The empty object that proves that the bucket is writable.
    pub fn started_marker_key(&self) -> String {
        self.in_folder("_started")
    }

    /// The summary manifest, which the API calls `ExportManifest`.
    pub fn summary_key(&self) -> String {
        self.in_folder("manifest-summary.json")
    }

    /// The objects with the checksum of [`ExportLayout::summary_key`].
    pub fn summary_checksums(&self) -> [String; 2] {
        self.checksums("manifest-summary")
    }

    /// The list of the data files.
    pub fn files_key(&self) -> String {
        self.in_folder("manifest-files.json")
    }

    /// The objects with the checksum of [`ExportLayout::files_key`].
    pub fn files_checksums(&self) -> [String; 2] {
        self.checksums("manifest-files")
    }

    /// DynamoDB writes `.md5` and AWS's tools read it, whereas its documentation names `.checksum`.
    fn checksums(&self, manifest: &str) -> [String; 2] {
        ["md5", "checksum"].map(|extension| self.in_folder(&format!("{manifest}.{extension}")))
    }

    /// A data file of a partition, numbered from 0.
    pub fn data_key(&self, partition: u64, number: u32) -> String {
        let name = md5_hex(format!("{}/{partition}/{number}", self.id).as_bytes());
        let extension = match self.format {
            OutputFormat::DynamoDbJson => "json",
            OutputFormat::Ion => "ion",
        };
        if self.incremental {
            format!("{}data/{name}.{extension}.gz", self.root)
        } else {
            self.in_folder(&format!("data/{name}.{extension}.gz"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "01700000000123-0000beef";

    #[test]
    fn prefixes_are_joined_by_one_slash() {
        let summary = |prefix| ExportLayout::new(prefix, ID, false).summary_key();
        let expected = "AWSDynamoDB/01700000000123-0000beef/manifest-summary.json";
        assert_eq!(summary(None), expected);
        assert_eq!(summary(Some("")), expected);
        assert_eq!(summary(Some("a/b")), format!("a/b/{expected}"));
        assert_eq!(summary(Some("a/")), format!("a/{expected}"));
        assert_eq!(summary(Some("/a")), format!("a/{expected}"));
        assert_eq!(summary(Some("/")), expected);
    }

    #[test]
    fn data_of_a_full_export_is_its_own_and_of_an_incremental_one_beside_it() {
        let full = ExportLayout::new(Some("p"), ID, false);
        let incremental = ExportLayout::new(Some("p"), ID, true);
        assert!(full.data_key(16, 0).starts_with(&format!("p/AWSDynamoDB/{ID}/data/")));
        assert!(incremental.data_key(16, 0).starts_with("p/AWSDynamoDB/data/"));
        let names = [full.data_key(16, 0), full.data_key(16, 1), full.data_key(17, 0)];
        assert!(names[0] != names[1] && names[0] != names[2] && names[1] != names[2]);
        assert_eq!(full.data_key(16, 0), names[0], "the same again");
        let other = ExportLayout::new(Some("p"), "01700000000123-0000bee0", true);
        assert_ne!(other.data_key(16, 0), incremental.data_key(16, 0));
    }
}
