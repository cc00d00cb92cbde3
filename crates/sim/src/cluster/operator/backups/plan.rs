//! A backup plan, with the property `backup-plan`: a region makes each run once, and its restore tests pass. The copy
//! of a backup in the vault satisfies the property `restore`.

use super::was_copy_cancelled;
use crate::cluster::hosts::host::{Host, VAULT};
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::operator::tables::check_restored;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{ITEMS, REGISTERS};
use crate::cluster::world::World;
use meridian_admin::backend::{AdminCall, AdminError, ArchivedSource, RestoreKind};
use meridian_admin::types::{ApplyPlanRequest, BackupPlan, RestoreStarted, Retention};
use meridian_control::region::RegionState;
use std::collections::BTreeSet;
use std::sync::Arc;

const NAME: &str = "minutely";

pub async fn run(world: Arc<World>) {
    if !world.plan.enables(Event::BackupPlan) {
        return;
    }
    let mut operator = Session::new(&world, "backups");
    let home = world.plan.home;
    let at_home = |host: &Host| host.site.region == home;
    // The wall clock reaches a full minute 20 s into the run, so the plan runs during the fault phase.
    let plan = BackupPlan {
        name: NAME.to_owned(),
        tables: tables(&world).map(str::to_owned).collect(),
        schedules: vec!["* * * * *".to_owned()],
        retention: Retention { last: 9, ..Retention::default() },
        region: Some(REGIONS[home].to_owned()),
        vault: Some(VAULT.to_owned()),
        restore_test: Some("* * * * *".to_owned()),
        ..BackupPlan::default()
    };
    let apply = AdminCall::ApplyPlan(Box::new(ApplyPlanRequest { plan, confirm: false }));
    while let Err(reason) = operator.call(at_home, apply.clone()).await {
        operator.wait(reason).await;
    }
    let regional = world.await_table(REGISTERS).await;
    loop {
        let states = world.plan.regions().filter_map(|region| world.region_state(region));
        if let Some(reason) = states.filter_map(|state| check(&state).err()).next() {
            return world.journal.violation("backup-plan", reason);
        }
        let state = world.region_state(home);
        if state.is_some_and(|it| it.runs_of(regional).is_some_and(|runs| !runs.passed.is_empty()))
        {
            break;
        }
        // An override of the majority discards a plan that the survivors had not received.
        if world.journal.has_occurred(Event::GlobalGroupReplaced)
            && world.global().is_some_and(|global| !global.backup_plans().contains_key(NAME))
        {
            let _ = operator.call(at_home, apply.clone()).await;
        }
        operator.wait("no restore test has passed").await;
    }
    let remove = AdminCall::RemovePlan { name: NAME.to_owned() };
    while let Err(reason) = operator.call(at_home, remove.clone()).await {
        if matches!(reason.error, Some(AdminError::NotFound(_))) {
            break;
        }
        operator.wait(reason).await;
    }
    restore_copy(&mut operator).await;
}

fn tables(world: &World) -> impl Iterator<Item = &'static str> {
    [ITEMS, REGISTERS].into_iter().filter(|name| world.plan.has_table(name))
}

fn check(state: &RegionState) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for backup in state.backups() {
        let Some(run) = backup.run else { continue };
        if !seen.insert((backup.table, run.plan, run.scheduled_ms)) {
            return Err(format!(
                "{} made {} of {} twice",
                state.name(),
                backup.name,
                backup.table_name
            ));
        }
        if let Some(failed) =
            state.runs_of(backup.table).and_then(|runs| runs.failed.values().next())
        {
            return Err(format!("{} failed a restore test: {failed:?}", state.name()));
        }
    }
    Ok(())
}

/// Only the global table has a complete history. The home region has no backup of it if another region took it over.
async fn restore_copy(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    let home = operator.world.plan.home;
    let backup = loop {
        let state = world.region_state(home);
        match state.map(|it| {
            it.backups().find(|one| one.run.is_some() && one.table_name == ITEMS).cloned()
        }) {
            Some(None) => return,
            Some(Some(backup)) if was_copy_cancelled(&world, &backup) => return,
            Some(Some(backup)) if backup.is_in(VAULT) => break backup,
            _ => operator.wait("the backup is not copied").await,
        }
    };
    let from = ArchivedSource {
        source: backup.id.0.to_string(),
        is_backup: true,
        cluster: None,
        region: None,
        vault: Some(VAULT.to_owned()),
    };
    let name = format!("restored{}", world.next_number());
    let call = AdminCall::Restore {
        from,
        to: name.clone(),
        at_ms: None,
        kind: RestoreKind::DefaultSettings,
    };
    let Ok(begun) = operator.call(|host| host.site.region == home, call).await else { return };
    if decode::<RestoreStarted>(&begun).at_ms != backup.at_ms {
        world
            .journal
            .violation("backup-plan", format!("the copy of {} has another time", backup.name));
    }
    let mut client = Client::new(&world, Route::Region(home));
    check_restored(operator, &mut client, backup.table, home, &name, backup.at_ms).await;
}
