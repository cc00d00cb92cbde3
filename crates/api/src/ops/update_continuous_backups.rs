//! UpdateContinuousBackups.
//!
//! As in DynamoDB, the change takes effect immediately, and requesting the current setting is not
//! an error. Disabling and re-enabling recovery restarts the recovery window.
//!
//! Tested by `point_in_time.txt` and `api_tests/backups.rs`.

use std::sync::Arc;

use meridian_control::region::{LocalChange, Refusal, TableRecord};
use meridian_control::table::TableStatus;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError};
use crate::backups::point_in_time;
use crate::errors::{change, invalid};
use crate::tables::table_lookup;

/// How many days are kept where nobody says (AWS: point-in-time recovery).
const DAYS: u32 = 35;

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let specification = fields.take_fields("PointInTimeRecoverySpecification");
    let mut specification = specification.ok_or(ApiError::InternalServerError)?;
    let enabled = specification.take_flag("PointInTimeRecoveryEnabled").unwrap_or(false);
    // The constraints keep it between 1 and 35.
    let days = specification.take_number("RecoveryPeriodInDays");
    let days = days.and_then(|days| u32::try_from(days).ok());
    if !enabled && days.is_some() {
        return Err(invalid(
            "Invalid Request: Cannot specify RecoveryPeriodInDays when disabling point-in-time \
             recovery.",
        ));
    }
    // Whoever deletes a table may still say that no backup is to be left of it.
    let going = |table: &Arc<TableRecord>| table.status == TableStatus::Deleting && !enabled;
    let table = point_in_time::known(backend, &name).or_else(|| backend.table(&name).filter(going));
    let table = table.ok_or_else(|| point_in_time::not_found(&name))?;
    if table.status == TableStatus::Creating || enabled && !backend.is_complete(&table).await {
        return Err(point_in_time::being_enabled(&name));
    }
    if enabled && !backend.archives() {
        return Err(point_in_time::no_archive());
    }
    let wanted = LocalChange::Recovery(enabled.then(|| days.unwrap_or(DAYS)));
    let changed = backend.change_own(&name, wanted).await;
    let table = changed.map_err(|error| refused(error, &name))?;
    point_in_time::describe(backend, &table).await
}

fn refused(error: ChangeError, name: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::TableNotFound) => point_in_time::not_found(name),
        ChangeError::Region(Refusal::InUse { status: TableStatus::Creating }) => {
            point_in_time::being_enabled(name)
        }
        ChangeError::Region(Refusal::InUse { status: TableStatus::Deleting }) => {
            point_in_time::not_found(name)
        }
        error @ (ChangeError::Region(_)
        | ChangeError::Global(_)
        | ChangeError::ProtectedThere(_)
        | ChangeError::SilentThere(_)
        | ChangeError::ReplicationPaused(_)
        | ChangeError::Backend(_)) => change(error, name),
    }
}
