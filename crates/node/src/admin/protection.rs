//! Lists the protections of the region's tables, and adds to them: replicas, point-in-time recovery and backups.
//!
//! # Invariants
//!
//! - One command of the global group adds a replica and offers it its settings, so it never serves without them.
//! - No call reduces a protection. Adding a replica or recovery again changes nothing.
//!
//! Tested by `tests/operations/security/test_protect.py`.

use crate::node::Node;
use meridian_admin::Empty;
use meridian_admin::backend::AdminError;
use meridian_admin::protection::RECOVERY_DAYS_MAX;
use meridian_admin::types::{
    AddReplicaRequest, Backup, CopyProtections, CreateBackupRequest, KeepRecoveryRequest,
    ProtectionsQuery, RegionProtections, RestorableWindow, TableReplica,
};
use meridian_api::backend::{Backend, ChangeError};
use meridian_api::backups::point_in_time::restorable_window;
use meridian_backup::plans::changes::describe_backup;
use meridian_control::global;
use meridian_control::region::{Command, LocalChange, RegionState, TableRecord};
use meridian_control::regional_settings::RegionalSettings;
use meridian_control::replica_settings::ReplicaOverrides;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_control::table_selector::{consists_of, matches};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_runtime as rt;
use meridian_wire::arn::table_arn;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long one listing reads the archive. This is shorter than the time for which the command line waits.
const WINDOWS_TIMEOUT: Duration = Duration::from_secs(3);
/// As for CreateBackup.
const BACKUP_NAME_BYTES: RangeInclusive<usize> = 3..=255;

pub(super) async fn list(
    node: &Node,
    query: ProtectionsQuery,
) -> Result<RegionProtections, AdminError> {
    let state = node.context.await_region_quorum().await?;
    let pattern = query.tables.as_deref().unwrap_or("*");
    let began = rt::now();
    let mut tables = Vec::new();
    for table in Vec::from_iter(state.tables().values()) {
        let is_listed =
            table.is_visible() && !table.is_scratch() && table.status != TableStatus::Deleting;
        if !is_listed || !matches(pattern, &table.name) {
            continue;
        }
        let mut copy = describe(&state, table);
        let timeout = WINDOWS_TIMEOUT.saturating_sub(began.elapsed());
        if let Some(recovery) = table.own.recovery
            && query.windows
            && !timeout.is_zero()
            && let Ok(Some(times)) = restorable_window(node, table, recovery, Some(timeout)).await
        {
            copy.window = Some(RestorableWindow {
                earliest_ms: times.earliest_ms,
                latest_ms: times.latest_ms,
            });
        }
        tables.push(copy);
    }
    Ok(RegionProtections {
        region: state.name().to_owned(),
        feature_level: node.context.control.global_state().feature_level().0,
        has_archive: node.archive.is_configured(),
        requires_keys: node.clients.requires_keys,
        tables,
    })
}

fn describe(state: &RegionState, table: &TableRecord) -> CopyProtections {
    let mut replicas = Vec::new();
    for (region, status) in table.global.iter().flat_map(|global| &global.replicas) {
        replicas.push(TableReplica { region: region.clone(), status: (*status).into() });
    }
    CopyProtections {
        name: table.name.clone(),
        id: table.id.0,
        created_ms: table.created_ms,
        is_complete: is_complete(state, table),
        is_strong: table.strong().is_some(),
        witness: table.strong().and_then(|it| Some(it.witness.as_ref()?.region.clone())),
        is_changing_regions: table.is_changing_regions(),
        replicas,
        write_region: table.write_region().and_then(|it| it.region.clone()),
        has_policy: table.own.has_policies(),
        lacks_policy: table.own.lacks_policy(),
        deletion_protection: table.definition.deletion_protection,
        recovery_days: table.own.recovery.map(|it| it.days),
        recovery_since_ms: table.own.recovery.map(|it| it.since_ms),
        window: None,
    }
}

fn is_complete(state: &RegionState, table: &TableRecord) -> bool {
    let status = table.replica_status(state.name());
    table.serves() && status.is_none_or(|status| status == ReplicaStatus::Active)
}

/// The region's copy of a table, if it has all items and, where an id is given, is still the same table.
fn complete_table<'s>(
    state: &'s RegionState,
    name: &str,
    id: Option<u64>,
) -> Result<&'s TableRecord, AdminError> {
    let table = state.tables().get(name).filter(|table| table.is_visible());
    let table = table.ok_or_else(|| AdminError::table_not_found(name))?;
    let obstacle = if id.is_some_and(|id| id != table.id.0) {
        "was replaced by another table of that name; repeat the command"
    } else if !is_complete(state, table) {
        "is being created or deleted; repeat the command when it is ACTIVE"
    } else {
        return Ok(table);
    };
    Err(AdminError::Refused(format!("table {name} in {} {obstacle}", state.name())))
}

fn check_days(days: u32, field: &str) -> Result<(), AdminError> {
    if (1..=RECOVERY_DAYS_MAX).contains(&days) {
        return Ok(());
    }
    Err(AdminError::Invalid(format!("`{field}`: must be from 1 to {RECOVERY_DAYS_MAX}")))
}

pub(super) fn change_error(error: ChangeError) -> AdminError {
    if matches!(error, ChangeError::Backend(_) | ChangeError::ReplicaUnreachable(_)) {
        return unavailable_error(error);
    }
    AdminError::Refused(error.to_string())
}

pub(super) async fn add_replica(
    node: &Node,
    request: AddReplicaRequest,
) -> Result<Empty, AdminError> {
    if let Some(days) = request.recovery_days {
        check_days(days, "recovery_days")?;
    }
    let region = request.region.as_str();
    let global = node.replication.confirmed_state().await?;
    let state = node.context.await_region_quorum().await?;
    let table = complete_table(&state, &request.table, Some(request.table_id))?;
    let status = global.table_by_id(table.id).and_then(|it| it.status_in(region));
    if region == state.name()
        || matches!(status, Some(ReplicaStatus::Creating | ReplicaStatus::Active))
    {
        return Ok(Empty {});
    }
    state.check_no_bulk_put(table.id).map_err(|refusal| change_error(refusal.into()))?;
    let settings = offered_settings(table, state.name(), &request)?;
    match node.replication.add_replica_with_settings(table, region, settings).await {
        Ok(()) => tracing::info!(table = table.name, region, "a replica was added"),
        // A concurrent request has added it.
        Err(ChangeError::Global(global::Refusal::ReplicaInUse {
            status: ReplicaStatus::Creating | ReplicaStatus::Active,
        })) => {}
        Err(error) => return Err(change_error(error)),
    }
    Ok(Empty {})
}

/// The settings that decide who may use or delete a table, and its encryption key. They include its tags, to which
/// policies can refer.
pub(super) fn offered_settings(
    table: &TableRecord,
    own_region: &str,
    request: &AddReplicaRequest,
) -> Result<RegionalSettings, AdminError> {
    let own = RegionalSettings::of(table, own_region);
    let mut settings = RegionalSettings {
        name: own.name,
        tags: own.tags,
        policy: own.policy,
        stream_policy: own.stream_policy,
        deletion_protection: own.deletion_protection || request.deletion_protection,
        recovery_days: request.recovery_days,
        // The source's key can differ from the table's, which the replica would otherwise get.
        overrides: ReplicaOverrides { key: own.overrides.key, ..ReplicaOverrides::default() },
        ..RegionalSettings::default()
    };
    let name = &table.name;
    settings.map_policies(&table_arn(own_region, name), &table_arn(&request.region, name));
    let obstacle = if table.own.lacks_policy() {
        format!("has not inherited its resource policy in {own_region}; put the policy there first")
    } else if !settings.missing.is_empty() {
        format!("has a resource policy that would be too large in {}; shorten it", request.region)
    } else {
        return Ok(settings);
    };
    Err(AdminError::Refused(format!("no replica was added, because table {name} {obstacle}")))
}

fn require_archive(node: &Node) -> Result<(), AdminError> {
    if node.archive.is_configured() {
        return Ok(());
    }
    Err(AdminError::Refused(format!(
        "region {} has no archive; set `archive_url` or `archive_dir` on its nodes",
        node.context.options.region
    )))
}

pub(super) async fn keep_recovery(
    node: &Node,
    request: KeepRecoveryRequest,
) -> Result<Empty, AdminError> {
    check_days(request.days, "days")?;
    require_archive(node)?;
    let state = node.context.await_region_quorum().await?;
    let table = complete_table(&state, &request.table, Some(request.table_id))?;
    if table.own.recovery.is_none_or(|recovery| recovery.days < request.days) {
        let change = LocalChange::Recovery(Some(request.days));
        let at_ms = node.context.options.clock.now_ms();
        let command = Command::ChangeOwn { name: table.name.clone(), change, at_ms };
        let command = command.only_for(table);
        admin_result(node.context.control.region(&command).await)?;
        tracing::info!(table = table.name, days = request.days, "point-in-time recovery was set");
    }
    Ok(Empty {})
}

pub(super) async fn create_backup(
    node: &Node,
    request: CreateBackupRequest,
) -> Result<Backup, AdminError> {
    let name = &request.name;
    if !BACKUP_NAME_BYTES.contains(&name.len()) || !consists_of(name, name.len(), "_-.") {
        let text = "`name`: must have 3 to 255 letters, digits, `_`, `-` and `.`";
        return Err(AdminError::Invalid(text.to_owned()));
    }
    let state = node.context.await_region_quorum().await?;
    let table = complete_table(&state, &request.table, None)?;
    require_archive(node)?;
    let backup = Backend::create_backup(node, table, name).await.map_err(change_error)?;
    Ok(describe_backup(&node.context, &node.context.control.global_state(), &backup))
}
