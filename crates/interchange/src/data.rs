//! The data files of an export: lines of DynamoDB JSON or Ion text, compressed with gzip.
//!
//! A full export has `{"Item":{…}}` for each item. An incremental export has, for each key that was written in its
//! period, `{"Metadata":{"WriteTimestampMicros":{"N":"…"}},"Keys":{…},"OldImage":{…},"NewImage":{…}}`. An image is
//! omitted if the item did not exist, and the old image is omitted if the export has only new images. In Ion, these
//! members are inside a struct `Record`.
//!
//! # Invariants
//!
//! - The bytes depend only on the lines, because the gzip header contains no timestamp.
//!
//! Tested below; what it writes is read back in `source/tests.rs`.

use crate::checksum::{checksum, etag};
use crate::ion;
use flate2::Compression;
use flate2::write::GzEncoder;
use meridian_model::Item;
use meridian_wire::write_item;
use std::io::Write as _;

/// The uncompressed size at which a file is finished and the next one begins.
pub const FINISHED_PLAIN_BYTES: u64 = 64 * 1024 * 1024;
/// The compressed size at which a file is also finished, because it is held in memory until it is uploaded.
const FINISHED_COMPRESSED_BYTES: usize = 15 * 1024 * 1024;

/// `ExportFormat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    DynamoDbJson,
    Ion,
}

impl OutputFormat {
    /// The name in the API and in manifests.
    pub fn name(self) -> &'static str {
        match self {
            OutputFormat::DynamoDbJson => "DYNAMODB_JSON",
            OutputFormat::Ion => "ION",
        }
    }
}

/// The change of one key during the period of an incremental export.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    /// When it was last written, in μs since the epoch.
    pub written_micros: u64,
    pub keys: &'a Item,
    /// The previous item; `None` if it did not exist, or if the export omits old images.
    pub old: Option<&'a Item>,
    /// The new item; `None` if it was deleted.
    pub new: Option<&'a Item>,
}

/// A data file that is being written.
pub struct DataFile {
    format: OutputFormat,
    gzip: GzEncoder<Vec<u8>>,
    line: Vec<u8>,
    plain_bytes: u64,
    items: u64,
}

/// A complete data file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finished {
    pub bytes: Vec<u8>,
    pub items: u64,
    /// `md5Checksum`.
    pub md5: String,
    /// `etag`.
    pub etag: String,
}

impl DataFile {
    pub fn new(format: OutputFormat) -> Self {
        let gzip = GzEncoder::new(Vec::new(), Compression::fast());
        DataFile { format, gzip, line: Vec::new(), plain_bytes: 0, items: 0 }
    }

    /// Adds a line of a full export.
    pub fn add_item(&mut self, item: &Item) {
        match self.format {
            OutputFormat::DynamoDbJson => self.member("{", "Item", item),
            OutputFormat::Ion => self.member("$ion_1_0 {", "Item", item),
        }
        self.end_line("}\n");
    }

    /// Adds a line of an incremental export.
    pub fn add_change(&mut self, change: Change<'_>) {
        let micros = change.written_micros;
        let (start, end) = match self.format {
            OutputFormat::DynamoDbJson => {
                (format!(r#"{{"Metadata":{{"WriteTimestampMicros":{{"N":"{micros}"}}}},"#), "}\n")
            }
            OutputFormat::Ion => (
                format!("$ion_1_0 {{Record:{{Metadata:{{WriteTimestampMicros:{micros}.}},"),
                "}}\n",
            ),
        };
        self.member(&start, "Keys", change.keys);
        if let Some(old) = change.old {
            self.member(",", "OldImage", old);
        }
        if let Some(new) = change.new {
            self.member(",", "NewImage", new);
        }
        self.end_line(end);
    }

    pub(crate) fn add_line(&mut self, line: &[u8]) {
        self.line.extend(line);
        self.end_line("\n");
    }

    fn member(&mut self, before: &str, name: &str, item: &Item) {
        let (quote, write): (_, fn(&mut Vec<u8>, &Item)) = match self.format {
            OutputFormat::DynamoDbJson => ("\"", write_item),
            OutputFormat::Ion => ("", ion::write::item),
        };
        write!(self.line, "{before}{quote}{name}{quote}:").expect("writing to a Vec cannot fail");
        write(&mut self.line, item);
    }

    fn end_line(&mut self, end: &str) {
        self.line.extend(end.bytes());
        self.gzip.write_all(&self.line).expect("writing to a Vec cannot fail");
        self.plain_bytes += self.line.len() as u64;
        self.items += 1;
        self.line.clear();
    }

    /// Whether the file has reached a size at which it should be finished.
    pub fn is_full(&self) -> bool {
        self.plain_bytes >= FINISHED_PLAIN_BYTES
            || self.gzip.get_ref().len() >= FINISHED_COMPRESSED_BYTES
    }

    pub fn finish(self) -> Finished {
        let bytes = self.gzip.finish().expect("writing to a Vec cannot fail");
        let md5 = checksum(&bytes);
        let etag = etag(&bytes);
        Finished { bytes, items: self.items, md5, etag }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use meridian_model::AttributeValue;
    use std::io::Read as _;

    fn item(name: &str, value: &str) -> Item {
        Item::from([(name.to_owned(), AttributeValue::S(value.to_owned()))])
    }

    fn lines(file: DataFile) -> (u64, String) {
        let finished = file.finish();
        let mut text = String::new();
        GzDecoder::new(finished.bytes.as_slice()).read_to_string(&mut text).unwrap();
        (finished.items, text)
    }

    #[test]
    fn a_full_export_has_a_line_an_item() {
        let mut file = DataFile::new(OutputFormat::DynamoDbJson);
        file.add_item(&item("pk", "a\nb"));
        file.add_item(&item("pk", "é"));
        let expected = "{\"Item\":{\"pk\":{\"S\":\"a\\nb\"}}}\n{\"Item\":{\"pk\":{\"S\":\"é\"}}}\n";
        assert_eq!(lines(file), (2, expected.to_owned()));
        assert_eq!(lines(DataFile::new(OutputFormat::DynamoDbJson)), (0, String::new()));
    }

    #[test]
    fn an_incremental_export_leaves_out_what_was_not_there() {
        let key = item("pk", "k");
        let old = item("v", "1");
        let new = item("v", "2");
        let change = |old, new| Change { written_micros: 7, keys: &key, old, new };
        let mut file = DataFile::new(OutputFormat::DynamoDbJson);
        file.add_change(change(None, Some(&new)));
        file.add_change(change(Some(&old), Some(&new)));
        file.add_change(change(Some(&old), None));
        let start = r#"{"Metadata":{"WriteTimestampMicros":{"N":"7"}},"Keys":{"pk":{"S":"k"}}"#;
        let old = r#""OldImage":{"v":{"S":"1"}}"#;
        let new = r#""NewImage":{"v":{"S":"2"}}"#;
        let expected = format!("{start},{new}}}\n{start},{old},{new}}}\n{start},{old}}}\n");
        assert_eq!(lines(file), (3, expected));
    }

    #[test]
    fn every_ion_line_is_a_stream_of_its_own() {
        let keys = item("pk", "a\nb");
        let old = item("v", "1");
        let mut file = DataFile::new(OutputFormat::Ion);
        file.add_item(&keys);
        file.add_change(Change { written_micros: 70, keys: &keys, old: Some(&old), new: None });
        let expected = r#"$ion_1_0 {Item:{pk:"a\nb"}}
$ion_1_0 {Record:{Metadata:{WriteTimestampMicros:70.},Keys:{pk:"a\nb"},OldImage:{v:"1"}}}
"#;
        assert_eq!(lines(file), (2, expected.to_owned()));
    }

    #[test]
    fn the_same_lines_are_the_same_bytes() {
        let write = || {
            let mut file = DataFile::new(OutputFormat::DynamoDbJson);
            (0..100).for_each(|n| file.add_item(&item("pk", &n.to_string())));
            file.finish()
        };
        assert_eq!(write(), write());
    }
}
