//! RestoreTableToPointInTime.
//!
//! The checks run in DynamoDB's order: the form of the request, the source, whether recovery is
//! enabled, the time, the overrides and the target.
//!
//! # Invariants
//!
//! - Times are compared to the second, as they are displayed. A time in the first or last second of
//!   the window is clamped to the restorable part of that second.
//! - A refused request makes no table.
//!
//! Tested by `point_in_time.txt` and `api_tests/backups.rs`.

use std::sync::Arc;

use meridian_control::region::{LaterSettings, Refusal, RestoreSource, TableRecord};
use meridian_control::table::TableDefinition;
use meridian_control::time::iso_label;
use meridian_wire::arn::{arn_region, table_arn};
use meridian_wire::{ApiError, Fields, table_name};

use crate::backend::{Backend, ChangeError, TableSize};
use crate::backups::point_in_time;
use crate::backups::point_in_time::{ArchivedTable, Restorable};
use crate::backups::restores::{Overrides, taken};
use crate::backups::timestamps::milliseconds;
use crate::errors::{backend as unanswered, change, invalid, invalid_parameter};
use crate::indexes::vector_definitions;
use crate::request::context::RequestContext;
use crate::tables::{describe, named_keys, quotas};

/// Which time is asked for, ms since the Unix epoch.
enum Asked {
    Latest,
    At(u64),
}

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let asked = asked(&mut fields)?;
    let source = source(backend, context, &mut fields).await?;
    let at_ms = moment(&source, backend, &asked).await?;
    let mut definition = Overrides::take(&mut fields)?.applied_to(&source.definition(context))?;
    vector_definitions::check(backend, &definition)?;
    let target = fields.take_text("TargetTableName").unwrap_or_default();
    if let Some(table) = backend.table(&target) {
        return Err(taken(&target, Some(&table)));
    }
    quotas::check_new(&definition, &context.region)?;
    named_keys::choose_for(backend, &context.region, &mut definition)?;
    let from = source.restored_at(context, at_ms);
    let table = match backend.restore_table(&target, definition, from).await {
        Ok(table) => table,
        Err(ChangeError::Region(Refusal::TableExists { .. })) => {
            return Err(taken(&target, backend.table(&target).as_deref()));
        }
        Err(error) => return Err(change(error, &target)),
    };
    Ok(describe::answer("TableDescription", context, &table, TableSize::default()))
}

fn asked(fields: &mut Fields) -> Result<Asked, ApiError> {
    let latest = fields.take_flag("UseLatestRestorableTime").unwrap_or(false);
    match (milliseconds(fields.take("RestoreDateTime")), latest) {
        (Some(_), true) => Err(invalid(
            "Invalid Request: Both RestoreDateTime and UseLatestRestorableTime cannot be set for \
             point-in-time restore request. Please specify either RestoreDateTime time or \
             UseLatestRestorableTime",
        )),
        (Some(at_ms), false) => Ok(Asked::At(at_ms)),
        (None, true) => Ok(Asked::Latest),
        (None, false) => Err(invalid(
            "Invalid Request: Either one of RestoreDateTime or UseLatestRestorableTime must be \
             specified, but not both",
        )),
    }
}

/// What is restored.
enum Source {
    /// A table of this region.
    Here(Arc<TableRecord>),
    /// A table of that name of another region, whose archive is in the same object store.
    Elsewhere(String, Box<ArchivedTable>),
}

impl Source {
    fn name(&self) -> &str {
        match self {
            Source::Here(table) => &table.name,
            Source::Elsewhere(name, _) => name,
        }
    }

    /// What it is in its region.
    fn definition(&self, context: &RequestContext) -> TableDefinition {
        match self {
            Source::Here(table) => table.definition.in_region(&context.region),
            Source::Elsewhere(_, table) => table.definition.in_region(&table.owner.region),
        }
    }

    /// Which of its times can be brought back.
    async fn window(&self, backend: &dyn Backend) -> Result<Option<Restorable>, ApiError> {
        let table = match self {
            Source::Here(table) => table,
            Source::Elsewhere(_, table) => return Ok(table.times),
        };
        let recovery = table.own.recovery.ok_or_else(|| {
            ApiError::PointInTimeRecoveryUnavailable(format!(
                "Point in time recovery is not enabled for table '{}'",
                table.name
            ))
        })?;
        point_in_time::window(backend, table, recovery, None).await
    }

    async fn check_resolved(&self, backend: &dyn Backend, at_ms: u64) -> Result<(), ApiError> {
        let period = match self {
            Source::Here(table) => backend.ambiguous_period(None, table.id, at_ms),
            Source::Elsewhere(_, table) => {
                backend.ambiguous_period(Some(table.owner.clone()), table.id, at_ms)
            }
        };
        match period.await.map_err(crate::errors::backend)? {
            Some(period) => Err(ApiError::InvalidRestoreTime(format!(
                "RestoreDateTime '{}' cannot be restored: {period}",
                date(at_ms)
            ))),
            None => Ok(()),
        }
    }

    fn restored_at(&self, context: &RequestContext, at_ms: u64) -> RestoreSource {
        let (owner, region, table) = match self {
            Source::Here(table) => (None, &context.region, table.id),
            Source::Elsewhere(_, table) => {
                (Some(table.owner.clone()), &table.owner.region, table.id)
            }
        };
        RestoreSource {
            table_arn: table_arn(region, self.name()),
            owner,
            table,
            table_name: self.name().to_owned(),
            backup_arn: None,
            backup: None,
            at_ms,
            later: LaterSettings::default(),
            is_scratch: false,
            job: None,
            test: None,
        }
    }
}

/// Finds the source table. An ARN of another region refers to the table there if its archive is
/// readable here. Otherwise it can only refer to the local replica of the same global table, because
/// applications still name the old region after a failover.
async fn source(
    backend: &dyn Backend,
    context: &RequestContext,
    fields: &mut Fields,
) -> Result<Source, ApiError> {
    let stated = (fields.take_text("SourceTableName"), fields.take_text("SourceTableArn"));
    match stated {
        (Some(_), Some(_)) => Err(invalid(
            "Invalid Request: Must provide exactly one of: sourceTableArn, sourceTableName",
        )),
        (None, None) => {
            Err(invalid("The parameter 'TableName' is required but was not present in the request"))
        }
        (Some(name), None) => {
            let found = point_in_time::known(backend, &name);
            found.map(Source::Here).ok_or_else(|| point_in_time::not_found(&name))
        }
        (None, Some(arn)) => {
            if !arn.starts_with("arn:") {
                return Err(invalid_parameter(format!("ARNs must start with 'arn:': {arn}")));
            }
            let (name, region) = (table_name(&arn), arn_region(&arn));
            let other = region.filter(|region| *region != context.region);
            if let Some(region) = other.filter(|region| backend.has_region(region)) {
                let archived = backend.archived_in(region, name).await.map_err(unanswered)?;
                if let Some(archived) = archived {
                    return Ok(Source::Elsewhere(name.to_owned(), Box::new(archived)));
                }
            }
            let table = point_in_time::known(backend, name)
                .ok_or_else(|| ApiError::TableNotFound("Table not found".to_owned()))?;
            match other.filter(|region| !has_replica_in(&table, region)) {
                None => Ok(Source::Here(table)),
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

fn has_replica_in(table: &TableRecord, region: &str) -> bool {
    table.global.as_ref().is_some_and(|all| all.statuses().any(|(it, _)| it == region))
}

async fn moment(source: &Source, backend: &dyn Backend, asked: &Asked) -> Result<u64, ApiError> {
    let window = source.window(backend).await?;
    // After the window, whose end is stored later than the periods that it covers.
    if let Asked::At(at_ms) = asked {
        source.check_resolved(backend, *at_ms).await?;
    }
    let window = window.ok_or_else(|| {
        ApiError::PointInTimeRecoveryUnavailable(format!(
            "The archive cannot bring back any time of table '{}' yet. Please retry later",
            source.name()
        ))
    })?;
    chosen(asked, window)
}

/// The moment that is restored: of the second that is asked for, what can be.
fn chosen(asked: &Asked, window: Restorable) -> Result<u64, ApiError> {
    match asked {
        Asked::Latest => Ok(window.latest_ms),
        Asked::At(at_ms) if within(*at_ms, window) => {
            Ok((*at_ms).clamp(window.earliest_ms, window.latest_ms))
        }
        Asked::At(at_ms) => Err(ApiError::InvalidRestoreTime(format!(
            "RestoreDateTime '{}' must be within EarliestRestorableDateTime '{}' and \
             LatestRestorableDateTime '{}'",
            date(*at_ms),
            date(window.earliest_ms),
            date(window.latest_ms)
        ))),
    }
}

fn within(at_ms: u64, window: Restorable) -> bool {
    (window.earliest_ms / 1000..=window.latest_ms / 1000).contains(&(at_ms / 1000))
}

/// `2015-05-20T23:46:10Z`.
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
        let at = |at_ms| chosen(&Asked::At(at_ms), window);
        for (asked, restored) in [
            (1_770_000_000_000, 1_770_000_000_123),
            (1_770_000_000_500, 1_770_000_000_500),
            (1_770_000_001_999, 1_770_000_001_456),
        ] {
            assert_eq!(at(asked), Ok(restored));
        }
        assert_eq!(chosen(&Asked::Latest, window), Ok(window.latest_ms));
        assert!(at(1_769_999_999_999).is_err());
        let text = "RestoreDateTime '2026-02-02T02:40:02Z' must be within \
                    EarliestRestorableDateTime '2026-02-02T02:40:00Z' and LatestRestorableDateTime \
                    '2026-02-02T02:40:01Z'";
        assert_eq!(at(1_770_000_002_000), Err(ApiError::InvalidRestoreTime(text.to_owned())));
    }
}
