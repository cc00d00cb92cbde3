//! The Contributor Insights settings of tables and global indexes.
//!
//! Tested by `contributor_insights.txt`.

use std::sync::Arc;

use meridian_control::region::{Insights, InsightsMode, TableRecord};
use meridian_control::table::{IndexStatus, TableStatus};
use meridian_wire::ApiError;
use meridian_wire::json::Object;

use crate::backend::Backend;
use crate::errors::{table_not_found_error, validation_error};

/// Finds the table, and checks that the index exists if one is named.
pub fn find_table(
    backend: &dyn Backend,
    name: &str,
    index: Option<&str>,
) -> Result<Arc<TableRecord>, ApiError> {
    let table = backend.table(name).ok_or_else(|| table_not_found_error(name))?;
    match index {
        Some(index) if !is_known(&table, index) => Err(ApiError::ResourceNotFound(format!(
            "Requested resource not found: Index: {index} not found for table: {name}"
        ))),
        Some(_) | None => Ok(table),
    }
}

/// Whether an index exists and, if it is new, has started its backfill.
fn is_known(table: &TableRecord, index: &str) -> bool {
    table
        .global_secondary_indexes()
        .find(|existing| existing.name() == index)
        .is_some_and(|existing| existing.status != IndexStatus::Creating || existing.backfilling)
}

/// Refuses to enable Contributor Insights for a table or index that is still being created.
pub fn check_created(table: &TableRecord, index: Option<&str>) -> Result<(), ApiError> {
    let is_created = match index {
        None => table.status != TableStatus::Creating,
        Some(index) => {
            table.index(index).is_some_and(|existing| existing.status != IndexStatus::Creating)
        }
    };
    if is_created {
        return Ok(());
    }
    let status = if index.is_some() { "IndexStatus" } else { "TableStatus" };
    Err(validation_error(format!(
        "Table or Index is not in a valid state to update Key Access Insights: {status} must be \
         ACTIVE to enable ContributorInsights."
    )))
}

/// The setting of a table or one of its indexes, or `None` if it has never been changed.
pub fn setting_of(table: &TableRecord, index: Option<&str>) -> Option<Insights> {
    match index {
        None => table.own.insights,
        Some(index) => table.own.index_insights.get(index).copied(),
    }
}

/// Writes the members that all Contributor Insights responses share.
pub fn write(
    object: &mut Object<'_>,
    table: &TableRecord,
    index: Option<&str>,
    mode: Option<InsightsMode>,
    status: &str,
) {
    if let Some(mode) = mode {
        object.text("ContributorInsightsMode", mode_name(mode));
    }
    object.text("ContributorInsightsStatus", status);
    if let Some(index) = index {
        object.text("IndexName", index);
    }
    object.text("TableName", &table.name);
}

/// The status once a change has completed.
pub fn final_status(mode: Option<InsightsMode>) -> &'static str {
    if mode.is_some() { "ENABLED" } else { "DISABLED" }
}

fn mode_name(mode: InsightsMode) -> &'static str {
    match mode {
        InsightsMode::AccessedAndThrottledKeys => "ACCESSED_AND_THROTTLED_KEYS",
        InsightsMode::ThrottledKeys => "THROTTLED_KEYS",
    }
}
