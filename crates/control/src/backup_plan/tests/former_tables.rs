//! The retention of backups whose table is deleted, or is backed up by another region.

use super::*;

fn last(last: u32) -> Retention {
    Retention { last, ..Retention::default() }
}

fn weekly_runs(retention: Retention) -> PlanSettings {
    let schedules = vec!["0 3 * * FRI".to_owned().try_into().unwrap()];
    PlanSettings { schedules, ..settings(retention) }
}

#[test]
fn a_deleted_table_loses_its_backups_when_an_existing_one_does() {
    for retention in [last(3), daily(3), Retention { monthly: 2, ..last(2) }] {
        let mut world = world_with(weekly_runs(retention));
        world.regions[0].active_table("prod-gone");
        world.days(28, &[0]);
        world.delete("prod-gone");
        let newest = "2027-01-22";
        for week in 0..16 {
            if week == 1 {
                world.now_ms += 70 * DAY_MS;
            }
            world.days(7, &[0]);
            let mut expected = world.dates(0, "prod-orders");
            expected.retain(|date| date.as_str() < newest);
            expected.push(newest.to_owned());
            assert_eq!(world.dates(0, "prod-gone"), expected, "{retention:?}, week {week}");
        }
        assert_eq!(world.dates(0, "prod-gone"), [newest]);
    }
}

#[test]
fn a_recreated_table_supersedes_all_but_the_last_backup_of_its_predecessor() {
    let mut world = world_with(settings(last(3)));
    world.days(3, &[0]);
    world.delete("prod-orders");
    world.days(5, &[0]);
    assert_eq!(world.dates(0, "prod-orders").len(), 3, "the plan took no later backups");
    world.regions[0].active_table("prod-orders");
    world.days(3, &[0]);
    let dates = ["2027-01-03", "2027-01-09", "2027-01-10", "2027-01-11"];
    assert_eq!(world.dates(0, "prod-orders"), dates);
}

#[test]
fn the_copies_of_a_deleted_table_expire_except_for_the_last_and_the_tested_one() {
    let mut world = world_with(PlanSettings { vault: Some("v".into()), ..settings(last(3)) });
    world.days(3, &[0]);
    for backup in [1, 2, 3].map(BackupId) {
        let copied = RunCommand::Copied { backup, vault: "v".into(), error: None };
        world.regions[0].done(Command::Run(copied));
    }
    let tested = world.regions[0].state.all_backups()[&BackupId(1)].clone();
    let table = tested.table;
    let run = tested.run.unwrap();
    let result = TestResult { outlasts_table: true, ..passed(tested.id, world.now_ms) };
    world.regions[0].done(Command::Run(RunCommand::Tested { table, run, result }));
    world.delete("prod-orders");
    world.regions[0].active_table("prod-other");
    world.days(9, &[0]);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-01", "2027-01-03"]);

    let region = &mut world.regions[0];
    region.done(Command::Backup(BackupCommand::Delete { backup: tested.id }));
    region.done(Command::Backup(BackupCommand::Gone { backup: tested.id }));
    assert_eq!(region.state.runs_of(table), None);
}

#[test]
fn only_the_backups_of_another_region_displace_those_of_this_one() {
    for is_replica_removed in [false, true] {
        let mut world = World::new();
        world.global_table("prod-shared");
        world.apply(weekly_runs(daily(3)));
        world.days(21, &[0, 1]);
        world.apply(PlanSettings { region: Some("b".into()), ..weekly_runs(daily(3)) });
        if is_replica_removed {
            let table = world.regions[0].state.tables()["prod-shared"].id;
            world.regions[0].done(Command::SetGlobal { table, global: None });
            world.delete("prod-shared");
        }
        for left in [2, 1, 0] {
            world.days(7, &[1, 0]);
            assert_eq!(world.dates(0, "prod-shared").len(), left);
        }
    }
}

#[test]
fn a_deleted_table_keeps_its_last_backups_until_the_hold_is_released() {
    let mut world = World::at(FeatureLevel::LATEST);
    world.regions[0].active_table("prod-orders");
    world.regions[0].active_table("prod-gone");
    world.apply(settings(last(3)));
    world.days(3, &[0]);
    world.delete("prod-gone");
    world.days(5, &[0]);
    assert_eq!(world.dates(0, "prod-gone").len(), 3);
    assert_eq!(world.dates(0, "prod-orders").len(), 3, "other backups still expire");
    world.global.done(global::Command::ReleaseOldBackups);
    world.days(1, &[0]);
    assert_eq!(world.dates(0, "prod-gone").len(), 1);
}

#[test]
fn the_hold_keeps_the_backups_that_another_region_has_superseded() {
    let mut world = World::new();
    world.global.finalize(FeatureLevel::LATEST);
    world.global.state.has_backup_hold = true;
    world.global_table("prod-shared");
    world.apply(weekly_runs(daily(3)));
    world.days(21, &[0, 1]);
    let before = world.dates(0, "prod-shared").len();
    world.apply(PlanSettings { region: Some("b".into()), ..weekly_runs(daily(3)) });
    world.days(21, &[1, 0]);
    assert_eq!(world.dates(0, "prod-shared").len(), before);
    world.global.done(global::Command::ReleaseOldBackups);
    world.days(7, &[1, 0]);
    assert!(world.dates(0, "prod-shared").is_empty());
}

#[test]
fn the_backups_of_one_day_displace_one_daily_backup_of_another_region() {
    let retention = Retention { hourly: 24, ..daily(7) };
    let times_ms = (0..7).map(|hour| 10 * DAY_MS + hour * 3_600_000);
    let periods = retention.period_counts(times_ms);
    let later = BackupSummary { backups: 7, periods, has_copy: false, has_tested: false };
    let remaining = retention.remaining_after(DAY_MS, 10 * DAY_MS, Some(later));
    assert_eq!(remaining, Retention { hourly: 17, ..daily(6) });
}

#[test]
fn the_backups_of_a_removed_plan_expire_once_they_are_adopted() {
    let mut world = world_with(settings(last(3)));
    world.days(3, &[0]);
    let id = world.global.state.backup_plans()["p"].id;
    world.global.done(global::Command::BackupPlan(PlanCommand::Remove { name: "p".into(), id }));
    let adopting =
        |name: &str| PlanSettings { adopted: vec![name.to_owned()], ..settings(last(3)) };
    world.apply(adopting("other"));
    world.days(2, &[0]);
    assert_eq!(world.dates(0, "prod-orders").len(), 5);
    assert!(
        adopting("p").retains_less_than(None)
            && !adopting("p").retains_less_than(Some(&adopting("p")))
    );
    world.apply(adopting("p"));
    world.tick(0);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-03", "2027-01-04", "2027-01-05"]);
}

#[test]
fn an_adopted_backup_that_passed_a_test_is_kept_until_a_later_one_passes() {
    let pass = |world: &mut World, backup: BackupId| {
        let tested = world.regions[0].state.all_backups()[&backup].clone();
        let table = tested.table;
        let run = tested.run.unwrap();
        let result = passed(backup, world.now_ms);
        world.regions[0].done(Command::Run(RunCommand::Tested { table, run, result }));
    };
    let mut world = world_with(settings(last(2)));
    world.days(2, &[0]);
    pass(&mut world, BackupId(1));
    let id = world.global.state.backup_plans()["p"].id;
    world.global.done(global::Command::BackupPlan(PlanCommand::Remove { name: "p".into(), id }));
    world.apply(PlanSettings { adopted: vec!["p".to_owned()], ..settings(last(2)) });
    world.days(3, &[0]);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-01", "2027-01-04", "2027-01-05"]);
    pass(&mut world, BackupId(5));
    world.tick(0);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-04", "2027-01-05"]);
}
