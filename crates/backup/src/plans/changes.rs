//! Admin calls for backup plans and for copies in vaults.
//!
//! Tested by `cluster_tests/backup/{plans,vaults}.rs`.

use crate::plans::checks::check;
use crate::plans::protection::copy_error;
use crate::plans::scheduler::{check_archive, with_measurements};
use crate::plans::state::Plans;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    self, ApplyPlanRequest, Backup, BackupPlan, BackupPlans, Backups, CopyBackupRequest,
    PlanChange, PlanChanged, PlanPreview, PlanRun, RunPlanRequest,
};
use meridian_base::{BackupId, CLOCK_SKEW_MS_MAX, boxed};
use meridian_control::backup_plan::{Plan, PlanSettings, Planning, Retention, Schedule};
use meridian_control::global::{self, GlobalState, PlanCommand};
use meridian_control::region::{BackupKind, BackupRecord, Command, NewRun, RunCommand};
use meridian_control::table_selector::{ENTRIES_MAX, TableSelector, consists_of};
use meridian_control::time::iso_label;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_runtime as rt;
use std::time::Duration;

const NAME_BYTES_MAX: usize = 64;
const OVERDUE_AFTER_MINUTES: u32 = 60;
const MINUTE_MS: u64 = 60_000;
/// Shorter than the time for which the command line waits.
const EARLIER_BACKUPS_TIMEOUT: Duration = Duration::from_secs(3);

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

pub fn list_plans(node: &NodeContext) -> BackupPlans {
    BackupPlans { plans: plans_of(&node.control.global_state()) }
}

/// The plans in the form in which they can be applied again.
pub fn plans_of(global: &GlobalState) -> Vec<BackupPlan> {
    let describe_plan = |(name, plan): (&String, &Plan)| {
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
    global.backup_plans().iter().map(describe_plan).collect()
}

pub async fn preview(plans: &Plans, plan: &BackupPlan) -> Result<PlanPreview, AdminError> {
    let node = &plans.archive.node;
    let settings = settings_of(plan)?;
    let global = plans.regions.confirmed_state().await?;
    let region = node.control.region_state();
    let planning = Planning::new(&global, &region, node.options.clock.now_ms());
    let old = global.backup_plans().get(&plan.name);
    let mut new = Plan::replacing(old, settings, 0, 0);
    // Other regions report their tags again after the change, and the tables that matched before may still match.
    new.global_tables = old.map(|old| old.global_tables.clone()).unwrap_or_default();
    let mut expiring = planning.expired(&new);
    if let Some(old) = old {
        let already_expiring = planning.expired(old);
        expiring.retain(|backup| already_expiring.iter().all(|other| other.id != backup.id));
    }
    Ok(PlanPreview {
        region: node.options.region.clone(),
        tables: planning.selected_tables(&new).map(|table| table.name.clone()).collect(),
        shortens_retention: new.settings.retains_less_than(old.map(|old| &old.settings)),
        expiring: expiring
            .into_iter()
            .map(|backup| describe_backup(node, &global, backup))
            .collect(),
        check: Some(check(plans, &planning, &plan.name, &new)),
    })
}

pub async fn apply(plans: &Plans, request: ApplyPlanRequest) -> Result<PlanChanged, AdminError> {
    let name = request.plan.name.clone();
    let settings = settings_of(&request.plan)?;
    plans.restores.require_store(None)?;
    plans.restores.require_store(settings.vault.as_deref())?;
    let global = plans.regions.confirmed_state().await?;
    if let Some(region) = settings.region.as_ref().filter(|it| !global.regions().contains_key(*it))
    {
        return Err(AdminError::Invalid(format!("`region`: the cluster has no region {region}")));
    }
    check_adoption(&global, &name, &settings.adopted)?;
    let old = global.backup_plans().get(&name);
    let change = match old {
        Some(old) if old.settings == settings => {
            return Ok(PlanChanged { plan: name, change: PlanChange::Unchanged });
        }
        _ if settings.retains_less_than(old.map(|old| &old.settings)) && !request.confirm => {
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
        at_ms: plans.archive.node.options.clock.now_ms(),
    };
    admin_result(plans.archive.node.control.global(&global::Command::BackupPlan(command)).await)?;
    tracing::info!(plan = name, "a backup plan was applied");
    Ok(PlanChanged { plan: name, change })
}

/// Two retentions for the same backups would each delete what the other keeps.
fn check_adoption(global: &GlobalState, name: &str, adopted: &[String]) -> Result<(), AdminError> {
    for removed in adopted {
        let mut others = global.backup_plans().iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, plan)| plan.settings.adopted.contains(removed)) {
            return Err(AdminError::Refused(format!(
                "`adopt`: plan {other} has adopted the backups of {removed}; remove the name there first"
            )));
        }
    }
    Ok(())
}

pub async fn remove(plans: &Plans, name: String) -> Result<PlanChanged, AdminError> {
    let global = plans.regions.confirmed_state().await?;
    let plan = global.backup_plans().get(&name);
    let id =
        plan.ok_or_else(|| AdminError::NotFound(format!("there is no backup plan {name}")))?.id;
    let command = PlanCommand::Remove { name: name.clone(), id };
    admin_result(plans.archive.node.control.global(&global::Command::BackupPlan(command)).await)?;
    tracing::info!(plan = name, "a backup plan was removed");
    Ok(PlanChanged { plan: name, change: PlanChange::Removed })
}

/// Begins as many of a run's backups as the region admits at once.
#[boxed]
pub async fn run(plans: &Plans, request: RunPlanRequest) -> Result<PlanRun, AdminError> {
    let node = &plans.archive.node;
    let name = &request.name;
    let global = plans.regions.confirmed_state().await?;
    let plan = global.backup_plans().get(name).ok_or_else(|| {
        AdminError::NotFound(format!(
            "there is no backup plan {name}; see `meridian admin backup plan list`"
        ))
    })?;
    let refuse = |reason: &str| Err(AdminError::Refused(format!("plan {name} {reason}")));
    if plan.settings.schedules.is_empty() {
        return refuse("only enables point-in-time recovery, and takes no backups");
    }
    if plan.settings.is_paused {
        return refuse("is paused; apply it with `paused = false` first");
    }
    if !plans.archive.trusts_clock() {
        return refuse("cannot run while this node's clock is wrong; see `meridian admin status`");
    }
    let region = node.await_region_quorum().await?;
    let now_ms = node.options.clock.now_ms();
    let at_ms = request.at_ms.unwrap_or(now_ms);
    // A run in the future would suppress the scheduled runs before it.
    require(at_ms <= now_ms + CLOCK_SKEW_MS_MAX, "at_ms", "must not be in the future")?;
    let planning = Planning::new(&global, &region, now_ms);
    let missing = planning.missing_backups(name, plan, at_ms);
    let waiting = missing.len();
    let due = planning.admit(missing);
    if !due.is_empty() {
        check_archive(plans).await.map_err(AdminError::Refused)?;
    }
    for run in with_measurements(plans, &region, due).await {
        let run = NewRun { at_ms: node.options.clock.now_ms(), ..run };
        // The scheduler may have begun a backup meanwhile. The next call derives a refused one again.
        let begun = node.control.region(&Command::Run(RunCommand::Begin(run))).await;
        let _ = begun.map_err(unavailable_error)?;
    }
    let is_of_run = |backup: &&BackupRecord| {
        backup.run.is_some_and(|run| run.plan == plan.id && run.scheduled_ms >= at_ms)
    };
    let backups = Vec::from_iter(region.backups().filter(is_of_run));
    // A run begins each backup only once, so one that has vanished is neither missing nor listed.
    let vanished = planning.selected_tables(plan).filter(|table| {
        let begun_ms = region.runs_of(table.id).and_then(|runs| runs.backed_up_ms.get(&plan.id));
        begun_ms.is_some_and(|ms| (at_ms..=now_ms + CLOCK_SKEW_MS_MAX).contains(ms))
            && backups.iter().all(|backup| backup.table != table.id)
    });
    let vanished = Vec::from_iter(vanished.map(|table| table.name.as_str()));
    if waiting == 0 && !vanished.is_empty() {
        return refuse(&format!(
            "has no backup of {} in {}, because it was cancelled or deleted during the run; repeat the command",
            vanished.join(", "),
            node.options.region
        ));
    }
    let backups = backups.into_iter();
    let backups = backups.map(|backup| describe_backup(node, &global, backup)).collect();
    Ok(PlanRun { region: node.options.region.clone(), at_ms, waiting, backups })
}

pub fn describe_backup(node: &NodeContext, global: &GlobalState, backup: &BackupRecord) -> Backup {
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

fn recorded_backups(node: &NodeContext) -> Vec<Backup> {
    let global = node.control.global_state();
    let region = node.control.region_state();
    let backups = region.backups().filter(|backup| backup.kind == BackupKind::User);
    backups.map(|backup| describe_backup(node, &global, backup)).collect()
}

/// The recorded backups are listed even while the store fails.
#[boxed]
pub async fn list_backups(plans: &Plans) -> Backups {
    let node = &plans.archive.node;
    let mut all = Backups { backups: recorded_backups(node), ..Backups::default() };
    let incomplete = |reason: String| {
        let region = &node.options.region;
        format!("cannot list the backups from before the rebuild of {region}: {reason}")
    };
    match rt::timeout(EARLIER_BACKUPS_TIMEOUT, plans.archive.earlier_backups()).await {
        Ok(Ok(earlier)) => {
            let global = node.control.global_state();
            for backup in earlier.backups {
                let region = backup.address.owner.qualified_region();
                let described = describe_backup(node, &global, &backup.record);
                all.before_rebuild.push(Backup { region, ..described });
            }
            all.unreadable = earlier.unreadable;
        }
        Ok(Err(error)) => all.unreadable.push(incomplete(error.to_string())),
        Err(_) => all.unreadable.push(incomplete("the store is slow; repeat the command".into())),
    }
    all
}

pub async fn copy(
    plans: &Plans,
    CopyBackupRequest { backup, vault, check_only }: CopyBackupRequest,
) -> Result<Backup, AdminError> {
    let node = &plans.archive.node;
    let find = || {
        recorded_backups(node).into_iter().find(|one| one.number == backup).ok_or_else(|| {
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
            false => Err(unavailable_error("this node cannot confirm the state of its region")),
        };
    }
    plans.restores.require_store(Some(&vault))?;
    node.control.confirm_catalog().await;
    find()?;
    plans.archive.confirm_copy(&vault, BackupId(backup)).await?;
    admin_result(
        node.control
            .region(&Command::Run(RunCommand::Copy { backup: BackupId(backup), vault }))
            .await,
    )?;
    find()
}
