//! Export and import jobs: their requests and their outcomes.
//!
//! # Invariants
//!
//! - A job ends once. Later reports about it have no effect.
//! - While a job with a given client token is known, no other job starts with that token.
//! - A table that an import creates is not ACTIVE until the import has filled it, and never if it was aborted.
//!
//! Tested by `jobs_tests.rs`.

use crate::region::RegionState;
use crate::region::command::PartitionPlacement;
use crate::stored;
use crate::table::TableDefinition;
use meridian_base::TableId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

/// How long a job is kept after it has ended (AWS: ListExports and ListImports, 90 days).
pub const JOBS_KEPT_MS: u64 = 90 * 24 * 3600 * 1000;
/// How long a client token stays valid after its job has ended (AWS: `ClientToken`, 8 hours).
pub const TOKEN_KEPT_MS: u64 = 8 * 3600 * 1000;
/// The most exports in progress (AWS: service quotas).
pub const EXPORTS_MAX: usize = 300;
/// The total size of the stored export filters, which every node keeps in memory.
pub const EXPORT_FILTERS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most imports in progress (AWS: service quotas).
pub const IMPORTS_MAX: usize = 50;
/// The most jobs of one kind that are kept. Beyond this, the oldest ended jobs are removed early.
pub const JOBS_KEPT_MAX: usize = 5_000;

/// The id of an export or import: `01700000000123-0000beef`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId {
    /// When the job was requested, ms since the Unix epoch.
    pub at_ms: u64,
    /// Distinguishes the jobs of one millisecond.
    pub random: u32,
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:014}-{:08x}", self.at_ms, self.random)
    }
}

impl FromStr for JobId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = text.split_once('-').and_then(|(at_ms, random)| {
            let random = u32::from_str_radix(random, 16).ok()?;
            Some(JobId { at_ms: at_ms.parse().ok()?, random })
        });
        read.filter(|id| id.to_string() == text).ok_or("not the id of an export or import")
    }
}

impl Serialize for JobId {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'d> Deserialize<'d> for JobId {
    fn deserialize<D: Deserializer<'d>>(d: D) -> Result<Self, D::Error> {
        String::deserialize(d)?.parse().map_err(D::Error::custom)
    }
}

/// Why a job failed: `FailureCode` and `FailureMessage`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub code: String,
    pub message: String,
}

impl Failure {
    const CANCELLED: &str = "Cancelled";

    pub fn cancelled() -> Self {
        let message = "The operation was cancelled by an operator".to_owned();
        Failure { code: Self::CANCELLED.to_owned(), message }
    }

    pub fn is_cancellation(&self) -> bool {
        self.code == Self::CANCELLED
    }
}

/// The location of files in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketLocation {
    pub bucket: String,
    /// The owner of the bucket, if the request names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The common prefix of the object names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// The data that an export contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportScope {
    /// All items at one point in time.
    Full {
        /// The point in time, ms since the Unix epoch; `None` for the time of the request.
        at_ms: Option<u64>,
    },
    /// The items that were written during a period.
    Incremental {
        /// The inclusive start, ms since the Unix epoch.
        from_ms: u64,
        /// The exclusive end; `None` for the time of the request.
        to_ms: Option<u64>,
        /// NEW_AND_OLD_IMAGES, or else NEW_IMAGE.
        old_images: bool,
    },
}

/// `ExportFormat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ExportFormat {
    #[default]
    DynamoDbJson,
    Ion,
}

impl ExportFormat {
    fn is_default(&self) -> bool {
        *self == ExportFormat::default()
    }
}

/// The parameters of ExportTableToPointInTime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportRequest {
    /// `ClientToken`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The destination of the files.
    pub to: BucketLocation,
    /// `S3SseAlgorithm`. It is only stored and returned, because the operator configures the bucket's encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sse_algorithm: Option<String>,
    /// `S3SseKmsKeyId`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sse_key: Option<String>,
    pub scope: ExportScope,
    #[serde(default, skip_serializing_if = "ExportFormat::is_default")]
    pub format: ExportFormat,
    /// `FilterSpecification` in JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportOutcome {
    Completed {
        /// `ItemCount`.
        items: u64,
        /// `BilledSizeBytes`.
        billed_bytes: u64,
        /// The last point in time that the export covers, ms since the Unix epoch; `None` if it was not recorded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last_ms: Option<u64>,
        /// Set if the export may lack the writes that other regions acknowledged after this time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        complete_ms: Option<u64>,
    },
    Failed(Failure),
}

/// An export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportRecord {
    pub id: JobId,
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub table_name: String,
    pub request: ExportRequest,
    /// The end time, ms since the Unix epoch, and the outcome; `None` while the export is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<(u64, ExportOutcome)>,
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub files: ExportFiles,
}

/// What is needed to delete the files of an export if it is aborted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportFiles {
    /// The partitions after which an incremental export names its files, in a folder that it shares.
    pub partitions: BTreeSet<u64>,
    /// The export was aborted, and its files are still to be deleted.
    pub are_abandoned: bool,
}

/// `InputFormat`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportFormat {
    DynamoDbJson,
    Ion,
    Csv {
        /// `Delimiter`.
        delimiter: Option<char>,
        /// `HeaderList`.
        header: Option<Vec<String>>,
    },
}

/// `InputCompressionType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportCompression {
    /// NONE.
    None,
    Gzip,
    Zstd,
}

/// The parameters of ImportTable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRequest {
    /// `ClientToken`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The location of the files.
    pub from: BucketLocation,
    pub format: ImportFormat,
    pub compression: ImportCompression,
    /// The name of the table to create.
    pub table_name: String,
    pub definition: Box<TableDefinition>,
    /// `TableCreationParameters` in JSON, as the client sent them.
    pub parameters: String,
}

/// The progress of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImportCounts {
    /// `ProcessedItemCount`.
    pub processed: u64,
    /// `ImportedItemCount`.
    pub imported: u64,
    /// `ErrorCount`.
    pub errors: u64,
    /// `ProcessedSizeBytes`.
    pub bytes: u64,
}

/// An import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRecord {
    pub id: JobId,
    /// The id that is reserved for the table, which is created later.
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub request: ImportRequest,
    /// The final counts, once all input has been processed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<ImportCounts>,
    /// The failure, which is known before the import ends, because the end waits for the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// The end time, ms since the Unix epoch, and the failure, if any; `None` while the import is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<(u64, Option<Failure>)>,
    /// The counts so far, until `counts` is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<ImportCounts>,
    /// The import ends with `failure` once its table is deleted.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub is_aborted: bool,
}

/// A change of the exports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportCommand {
    /// Starts an export, or returns the export that the same token started.
    Begin {
        /// The id of the export, which includes the current time.
        id: JobId,
        #[serde(with = "stored::id")]
        table: TableId,
        request: ExportRequest,
    },
    End {
        id: JobId,
        at_ms: u64,
        outcome: ExportOutcome,
    },
    /// As `Begin`, but room for its filter is made without removing records.
    Start {
        id: JobId,
        #[serde(with = "stored::id")]
        table: TableId,
        request: ExportRequest,
    },
    /// Records these partitions before their data files are written. Refused once the export has ended.
    Writing {
        id: JobId,
        partitions: BTreeSet<u64>,
    },
    /// Ends a running export, and abandons its files.
    Abort {
        id: JobId,
        at_ms: u64,
        failure: Failure,
    },
    /// The abandoned files are deleted.
    Cleaned {
        id: JobId,
    },
}

/// A change of the imports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportCommand {
    /// Starts an import, or returns the import that the same token started.
    Begin {
        /// The id of the import, which includes the current time.
        id: JobId,
        request: ImportRequest,
    },
    /// Creates the import's table with the status CREATING, or returns it if it exists.
    MakeTable {
        id: JobId,
        /// The table's partitions, in the order of their ranges.
        partitions: Vec<PartitionPlacement>,
        at_ms: u64,
    },
    /// All readable input has been written to the table.
    Filled {
        id: JobId,
        counts: ImportCounts,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<Failure>,
    },
    End {
        id: JobId,
        at_ms: u64,
        failure: Option<Failure>,
    },
    Progress {
        id: JobId,
        counts: ImportCounts,
    },
    /// Begins to delete the import's table. Refused after `Filled`, because the table may then serve.
    Abort {
        id: JobId,
        failure: Failure,
    },
}

/// The exports and imports of a region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Jobs {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exports: BTreeMap<JobId, ExportRecord>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub imports: BTreeMap<JobId, ImportRecord>,
}

/// The properties that all kinds of jobs share.
pub(crate) trait Job {
    fn token(&self) -> Option<&str>;
    fn ended_ms(&self) -> Option<u64>;

    /// Whether the job has this token, and the token has not expired at `at_ms`.
    fn has_token(&self, token: &str, at_ms: u64) -> bool {
        let counts = |ended: u64| at_ms <= ended.saturating_add(TOKEN_KEPT_MS);
        self.token() == Some(token) && self.ended_ms().is_none_or(counts)
    }
}

impl Job for ExportRecord {
    fn token(&self) -> Option<&str> {
        self.request.token.as_deref()
    }

    fn ended_ms(&self) -> Option<u64> {
        self.ended.as_ref().map(|(at_ms, _)| *at_ms)
    }
}

impl Job for ImportRecord {
    fn token(&self) -> Option<&str> {
        self.request.token.as_deref()
    }

    fn ended_ms(&self) -> Option<u64> {
        self.ended.as_ref().map(|(at_ms, _)| *at_ms)
    }
}

/// The newest job that was started with a token that is still valid.
pub(crate) fn find_by_token<'a, J: Job>(
    jobs: &'a BTreeMap<JobId, J>,
    token: Option<&str>,
    at_ms: u64,
) -> Option<&'a J> {
    let token = token?;
    jobs.values().rev().find(|job| job.has_token(token, at_ms))
}

/// Removes the expired jobs, and the oldest ended jobs if there is no room for another job.
pub(crate) fn prune<J: Job>(jobs: &mut BTreeMap<JobId, J>, at_ms: u64) {
    jobs.retain(|_, job| {
        job.ended_ms().is_none_or(|ended| ended.saturating_add(JOBS_KEPT_MS) > at_ms)
    });
    let surplus = (jobs.len() + 1).saturating_sub(JOBS_KEPT_MAX);
    let ended = jobs.iter().filter(|(_, job)| job.ended_ms().is_some());
    let oldest: Vec<JobId> = ended.map(|(id, _)| *id).take(surplus).collect();
    oldest.iter().for_each(|id| drop(jobs.remove(id)));
}

fn before<J>(jobs: &BTreeMap<JobId, J>, after: Option<JobId>) -> impl Iterator<Item = &J> {
    let upto = after.map_or(Bound::Unbounded, Bound::Excluded);
    jobs.range((Bound::Unbounded, upto)).rev().map(|(_, job)| job)
}

pub(super) fn running_count<J: Job>(jobs: &BTreeMap<JobId, J>) -> usize {
    jobs.values().filter(|job| job.ended_ms().is_none()).count()
}

impl Jobs {
    pub fn is_empty(&self) -> bool {
        self.exports.is_empty() && self.imports.is_empty()
    }

    /// Up to `limit` exports that are older than `after`, newest first, optionally of one table only.
    pub fn exports_before(
        &self,
        of: Option<TableId>,
        after: Option<JobId>,
        limit: usize,
    ) -> Vec<ExportRecord> {
        let wanted = |export: &&ExportRecord| of.is_none_or(|table| export.table == table);
        before(&self.exports, after).filter(wanted).take(limit).cloned().collect()
    }

    /// Up to `limit` imports that are older than `after`, newest first, optionally into one table name only.
    pub fn imports_before(
        &self,
        into: Option<&str>,
        after: Option<JobId>,
        limit: usize,
    ) -> Vec<ImportRecord> {
        let wanted =
            |import: &&ImportRecord| into.is_none_or(|name| import.request.table_name == name);
        before(&self.imports, after).filter(wanted).take(limit).cloned().collect()
    }
}

impl RegionState {
    /// The exports and imports.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }
}
