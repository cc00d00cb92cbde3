//! The manifests of an export: what was exported, and where it is stored.
//!
//! Tested below against the members that AWS documents, and by `tests/sdk/exported.py`.

use crate::data::{Finished, OutputFormat};
use meridian_wire::json::Object;

/// The `version` in the summary of a full export; the next constant is that of an incremental export.
const FULL_VERSION: &str = "2020-06-30";
const INCREMENTAL_VERSION: &str = "2023-08-01";

/// The contents of an export. Times are in ISO 8601.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exported<'a> {
    /// All items at one point in time.
    Full { at: &'a str },
    /// The writes of a period.
    Incremental {
        /// The inclusive start of the period.
        from: &'a str,
        /// The exclusive end of the period.
        to: &'a str,
        /// `NEW_IMAGE` or `NEW_AND_OLD_IMAGES`.
        view: &'a str,
    },
}

/// `manifest-summary.json`; times in ISO 8601.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary<'a> {
    pub export_arn: &'a str,
    /// When the export was requested.
    pub started: &'a str,
    /// When the export was completed.
    pub ended: &'a str,
    pub table_arn: &'a str,
    /// The table's id, as DescribeTable shows it.
    pub table_id: &'a str,
    pub exported: Exported<'a>,
    pub format: OutputFormat,
    pub bucket: &'a str,
    /// The prefix of the request.
    pub prefix: Option<&'a str>,
    /// `S3SseAlgorithm`.
    pub sse_algorithm: &'a str,
    /// `S3SseKmsKeyId`.
    pub sse_key: Option<&'a str>,
    /// The name of the list of data files.
    pub files_key: &'a str,
    /// `BilledSizeBytes`.
    pub billed_bytes: u64,
    /// The total number of lines in the data files.
    pub items: u64,
}

fn text_or_null(object: &mut Object<'_>, key: &str, value: Option<&str>) {
    match value {
        Some(value) => drop(object.text(key, value)),
        None => object.key(key).extend_from_slice(b"null"),
    }
}

impl Summary<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024);
        let mut object = Object::open(&mut out);
        let version = match self.exported {
            Exported::Full { .. } => FULL_VERSION,
            Exported::Incremental { .. } => INCREMENTAL_VERSION,
        };
        object.text("version", version);
        object.text("exportArn", self.export_arn);
        object.text("startTime", self.started);
        object.text("endTime", self.ended);
        object.text("tableArn", self.table_arn);
        object.text("tableId", self.table_id);
        match self.exported {
            Exported::Full { at } => drop(object.text("exportTime", at)),
            Exported::Incremental { from, to, .. } => {
                object.text("exportFromTime", from).text("exportToTime", to);
            }
        }
        object.text("s3Bucket", self.bucket);
        text_or_null(&mut object, "s3Prefix", self.prefix);
        object.text("s3SseAlgorithm", self.sse_algorithm);
        text_or_null(&mut object, "s3SseKmsKeyId", self.sse_key);
        object.text("manifestFilesS3Key", self.files_key);
        object.number("billedSizeBytes", self.billed_bytes);
        object.number("itemCount", self.items);
        object.text("outputFormat", self.format.name());
        match self.exported {
            Exported::Full { .. } => drop(object.text("exportType", "FULL_EXPORT")),
            Exported::Incremental { view, .. } => {
                object.text("outputView", view).text("exportType", "INCREMENTAL_EXPORT");
            }
        }
        object.close();
        out
    }
}

/// The entry of a data file in `manifest-files.json`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    pub key: String,
    pub items: u64,
    /// `md5Checksum`.
    pub md5: String,
    /// `etag`.
    pub etag: String,
}

impl FileEntry {
    /// The entry of a file that is stored under `key`.
    pub fn of(key: String, file: &Finished) -> Self {
        FileEntry { key, items: file.items, md5: file.md5.clone(), etag: file.etag.clone() }
    }
}

/// The contents of `manifest-files.json`, with one line for each file.
pub fn files_manifest(files: &[FileEntry]) -> Vec<u8> {
    let mut out = Vec::new();
    for file in files {
        let mut object = Object::open(&mut out);
        object.number("itemCount", file.items);
        object.text("md5Checksum", &file.md5).text("etag", &file.etag);
        object.text("dataFileS3Key", &file.key);
        object.close();
        out.push(b'\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read(exported: Exported<'_>, prefix: Option<&str>) -> Value {
        let summary = Summary {
            export_arn: "arn:export",
            started: "2020-11-04T07:28:34.028Z",
            ended: "2020-11-04T07:33:43.897Z",
            table_arn: "arn:table",
            table_id: "12345a12",
            exported,
            format: OutputFormat::DynamoDbJson,
            bucket: "bucket",
            prefix,
            sse_algorithm: "AES256",
            sse_key: None,
            files_key: "AWSDynamoDB/x/manifest-files.json",
            billed_bytes: 0,
            items: 8,
        };
        serde_json::from_slice(&summary.encode()).unwrap()
    }

    #[test]
    fn a_full_summary_has_the_members_that_are_documented() {
        let expected = json!({
            "version": "2020-06-30",
            "exportArn": "arn:export",
            "startTime": "2020-11-04T07:28:34.028Z",
            "endTime": "2020-11-04T07:33:43.897Z",
            "tableArn": "arn:table",
            "tableId": "12345a12",
            "exportTime": "2020-11-04T07:28:34.028Z",
            "s3Bucket": "bucket",
            "s3Prefix": "2020-Nov",
            "s3SseAlgorithm": "AES256",
            "s3SseKmsKeyId": null,
            "manifestFilesS3Key": "AWSDynamoDB/x/manifest-files.json",
            "billedSizeBytes": 0,
            "itemCount": 8,
            "outputFormat": "DYNAMODB_JSON",
            "exportType": "FULL_EXPORT",
        });
        let full = Exported::Full { at: "2020-11-04T07:28:34.028Z" };
        assert_eq!(read(full, Some("2020-Nov")), expected);
        assert_eq!(read(full, None)["s3Prefix"], Value::Null);
    }

    #[test]
    fn an_incremental_summary_has_two_times_and_a_view() {
        let exported = Exported::Incremental { from: "a", to: "b", view: "NEW_AND_OLD_IMAGES" };
        let summary = read(exported, None);
        assert_eq!(summary["version"], "2023-08-01");
        assert_eq!(summary["exportType"], "INCREMENTAL_EXPORT");
        assert_eq!(
            (&summary["exportFromTime"], &summary["exportToTime"]),
            (&json!("a"), &json!("b"))
        );
        assert_eq!(summary["outputView"], "NEW_AND_OLD_IMAGES");
        assert!(summary.get("exportTime").is_none());
    }

    #[test]
    fn files_are_listed_a_line_each() {
        let entry = |key: &str| FileEntry {
            key: key.to_owned(),
            items: 8,
            md5: "sQMSpEILNgoQmarvDFonGQ==".to_owned(),
            etag: "af83d6f217c19b8b0fff8023d8ca4716-1".to_owned(),
        };
        let line = |key: &str| {
            format!(
                "{{\"itemCount\":8,\"md5Checksum\":\"sQMSpEILNgoQmarvDFonGQ==\",\"etag\":\
                 \"af83d6f217c19b8b0fff8023d8ca4716-1\",\"dataFileS3Key\":\"{key}\"}}\n"
            )
        };
        let listed = files_manifest(&[entry("a"), entry("b")]);
        assert_eq!(String::from_utf8(listed).unwrap(), line("a") + &line("b"));
        assert_eq!(files_manifest(&[]), b"");
    }
}
