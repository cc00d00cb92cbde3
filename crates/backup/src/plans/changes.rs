//! Admin calls for backup plans and for copies in vaults.
//!
//! Tested by `cluster_tests/backup/{plans,vaults}.rs`.

use crate::plans::checks::check;
use crate::plans::protection::copy_error;
use crate::plans::state::Plans;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    self, ApplyPlanRequest, Backup, BackupPlan, BackupPlans, Backups, CopyBackupRequest,
    PlanChange, PlanChanged, PlanPreview,
};
use meridian_base::BackupId;
use meridian_control::backup_plan::{Plan, PlanSettings, Planning, Retention, Schedule};
use meridian_control::feature_level::Feature;
use meridian_control::global::{self, GlobalState, PlanCommand};
use meridian_control::region::{BackupKind, BackupRecord, Command, RunCommand};
use meridian_control::table_selector::{ENTRIES_MAX, TableSelector, consists_of};
use meridian_control::time::iso_label;
use meridian_replica::errors::{refused, unavailable};
use meridian_runtime as rt;

const NAME_BYTES_MAX: usize = 64;
const OVERDUE_AFTER_MINUTES: u32 = 60;
const MINUTE_MS: u64 = 60_000;

fn require(is_valid: bool, field: &str, text: &str) -> Result<(), AdminError> {
    if is_valid { Ok(()) } else { Err(AdminError::Invalid(format!("`{field}`: {text}"))) }
}

fn settings_of(plan: &BackupPlan) -> Result<PlanSettings, AdminError> {
    let BackupPlan {
        name,
        tables,
        tags,
        exclude,
        recovery_days,
        schedules,
        vault,
        restore_test,
        ..
    } = plan;
    require(
        consists_of(name, NAME_BYTES_MAX, "_-"),
        "name",
        "must have 1 to 64 letters, digits, `_` and `-`",
    )?;
    TableSelector { tables, tags, exclude }.check().map_err(AdminError::Invalid)?;
    for (field, length) in [("schedules", schedules.len()), ("adopt", plan.adopt.len())] {
        require(length <= ENTRIES_MAX, field, &format!("has more than {ENTRIES_MAX} entries"))?;
    }
    let is_name = |name: &String| consists_of(name, NAME_BYTES_MAX, "_-");
    require(plan.adopt.iter().all(is_name), "adopt", "must list the names of plans")?;
    require(
        plan.adopt.is_empty() || !schedules.is_empty(),
        "adopt",
        "needs `schedules` and a retention",
    )?;
    require(
        recovery_days.is_none_or(|days| (1..=35).contains(&days)),
        "recovery_days",
        "must be from 1 to 35",
    )?;
    let types::Retention { last, hourly, daily, weekly, monthly, yearly } = plan.retention;
    let retention = Retention { last, hourly, daily, weekly, monthly, yearly };
    let keeps_any = retention != Retention::default();
    if schedules.is_empty() {
        let is_for_recovery =
            recovery_days.is_some() && !keeps_any && vault.is_none() && restore_test.is_none();
        require(
            is_for_recovery,
            "schedules",
            "is required, unless the plan only sets `recovery_days`",
        )?;
    } else {
        require(keeps_any, "retention", "must keep some backups, such as `daily = 7`")?;
    }
    let minutes = plan.overdue_after_minutes.unwrap_or(OVERDUE_AFTER_MINUTES);
    require(minutes > 0, "overdue_after_minutes", "must be at least 1")?;
    let schedule = |field: &str, text: &String| {
        Schedule::try_from(text.clone())
            .map_err(|error| AdminError::Invalid(format!("`{field}`: {error}")))
    };
    Ok(PlanSettings {
        tables: tables.clone(),
        tags: tags.clone(),
        exclude: exclude.clone(),
        recovery_days: *recovery_days,
        schedules: schedules
            .iter()
            .map(|text| schedule("schedules", text))
            .collect::<Result<_, _>>()?,
        retention,
        region: plan.region.clone(),
        vault: vault.clone(),
        expires_copies: plan.expire_copies.unwrap_or(true),
        restore_test: restore_test
            .as_ref()
            .map(|text| schedule("restore_test", text))
            .transpose()?,
        overdue_after_ms: u64::from(minutes) * MINUTE_MS,
        adopted: plan.adopt.clone(),
        is_paused: plan.paused,
    })
}

pub fn list_plans(node: &Plans) -> BackupPlans {
    BackupPlans { plans: plans_of(&node.control.global_state()) }
}

/// The plans in the form in which they can be applied again.
pub fn plans_of(global: &GlobalState) -> Vec<BackupPlan> {
    let shown = |(name, plan): (&String, &Plan)| {
        let settings = plan.settings.clone();
        let Retention { last, hourly, daily, weekly, monthly, yearly } = settings.retention;
        BackupPlan {
            name: name.clone(),
            tables: settings.tables,
            tags: settings.tags,
            exclude: settings.exclude,
            recovery_days: settings.recovery_days,
            schedules: settings.schedules.into_iter().map(String::from).collect(),
            retention: types::Retention { last, hourly, daily, weekly, monthly, yearly },
            region: settings.region,
            vault: settings.vault,
            expire_copies: Some(settings.expires_copies),
            restore_test: settings.restore_test.map(String::from),
            overdue_after_minutes: u32::try_from(settings.overdue_after_ms / MINUTE_MS).ok(),
            adopt: settings.adopted,
            paused: settings.is_paused,
        }
    };
    global.backup_plans().iter().map(shown).collect()
}

pub async fn preview(node: &Plans, plan: &BackupPlan) -> Result<PlanPreview, AdminError> {
    let settings = settings_of(plan)?;
    let (global, region) = (
        node.regions.confirmed_state_with(Feature::BackupPlans).await?,
        node.control.region_state(),
    );
    let planning = Planning::new(&global, &region, node.options.clock.now_ms());
    let old = global.backup_plans().get(&plan.name);
    let mut new = Plan::replacing(old, settings, 0, 0);
    // Other regions report their tags again after the change, and these may still match.
    new.global_tables = old.map(|old| old.global_tables.clone()).unwrap_or_default();
    let mut expiring = planning.expired(&new);
    if let Some(old) = old {
        let anyway = planning.expired(old);
        expiring.retain(|backup| anyway.iter().all(|other| other.id != backup.id));
    }
    Ok(PlanPreview {
        region: node.options.region.clone(),
        tables: planning.selected(&new).map(|table| table.name.clone()).collect(),
        shortens_retention: new.settings.keeps_less_than(old.map(|old| &old.settings)),
        expiring: expiring.into_iter().map(|backup| shown(node, &global, backup)).collect(),
        check: Some(check(node, &planning, &plan.name, &new)),
    })
}

pub async fn apply(node: &Plans, request: ApplyPlanRequest) -> Result<PlanChanged, AdminError> {
    let (name, settings) = (request.plan.name.clone(), settings_of(&request.plan)?);
    node.restores.require_store(None)?;
    node.restores.require_store(settings.vault.as_deref())?;
    let global = node.regions.confirmed_state_with(Feature::BackupPlans).await?;
    if let Some(region) = settings.region.as_ref().filter(|it| !global.regions().contains_key(*it))
    {
        return Err(AdminError::Invalid(format!("`region`: the cluster has no region {region}")));
    }
    check_adoption(&global, &name, &settings.adopted)?;
    if settings.is_paused {
        let allowed = global.feature_level().require(Feature::VaultRecovery);
        allowed.map_err(|error| AdminError::Refused(format!("`paused`: {error}")))?;
    }
    let old = global.backup_plans().get(&name);
    let change = match old {
        Some(old) if old.settings == settings => {
            return Ok(PlanChanged { plan: name, change: PlanChange::Unchanged });
        }
        _ if settings.keeps_less_than(old.map(|old| &old.settings)) && !request.confirm => {
            return Err(AdminError::Refused(format!(
                "nothing was changed, because this shortens the retention of plan {name} or adopts backups; \
                 preview it in every region, and repeat it with `confirm`"
            )));
        }
        None => PlanChange::Created,
        Some(_) => PlanChange::Updated,
    };
    let command = PlanCommand::Apply {
        name: name.clone(),
        expected_version: old.map(|old| old.version),
        settings: Box::new(settings),
        id: rt::random(),
        at_ms: node.options.clock.now_ms(),
    };
    refused(node.control.global(&global::Command::BackupPlan(command)).await)?;
    tracing::info!(plan = name, "a backup plan was applied");
    Ok(PlanChanged { plan: name, change })
}

/// Two retentions for the same backups would each delete what the other keeps.
fn check_adoption(global: &GlobalState, name: &str, adopted: &[String]) -> Result<(), AdminError> {
    for removed in adopted {
        let allowed = global.feature_level().require(Feature::PlanAdoption);
        allowed.map_err(|error| AdminError::Refused(error.to_string()))?;
        let mut others = global.backup_plans().iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, plan)| plan.settings.adopted.contains(removed)) {
            return Err(AdminError::Refused(format!(
                "`adopt`: plan {other} has adopted the backups of {removed}; remove the name there first"
            )));
        }
    }
    Ok(())
}

pub async fn remove(node: &Plans, name: String) -> Result<PlanChanged, AdminError> {
    let global = node.regions.confirmed_state_with(Feature::BackupPlans).await?;
    let plan = global.backup_plans().get(&name);
    let id =
        plan.ok_or_else(|| AdminError::NotFound(format!("there is no backup plan {name}")))?.id;
    let command = PlanCommand::Remove { name: name.clone(), id };
    refused(node.control.global(&global::Command::BackupPlan(command)).await)?;
    tracing::info!(plan = name, "a backup plan was removed");
    Ok(PlanChanged { plan: name, change: PlanChange::Removed })
}

fn shown(node: &Plans, global: &GlobalState, backup: &BackupRecord) -> Backup {
    let vaults = |is_complete| {
        backup.copies.keys().filter(|vault| backup.is_in(vault) == is_complete).cloned().collect()
    };
    let plan = global
        .backup_plans()
        .iter()
        .find(|(_, plan)| backup.run.is_some_and(|run| run.plan == plan.id));
    let failing = backup.copies.iter().filter(|(_, copy)| copy.error.is_some());
    Backup {
        region: node.options.region.clone(),
        number: backup.id.0,
        table: backup.table_name.clone(),
        name: backup.name.clone(),
        at: format!("{}Z", iso_label(backup.at_ms)),
        complete_at: backup.received_ms.map(|_| format!("{}Z", iso_label(backup.complete_ms()))),
        available: backup.is_available(),
        plan: plan.map(|(name, _)| name.clone()),
        vaults: vaults(true),
        copying_to: vaults(false),
        failing_vaults: failing.map(|(vault, _)| vault.clone()).collect(),
        copy_error: copy_error(backup),
        shared: backup.is_manifest(),
        damage: backup.damage().cloned(),
    }
}

pub fn list_backups(node: &Plans) -> Backups {
    let (global, region) = (node.control.global_state(), node.control.region_state());
    let backups = region.backups().filter(|backup| backup.kind == BackupKind::User);
    Backups { backups: backups.map(|backup| shown(node, &global, backup)).collect() }
}

pub async fn copy(
    node: &Plans,
    CopyBackupRequest { backup, vault, check_only }: CopyBackupRequest,
) -> Result<Backup, AdminError> {
    let find = || {
        list_backups(node).backups.into_iter().find(|one| one.number == backup).ok_or_else(|| {
            AdminError::NotFound(format!(
                "region {} has no user backup {backup}; see `meridian admin backup list`. The backup of a deleted \
                 table cannot be copied: restore it, and back up the new table",
                node.options.region
            ))
        })
    };
    if check_only {
        return match node.control.confirm_catalog().await {
            true => find(),
            false => Err(unavailable("this node cannot confirm the state of its region")),
        };
    }
    node.restores.require_store(Some(&vault))?;
    node.control.confirm_catalog().await;
    find()?;
    node.archive.confirm_copy(&vault, BackupId(backup)).await?;
    refused(
        node.control
            .region(&Command::Run(RunCommand::Copy { backup: BackupId(backup), vault }))
            .await,
    )?;
    find()
}
