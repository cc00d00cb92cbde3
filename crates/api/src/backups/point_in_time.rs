//! The API's view of archives: the restorable times of a table and how they are reported.
//!
//! # Invariants
//!
//! - Only restorable times are reported. While there are none, both bounds are omitted.
//!
//! Tested below, by `point_in_time.txt` and by `api_tests/backups.rs` of `meridian-node`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::TableId;
use meridian_control::region::{ArchiveOwner, BackupAddress, BackupRecord, Recovery, TableRecord};
use meridian_control::table::{TableDefinition, TableStatus};
use meridian_control::time::iso_label;
use meridian_wire::ApiError;
use meridian_wire::json::Object;

use crate::backend::Backend;
use crate::errors::backend_error;

/// Length of a day, ms.
const DAY_MS: u64 = 24 * 3600 * 1000;

/// How long a description waits for the archive. This is below the 1.5 s after which a router stops
/// waiting for a node.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The window of times to which the archive can restore a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restorable {
    /// The earliest restorable time, in ms since the Unix epoch.
    pub earliest_ms: u64,
    /// The latest restorable time, in ms since the Unix epoch.
    pub latest_ms: u64,
}

/// A period to which an archive cannot restore, because the clocks were set back and the writes of
/// that period have later commit times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AmbiguousPeriod {
    pub from_ms: u64,
    /// The exclusive end of the period.
    pub until_ms: u64,
}

impl AmbiguousPeriod {
    pub fn contains(self, at_ms: u64) -> bool {
        (self.from_ms..self.until_ms).contains(&at_ms)
    }
}

/// The error message for a time within the period.
impl fmt::Display for AmbiguousPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the clocks were set back, so the archive cannot tell when the writes between {}Z and {}Z were made; \
             choose a time outside that period",
            iso_label(self.from_ms),
            iso_label(self.until_ms)
        )
    }
}

/// A table of another region, or one that had a name earlier, as the archive records it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedTable {
    /// The owner of the archive; `None` for the one that this region writes.
    pub owner: Option<ArchiveOwner>,
    pub id: TableId,
    pub definition: TableDefinition,
    /// The restorable window, or `None` if no time is restorable yet.
    pub times: Option<Restorable>,
}

/// The table that a name stands for in a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamedTable {
    /// This region's live table, if any. The archive has no other.
    Live,
    Archived(Box<ArchivedTable>),
    /// An earlier table of the name, which the API does not restore because of a resource policy.
    Protected,
}

/// A backup that this region made before it was rebuilt, as the archive records it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EarlierBackup {
    pub address: BackupAddress,
    pub record: BackupRecord,
    /// False for a backup whose description has no facts, and whose creation time may be recorded slightly late.
    pub is_label_exact: bool,
}

/// Finds a table for a backup operation. Ignores tables that are being restored or deleted.
pub fn find_table(backend: &dyn Backend, name: &str) -> Option<Arc<TableRecord>> {
    backend.table(name).filter(|table| match table.status {
        TableStatus::Active | TableStatus::Updating => true,
        TableStatus::Creating => table.restore.is_none(),
        TableStatus::Deleting => false,
    })
}

/// The error of a backup operation for an unknown table.
pub fn table_not_found_error(name: &str) -> ApiError {
    ApiError::TableNotFound(format!("Table not found: {name}"))
}

/// The error for a table that is too new to be backed up.
pub fn backups_not_ready_error(name: &str) -> ApiError {
    ApiError::ContinuousBackupsUnavailable(format!(
        "Backups are being enabled for the table: {name}. Please retry later"
    ))
}

/// Returns the restorable window of a table, limited to the recovery period.
///
/// Fails if the archive cannot be read, or if reading it takes longer than `within`.
pub async fn restorable_window(
    backend: &dyn Backend,
    table: &TableRecord,
    recovery: Recovery,
    within: Option<Duration>,
) -> Result<Option<Restorable>, ApiError> {
    let Some(archived) = backend.restorable(table, within).await.map_err(backend_error)? else {
        return Ok(None);
    };
    Ok(limit_to_recovery_period(archived, recovery, backend.now_ms()))
}

/// Limits the archived window to the recovery period and to the time since recovery was enabled.
fn limit_to_recovery_period(
    archived: Restorable,
    recovery: Recovery,
    now_ms: u64,
) -> Option<Restorable> {
    let kept_from = now_ms.saturating_sub(u64::from(recovery.days) * DAY_MS);
    let earliest_ms = archived.earliest_ms.max(recovery.since_ms).max(kept_from);
    let window = Restorable { earliest_ms, latest_ms: archived.latest_ms };
    (window.earliest_ms <= window.latest_ms).then_some(window)
}

/// Returns a response with a `ContinuousBackupsDescription`. As in DynamoDB, its status is always ENABLED.
pub async fn describe(backend: &dyn Backend, table: &TableRecord) -> Result<Vec<u8>, ApiError> {
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut description = Object::open(response.key("ContinuousBackupsDescription"));
    description.text("ContinuousBackupsStatus", "ENABLED");
    let mut json = Object::open(description.key("PointInTimeRecoveryDescription"));
    match table.own.recovery {
        None => {
            json.text("PointInTimeRecoveryStatus", "DISABLED");
        }
        Some(recovery) => {
            // If this node has never read the archive, the times are omitted, but recovery is still reported as
            // enabled.
            let times = restorable_window(backend, table, recovery, Some(DESCRIBE_TIMEOUT)).await;
            if let Ok(Some(window)) = times {
                // As in DynamoDB, the times are truncated to seconds.
                json.number("EarliestRestorableDateTime", window.earliest_ms / 1000);
                json.number("LatestRestorableDateTime", window.latest_ms / 1000);
            }
            json.text("PointInTimeRecoveryStatus", "ENABLED");
            json.number("RecoveryPeriodInDays", u64::from(recovery.days));
        }
    }
    json.close();
    description.close();
    response.close();
    Ok(out)
}

/// The error for a server without an archive.
pub fn no_archive_error() -> ApiError {
    ApiError::ContinuousBackupsUnavailable(
        "This server keeps no archive, from which a table could be recovered. The setting \
         archive_dir in the configuration of its nodes turns one on."
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_shown_of_before_recovery_was_on_or_of_longer_than_is_kept() {
        let now_ms = 100 * DAY_MS;
        let archived = Restorable { earliest_ms: 1, latest_ms: now_ms - 5 };
        let earliest = |since_ms, days| {
            let kept = limit_to_recovery_period(archived, Recovery { since_ms, days }, now_ms);
            kept.map(|window| window.earliest_ms)
        };
        assert_eq!(earliest(now_ms - DAY_MS, 35), Some(now_ms - DAY_MS));
        assert_eq!(earliest(7, 35), Some(now_ms - 35 * DAY_MS));
        assert_eq!(earliest(now_ms, 35), None, "it has nothing since then");
    }
}
