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
use meridian_control::region::{ArchiveOwner, Recovery, TableRecord};
use meridian_control::table::{TableDefinition, TableStatus};
use meridian_control::time::iso_label;
use meridian_wire::ApiError;
use meridian_wire::json::Object;

use crate::backend::Backend;
use crate::errors::backend as unanswered;

/// Length of a day, ms.
const DAY_MS: u64 = 24 * 3600 * 1000;

/// How long a table's description waits for the archive: a router gives a node up after 1.5 s.
const SHOWN_WITHIN: Duration = Duration::from_secs(1);

/// Which times of a table the archive can bring back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restorable {
    /// The earliest, ms since the Unix epoch.
    pub earliest_ms: u64,
    /// The latest, ms since the Unix epoch.
    pub latest_ms: u64,
}

/// Times that an archive cannot resolve, because the writes that were made then have later commit times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AmbiguousPeriod {
    pub from_ms: u64,
    /// The first time that can be resolved again.
    pub until_ms: u64,
}

impl AmbiguousPeriod {
    pub fn contains(self, at_ms: u64) -> bool {
        (self.from_ms..self.until_ms).contains(&at_ms)
    }
}

/// Why a time is refused.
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

/// A table of another region, as that region's archive has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedTable {
    /// Whose archive it is.
    pub owner: ArchiveOwner,
    pub id: TableId,
    pub definition: TableDefinition,
    /// Which times can be brought back; none while there is none.
    pub times: Option<Restorable>,
}

/// Finds a table that the backup operations know: neither being restored nor being deleted.
pub fn known(backend: &dyn Backend, name: &str) -> Option<Arc<TableRecord>> {
    backend.table(name).filter(|table| match table.status {
        TableStatus::Active | TableStatus::Updating => true,
        TableStatus::Creating => table.restore.is_none(),
        TableStatus::Deleting => false,
    })
}

/// Says that the backup operations know no such table.
pub fn not_found(name: &str) -> ApiError {
    ApiError::TableNotFound(format!("Table not found: {name}"))
}

/// Says that a table is too new to be backed up.
pub fn being_enabled(name: &str) -> ApiError {
    ApiError::ContinuousBackupsUnavailable(format!(
        "Backups are being enabled for the table: {name}. Please retry later"
    ))
}

/// Returns what can be restored of a table with this recovery: what the archive has, of the days kept.
///
/// Error: the archive cannot be read, or not within that time.
pub async fn window(
    backend: &dyn Backend,
    table: &TableRecord,
    recovery: Recovery,
    within: Option<Duration>,
) -> Result<Option<Restorable>, ApiError> {
    let Some(archived) = backend.restorable(table, within).await.map_err(unanswered)? else {
        return Ok(None);
    };
    Ok(kept(archived, recovery, backend.now_ms()))
}

/// What is shown of what the archive has: since recovery was turned on, and for as many days as are kept.
fn kept(archived: Restorable, recovery: Recovery, now_ms: u64) -> Option<Restorable> {
    let kept_from = now_ms.saturating_sub(u64::from(recovery.days) * DAY_MS);
    let earliest_ms = archived.earliest_ms.max(recovery.since_ms).max(kept_from);
    let window = Restorable { earliest_ms, latest_ms: archived.latest_ms };
    (window.earliest_ms <= window.latest_ms).then_some(window)
}

/// Answers with `ContinuousBackupsDescription`. Its status is ENABLED on every table of the service.
pub async fn describe(backend: &dyn Backend, table: &TableRecord) -> Result<Vec<u8>, ApiError> {
    let mut out = Vec::new();
    let mut answer = Object::open(&mut out);
    let mut description = Object::open(answer.key("ContinuousBackupsDescription"));
    description.text("ContinuousBackupsStatus", "ENABLED");
    let mut shown = Object::open(description.key("PointInTimeRecoveryDescription"));
    match table.own.recovery {
        None => {
            shown.text("PointInTimeRecoveryStatus", "DISABLED");
        }
        Some(recovery) => {
            // An archive that this node could never read has no dates to show; recovery is on all the same.
            let times = window(backend, table, recovery, Some(SHOWN_WITHIN)).await;
            if let Ok(Some(window)) = times {
                // As on the service, to the second.
                shown.number("EarliestRestorableDateTime", window.earliest_ms / 1000);
                shown.number("LatestRestorableDateTime", window.latest_ms / 1000);
            }
            shown.text("PointInTimeRecoveryStatus", "ENABLED");
            shown.number("RecoveryPeriodInDays", u64::from(recovery.days));
        }
    }
    shown.close();
    description.close();
    answer.close();
    Ok(out)
}

/// Says that there is no archive.
pub fn no_archive() -> ApiError {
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
            let kept = kept(archived, Recovery { since_ms, days }, now_ms);
            kept.map(|window| window.earliest_ms)
        };
        assert_eq!(earliest(now_ms - DAY_MS, 35), Some(now_ms - DAY_MS));
        assert_eq!(earliest(7, 35), Some(now_ms - 35 * DAY_MS));
        assert_eq!(earliest(now_ms, 35), None, "it has nothing since then");
    }
}
