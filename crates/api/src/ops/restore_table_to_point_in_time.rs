//! RestoreTableToPointInTime.
//!
//! The checks run in DynamoDB's order: the form of the request, the source, whether recovery is
//! enabled, the time, the overrides and the target.
//!
//! # Invariants
//!
//! - Times are compared to the second, as they are displayed. A time in the first or last second of
//!   the window is clamped to the restorable part of that second.
//! - A name stands for the table that had it at the requested time, if that time is archived.
//! - A refused request creates no table.
//!
//! Tested by `point_in_time.txt` and `api_tests/backups.rs`.

use std::sync::Arc;

use meridian_control::region::{DeferredSettings, Refusal, RestoreSource, TableRecord};
use meridian_control::table::TableDefinition;
use meridian_control::time::iso_label;
use meridian_wire::arn::{arn_region, table_arn};
use meridian_wire::{ApiError, Fields, table_name};

use crate::backend::{Backend, ChangeError, TableSize};
use crate::backups::point_in_time;
use crate::backups::point_in_time::{ArchivedTable, NamedTable, Restorable};
use crate::backups::restores::{Overrides, target_exists_error};
use crate::backups::timestamps::timestamp_ms;
use crate::errors::{backend_error, invalid_parameter_error, table_change_error, validation_error};
use crate::indexes::vector_definitions;
use crate::request::context::RequestContext;
use crate::tables::{describe, named_keys, quotas};

/// The requested restore time, in milliseconds since the Unix epoch.
enum RestoreTime {
    Latest,
    At(u64),
}

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let requested = take_request(&mut fields)?;
    let source = find_source(backend, context, &mut fields, &requested).await?;
    let at_ms = resolve_time(&source, backend, &requested).await?;
    let mut definition = Overrides::take(&mut fields)?.applied_to(&source.definition(context))?;
    vector_definitions::check(&definition)?;
    let target = fields.take_text("TargetTableName").unwrap_or_default();
    if let Some(table) = backend.table(&target) {
        return Err(target_exists_error(&target, Some(&table)));
    }
    quotas::check_new(&definition, &context.region)?;
    named_keys::resolve_for_new_table(backend, &context.region, &mut definition)?;
    let from = source.restored_at(context, at_ms);
    let table = match backend.restore_table(&target, definition, from).await {
        Ok(table) => table,
        Err(ChangeError::Region(Refusal::TableExists { .. })) => {
            return Err(target_exists_error(&target, backend.table(&target).as_deref()));
        }
        Err(error) => return Err(table_change_error(error, &target)),
    };
    Ok(describe::encode_response("TableDescription", context, &table, TableSize::default()))
}

fn take_request(fields: &mut Fields) -> Result<RestoreTime, ApiError> {
    let latest = fields.take_flag("UseLatestRestorableTime").unwrap_or(false);
    match (timestamp_ms(fields.take("RestoreDateTime")), latest) {
        (Some(_), true) => Err(validation_error(
            "Invalid Request: Both RestoreDateTime and UseLatestRestorableTime cannot be set for \
             point-in-time restore request. Please specify either RestoreDateTime time or \
             UseLatestRestorableTime",
        )),
        (Some(at_ms), false) => Ok(RestoreTime::At(at_ms)),
        (None, true) => Ok(RestoreTime::Latest),
        (None, false) => Err(validation_error(
            "Invalid Request: Either one of RestoreDateTime or UseLatestRestorableTime must be \
             specified, but not both",
        )),
    }
}

/// The source table of a restore.
enum Source {
    /// A table of this region.
    Local(Arc<TableRecord>),
    /// A table of another region whose archive is in the same object store, or one that had the name earlier.
    Archived { region: String, name: String, table: Box<ArchivedTable> },
}

impl Source {
    fn name(&self) -> &str {
        match self {
            Source::Local(table) => &table.name,
            Source::Archived { name, .. } => name,
        }
    }

    /// The definition of the source table in its own region.
    fn definition(&self, context: &RequestContext) -> TableDefinition {
        match self {
            Source::Local(table) => table.definition.in_region(&context.region),
            Source::Archived { region, table, .. } => table.definition.in_region(region),
        }
    }

    /// The restorable window of the source table.
    async fn window(&self, backend: &dyn Backend) -> Result<Option<Restorable>, ApiError> {
        let table = match self {
            Source::Local(table) => table,
            Source::Archived { table, .. } => return Ok(table.times),
        };
        let recovery = table.own.recovery.ok_or_else(|| {
            ApiError::PointInTimeRecoveryUnavailable(format!(
                "Point in time recovery is not enabled for table '{}'",
                table.name
            ))
        })?;
        point_in_time::restorable_window(backend, table, recovery, None).await
    }

    async fn check_unambiguous(&self, backend: &dyn Backend, at_ms: u64) -> Result<(), ApiError> {
        let period = match self {
            Source::Local(table) => backend.ambiguous_period(None, table.id, at_ms),
            Source::Archived { table, .. } => {
                backend.ambiguous_period(table.owner.clone(), table.id, at_ms)
            }
        };
        match period.await.map_err(crate::errors::backend_error)? {
            Some(period) => Err(ApiError::InvalidRestoreTime(format!(
                "RestoreDateTime '{}' cannot be restored: {period}",
                date(at_ms)
            ))),
            None => Ok(()),
        }
    }

    fn restored_at(&self, context: &RequestContext, at_ms: u64) -> RestoreSource {
        let (owner, region, table) = match self {
            Source::Local(table) => (None, &context.region, table.id),
            Source::Archived { region, table, .. } => (table.owner.clone(), region, table.id),
        };
        RestoreSource {
            table_arn: table_arn(region, self.name()),
            owner,
            table,
            table_name: self.name().to_owned(),
            backup_arn: None,
            backup: None,
            at_ms,
            later: DeferredSettings::default(),
            is_scratch: false,
            job: None,
            test: None,
            complete_ms: None,
        }
    }
}

/// Finds the source table. An ARN of another region refers to the table there if its archive is
/// readable here. Otherwise it can only refer to the local replica of the same global table, because
/// applications still name the old region after a failover.
async fn find_source(
    backend: &dyn Backend,
    context: &RequestContext,
    fields: &mut Fields,
    requested: &RestoreTime,
) -> Result<Source, ApiError> {
    let at_ms = match requested {
        RestoreTime::Latest => None,
        RestoreTime::At(at_ms) => Some(*at_ms),
    };
    let specified = (fields.take_text("SourceTableName"), fields.take_text("SourceTableArn"));
    match specified {
        (Some(_), Some(_)) => Err(validation_error(
            "Invalid Request: Must provide exactly one of: sourceTableArn, sourceTableName",
        )),
        (None, None) => Err(validation_error(
            "The parameter 'TableName' is required but was not present in the request",
        )),
        (Some(name), None) => {
            let found = point_in_time::find_table(backend, &name);
            let table = found.ok_or_else(|| point_in_time::table_not_found_error(&name))?;
            local_source(backend, context, table, at_ms).await
        }
        (None, Some(arn)) => {
            if !arn.starts_with("arn:") {
                return Err(invalid_parameter_error(format!("ARNs must start with 'arn:': {arn}")));
            }
            let name = table_name(&arn);
            let region = arn_region(&arn);
            let other = region.filter(|region| *region != context.region);
            if let Some(region) = other.filter(|region| backend.has_region(region))
                && let Some(source) = archived_source(backend, region, name, at_ms).await?
            {
                return Ok(source);
            }
            let table = point_in_time::find_table(backend, name)
                .ok_or_else(|| ApiError::TableNotFound("Table not found".to_owned()))?;
            match other.filter(|region| !has_replica_in(&table, region)) {
                None => local_source(backend, context, table, at_ms).await,
                Some(region) => Err(ApiError::TableNotFound(format!(
                    "Table not found: the archive of {here} has no table '{name}' of region {region}. \
                     Send the request to that region, or use SourceTableName to restore the table \
                     of that name in {here}",
                    here = context.region
                ))),
            }
        }
    }
}

async fn archived_source(
    backend: &dyn Backend,
    region: &str,
    name: &str,
    at_ms: Option<u64>,
) -> Result<Option<Source>, ApiError> {
    match backend.archived_in(region, name, at_ms).await.map_err(backend_error)? {
        NamedTable::Live => Ok(None),
        NamedTable::Archived(table) => {
            Ok(Some(Source::Archived { region: region.to_owned(), name: name.to_owned(), table }))
        }
        NamedTable::Protected => {
            let at = date(at_ms.unwrap_or_default());
            Err(ApiError::InvalidRestoreTime(format!(
                "RestoreDateTime '{at}' belongs to an earlier table named '{name}', which this operation does not \
                 restore because it or the present table has a resource policy. An operator can run `meridian admin \
                 restore {name} NEW_NAME --at {at} --from-region {region} --in REGION`"
            )))
        }
    }
}

/// A live table, unless another table or an earlier incarnation of the region had its name at `at_ms`.
async fn local_source(
    backend: &dyn Backend,
    context: &RequestContext,
    table: Arc<TableRecord>,
    at_ms: Option<u64>,
) -> Result<Source, ApiError> {
    if at_ms.is_none() {
        return Ok(Source::Local(table));
    }
    let earlier = archived_source(backend, &context.region, &table.name, at_ms).await?;
    Ok(earlier.unwrap_or(Source::Local(table)))
}

fn has_replica_in(table: &TableRecord, region: &str) -> bool {
    table.global.as_ref().is_some_and(|all| all.statuses().any(|(it, _)| it == region))
}

async fn resolve_time(
    source: &Source,
    backend: &dyn Backend,
    requested: &RestoreTime,
) -> Result<u64, ApiError> {
    let window = source.window(backend).await?;
    // This check follows the read of the window, because the window's end is stored after the ambiguous periods that it
    // covers.
    if let RestoreTime::At(at_ms) = requested {
        source.check_unambiguous(backend, *at_ms).await?;
    }
    let window = window.ok_or_else(|| {
        ApiError::PointInTimeRecoveryUnavailable(format!(
            "The archive cannot bring back any time of table '{}' yet. Please retry later",
            source.name()
        ))
    })?;
    clamp_to_window(requested, window)
}

/// Returns the time to restore, clamped to the restorable part of the requested second.
fn clamp_to_window(requested: &RestoreTime, window: Restorable) -> Result<u64, ApiError> {
    match requested {
        RestoreTime::Latest => Ok(window.latest_ms),
        RestoreTime::At(at_ms) if is_within(*at_ms, window) => {
            Ok((*at_ms).clamp(window.earliest_ms, window.latest_ms))
        }
        RestoreTime::At(at_ms) => Err(ApiError::InvalidRestoreTime(format!(
            "RestoreDateTime '{}' must be within EarliestRestorableDateTime '{}' and \
             LatestRestorableDateTime '{}'",
            date(*at_ms),
            date(window.earliest_ms),
            date(window.latest_ms)
        ))),
    }
}

fn is_within(at_ms: u64, window: Restorable) -> bool {
    (window.earliest_ms / 1000..=window.latest_ms / 1000).contains(&(at_ms / 1000))
}

/// Formats a time like `2015-05-20T23:46:10Z`.
fn date(ms: u64) -> String {
    let label = iso_label(ms);
    let seconds = label.split_once('.').map_or(label.as_str(), |(seconds, _)| seconds);
    format!("{seconds}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_out_of_range_or_becomes_what_can_be_restored_of_its_second() {
        let window = Restorable { earliest_ms: 1_770_000_000_123, latest_ms: 1_770_000_001_456 };
        let at = |at_ms| clamp_to_window(&RestoreTime::At(at_ms), window);
        for (requested, restored) in [
            (1_770_000_000_000, 1_770_000_000_123),
            (1_770_000_000_500, 1_770_000_000_500),
            (1_770_000_001_999, 1_770_000_001_456),
        ] {
            assert_eq!(at(requested), Ok(restored));
        }
        assert_eq!(clamp_to_window(&RestoreTime::Latest, window), Ok(window.latest_ms));
        assert!(at(1_769_999_999_999).is_err());
        let text = "RestoreDateTime '2026-02-02T02:40:02Z' must be within \
                    EarliestRestorableDateTime '2026-02-02T02:40:00Z' and LatestRestorableDateTime \
                    '2026-02-02T02:40:01Z'";
        assert_eq!(at(1_770_000_002_000), Err(ApiError::InvalidRestoreTime(text.to_owned())));
    }
}
