//! The output of a bulk put. All files are JSON Lines, below `<prefix>/AWSDynamoDB/BulkOperation/`:
//!
//! ```text
//! <account>:<id>/_started
//! <account>:<id>/manifest-files.json
//! <account>:<id>-0/output/errors/output-00000.json.gz
//! <account>:<id>-0/output/condition-check-failures/output-00000.json.gz
//! ```
//!
//! Tested by `cluster_tests/backup/bulk_puts` of `meridian-node`.

use crate::data::{DataFile, OutputFormat};
use crate::layout::ExportLayout;
use meridian_model::Item;
use meridian_wire::arn::ACCOUNT_ID;
use meridian_wire::json::{Array, Object, number, string};
use meridian_wire::write_item;

/// The object names of one operation's output.
pub struct BulkLayout {
    folder: String,
}

impl BulkLayout {
    pub fn new(prefix: Option<&str>, id: &str) -> Self {
        BulkLayout { folder: format!("{}{ACCOUNT_ID}:{id}", BulkLayout::root(prefix)) }
    }

    /// The common prefix of the output of all operations with this `S3KeyPrefix`.
    pub fn root(prefix: Option<&str>) -> String {
        ExportLayout::root(prefix) + "BulkOperation/"
    }

    /// Whether an object is the output of any operation.
    pub fn is_output(key: &str) -> bool {
        key.contains(&BulkLayout::root(None))
    }

    /// The empty object that proves that the bucket is writable.
    pub fn started_marker_key(&self) -> String {
        format!("{}/_started", self.folder)
    }

    pub fn manifest_key(&self) -> String {
        format!("{}/manifest-files.json", self.folder)
    }

    pub fn errors_key(&self, file: u64) -> String {
        self.report("errors", file)
    }

    pub fn condition_failures_key(&self, file: u64) -> String {
        self.report("condition-check-failures", file)
    }

    fn report(&self, kind: &str, file: u64) -> String {
        format!("{}-0/output/{kind}/output-{file:05}.json.gz", self.folder)
    }
}

/// A line of a report: a row that was not written.
pub struct RejectedRow<'a> {
    pub source_arn: &'a str,
    pub index: u64,
    pub message: &'a str,
    pub new: Option<&'a Item>,
    pub old: Option<&'a Item>,
}

impl RejectedRow<'_> {
    /// Appends this row to a report, and creates the report's file if there is none yet.
    pub fn add_to(&self, file: &mut Option<DataFile>) {
        let mut line = Vec::new();
        let mut object = Object::open(&mut line);
        let mut location = Object::open(object.key("itemLocation"));
        location.text("inputSourceArn", self.source_arn).number("itemIndex", self.index);
        location.close();
        let mut messages = Array::open(object.key("errorMessages"));
        string(messages.element(), self.message);
        messages.close();
        for (name, image) in [("newImage", self.new), ("oldImage", self.old)] {
            if let Some(image) = image {
                write_item(object.key(name), image);
            }
        }
        object.close();
        file.get_or_insert_with(|| DataFile::new(OutputFormat::DynamoDbJson)).add_line(&line);
    }
}

/// How many rows of an input object were processed, counted from its first row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessedRows {
    Fully(u64),
    Partially(u64),
    /// The object was deleted after it had been listed.
    Unavailable,
}

/// Appends the line about one input object to a manifest.
pub fn add_manifest_line(
    out: &mut Vec<u8>,
    source_arn: &str,
    etag: &str,
    processed: ProcessedRows,
) {
    let mut line = Object::open(out);
    line.text("inputSourceArn", source_arn).text("etag", etag.trim_matches('"'));
    let mut ranges = Array::open(line.key("processedRanges"));
    let (status, rows) = match processed {
        ProcessedRows::Fully(rows) => ("FULLY_PROCESSED", rows),
        ProcessedRows::Partially(0) => ("NOT_PROCESSED", 0),
        ProcessedRows::Partially(rows) => ("PARTIALLY_PROCESSED", rows),
        ProcessedRows::Unavailable => ("NOT_AVAILABLE", 0),
    };
    if let Some(last) = rows.checked_sub(1) {
        let mut range = Array::open(ranges.element());
        number(range.element(), 0);
        number(range.element(), last);
        range.close();
    }
    ranges.close();
    line.text("fileProcessingStatus", status);
    line.close();
    out.push(b'\n');
}
