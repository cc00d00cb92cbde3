//! UpdateContinuousBackups.
//!
//! As in DynamoDB, the change takes effect immediately, and requesting the current setting is not
//! an error. Disabling and re-enabling recovery restarts the recovery window. A request cannot
//! disable or shorten the recovery that a backup plan keeps.
//!
//! Tested by `point_in_time.txt`, `api_tests/backups.rs` and `cluster_tests/backup/plans.rs`.

use std::sync::Arc;

use meridian_control::backup_plan::RequiredRecovery;
use meridian_control::region::{LocalChange, Refusal, TableRecord};
use meridian_control::table::TableStatus;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ChangeError};
use crate::backups::point_in_time;
use crate::errors::{table_change_error, validation_error};
use crate::tables::table_lookup;

/// The default recovery period (AWS: point-in-time recovery).
const DEFAULT_RECOVERY_DAYS: u32 = 35;

pub async fn run(backend: &dyn Backend, mut fields: Fields) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let specification = fields.take_fields("PointInTimeRecoverySpecification");
    let mut specification = specification.ok_or(ApiError::InternalServerError)?;
    let enabled = specification.take_flag("PointInTimeRecoveryEnabled").unwrap_or(false);
    // The constraints keep the period between 1 and 35 days.
    let days = specification.take_number("RecoveryPeriodInDays");
    let days = days.and_then(|days| u32::try_from(days).ok());
    if !enabled && days.is_some() {
        return Err(validation_error(
            "Invalid Request: Cannot specify RecoveryPeriodInDays when disabling point-in-time \
             recovery.",
        ));
    }
    // Recovery can still be disabled while a table is being deleted, so that no system backup remains.
    let is_disabling_while_deleting =
        |table: &Arc<TableRecord>| table.status == TableStatus::Deleting && !enabled;
    let table = point_in_time::find_table(backend, &name)
        .or_else(|| backend.table(&name).filter(is_disabling_while_deleting));
    let table = table.ok_or_else(|| point_in_time::table_not_found_error(&name))?;
    if table.status == TableStatus::Creating || enabled && !backend.is_complete(&table).await {
        return Err(point_in_time::backups_not_ready_error(&name));
    }
    if enabled && !backend.has_archive() {
        return Err(point_in_time::no_archive_error());
    }
    let requested_days = enabled.then(|| days.unwrap_or(DEFAULT_RECOVERY_DAYS));
    let wanted = LocalChange::Recovery(allowed_days(backend, &table, requested_days)?);
    let changed = backend.change_local_settings(&name, wanted).await;
    let table = changed.map_err(|error| recovery_change_error(error, &name))?;
    point_in_time::describe(backend, &table).await
}

/// Raises a period to that of the table's backup plans, and refuses `None`, which would discard their history.
fn allowed_days(
    backend: &dyn Backend,
    table: &TableRecord,
    requested_days: Option<u32>,
) -> Result<Option<u32>, ApiError> {
    let Some(RequiredRecovery { plan, days }) = backend.required_recovery(table) else {
        return Ok(requested_days);
    };
    match requested_days {
        Some(requested) => Ok(Some(requested.max(days))),
        None => Err(validation_error(format!(
            "Point-in-time recovery cannot be disabled for table {}, because backup plan {plan} keeps its \
             history for {days} days. An operator must first exclude the table from that plan, or pause the plan.",
            table.name
        ))),
    }
}

fn recovery_change_error(error: ChangeError, name: &str) -> ApiError {
    match error {
        ChangeError::Region(Refusal::TableNotFound) => point_in_time::table_not_found_error(name),
        ChangeError::Region(Refusal::InUse { status: TableStatus::Creating }) => {
            point_in_time::backups_not_ready_error(name)
        }
        ChangeError::Region(Refusal::InUse { status: TableStatus::Deleting }) => {
            point_in_time::table_not_found_error(name)
        }
        error @ (ChangeError::Region(_)
        | ChangeError::Global(_)
        | ChangeError::ReplicaDeletionProtected(_)
        | ChangeError::RegionTooSmall { .. }
        | ChangeError::ReplicaUnreachable(_)
        | ChangeError::ReplicationPaused(_)
        | ChangeError::Backend(_)) => table_change_error(error, name),
    }
}
