//! The files that an export writes and an import reads, in the formats that AWS publishes for
//! DynamoDB and Amazon S3.
//!
//! This crate does no I/O. It produces object names and bytes, and consumes bytes.
//!
//! # Invariants
//!
//! - The data files and manifests of an export depend only on the exported data, so writing them
//!   again produces the same bytes.
//! - [`ObjectReader`] reads back exactly what [`DataFile`] writes.
//! - External input never causes a panic, and memory use is bounded regardless of the compression
//!   ratio.
//!
//! Tested beside the code, and by an independent Python reader in `tests/sdk/exported.py`.

mod bulk_output;
mod bulk_row;
mod checksum;
mod data;
mod decode;
mod ion;
mod layout;
mod manifest;
mod report;
mod rows;
mod source;

pub use bulk_output::{BulkLayout, ProcessedRows, RejectedRow, add_manifest_line};
pub use checksum::{checksum, etag};
pub use data::{Change, DataFile, FINISHED_PLAIN_BYTES, Finished, OutputFormat};
pub use layout::ExportLayout;
pub use manifest::{Exported, FileEntry, Summary, files_manifest};
pub use report::{ErrorReport, IMPORT_ERRORS_FOLDER, REPORTED_MAX, report_key};
pub use rows::{Row, RowCondition, RowError};
pub use source::{Compression, CsvOptions, Format, ObjectReader, check_header};
