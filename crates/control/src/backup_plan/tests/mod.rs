//! Runs plans on the real state machines, with a virtual clock.

mod coverage;
mod former_tables;

use super::*;
use crate::feature_level::FeatureLevel;
use crate::global::tests::Cluster;
use crate::global::{self, PlanCommand, RegionStatus};
use crate::region::tests::{Region, create, definition, placed};
use crate::region::{BackupCommand, Command, Done, LocalChange, Refusal, RunCommand, TestResult};
use crate::stored::Stored;
use crate::table::{GlobalSnapshot, ReplicaStatus};
use crate::time::iso_label;
use meridian_base::{BackupId, RegionId};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// 2027-01-01 00:00.
const START_MS: u64 = 20_819 * DAY_MS;
const REGIONS: [&str; 2] = ["a", "b"];

fn settings(retention: Retention) -> PlanSettings {
    PlanSettings {
        tables: vec!["prod-*".to_owned()],
        tags: BTreeMap::new(),
        exclude: Vec::new(),
        recovery_days: None,
        schedules: vec!["0 3 * * *".to_owned().try_into().unwrap()],
        retention,
        region: None,
        vault: None,
        expires_copies: true,
        restore_test: None,
        overdue_after_ms: HOUR_MS,
        adopted: Vec::new(),
        is_paused: false,
    }
}

fn daily(daily: u32) -> Retention {
    Retention { daily, ..Retention::default() }
}

fn passed(backup: BackupId, ended_ms: u64) -> TestResult {
    TestResult { backup, ended_ms, restore_ms: 5, error: None, outlasts_table: false }
}

struct World {
    global: Cluster,
    regions: [Region; 2],
    now_ms: u64,
    begun: usize,
}

impl World {
    fn new() -> Self {
        World::at(FeatureLevel::FLOOR)
    }

    fn at(level: FeatureLevel) -> Self {
        let mut global = Cluster::of(&REGIONS, 1);
        global.finalize(level);
        let regions = [1, 2].map(|number| {
            let mut region = Region { state: crate::region::RegionState::new() };
            let name = REGIONS[usize::from(number) - 1].to_owned();
            region.done(Command::InitRegion { region: RegionId::new(number), name });
            (1..=3).for_each(|node| region.join(node));
            region
        });
        World { global, regions, now_ms: START_MS, begun: 0 }
    }

    fn apply(&mut self, settings: PlanSettings) {
        let expected_version = self.global.state.backup_plans().get("p").map(|plan| plan.version);
        let name = "p".to_owned();
        let settings = Box::new(settings);
        let at_ms = self.now_ms;
        let command = PlanCommand::Apply { name, expected_version, settings, id: at_ms, at_ms };
        self.global.done(global::Command::BackupPlan(command));
    }

    fn global_table(&mut self, name: &str) {
        let table = self.regions[0].active_table(name);
        let mut replica = create(name, placed(1, &[1]));
        if let Command::CreateTable { forced, .. } = &mut replica {
            *forced = Some(table);
        }
        self.regions[1].done(replica);
        self.regions[1].done(Command::TableActive { table });
        let replicas = REGIONS.map(|region| (region.to_owned(), ReplicaStatus::Active)).into();
        let global = Some(GlobalSnapshot { version: 1, replicas, ..Default::default() });
        for region in &mut self.regions {
            region.done(Command::SetGlobal { table, global: global.clone() });
        }
        let table_name = name.to_owned();
        let name = name.to_owned();
        let region = "a".to_owned();
        let command = global::Command::CreateGlobalTable {
            name,
            table,
            definition: definition(),
            region,
            at_ms: 1,
        };
        let add =
            global::Command::AddReplica { name: table_name.clone(), region: "b".into(), at_ms: 1 };
        self.global
            .done(global::Command::If { expected: Vec::new(), commands: vec![command, add] });
        let mut record = self.global.state.tables.get(&table_name).unwrap().clone();
        record.replicas.get_mut("b").unwrap().status = ReplicaStatus::Active;
        self.global.state.tables.insert(table_name, record);
    }

    /// Deletes a table of the first region.
    fn delete(&mut self, name: &str) {
        let region = &mut self.regions[0];
        let table = region.state.tables()[name].id;
        region.done(Command::DeleteTable { name: name.into(), force: false, backup: None });
        region.done(Command::TableGone { table });
    }

    fn planning(&self, region: usize) -> Planning<'_> {
        Planning::new(&self.global.state, &self.regions[region].state, self.now_ms)
    }

    fn begin(&self, region: usize) -> Vec<Command> {
        self.planning(region)
            .due_backups()
            .into_iter()
            .map(|run| Command::Run(RunCommand::Begin(run)))
            .collect()
    }

    fn complete(&mut self, region: usize, backup: BackupId) {
        let region = &mut self.regions[region];
        let ms = self.now_ms;
        for partition in Vec::from_iter(region.state.all_backups()[&backup].parts.keys().copied()) {
            region.done(Command::Backup(BackupCommand::Based { backup, partition, based_ms: ms }));
            region.done(Command::Backup(BackupCommand::Covered {
                backup,
                partition,
                covered_ms: ms,
            }));
        }
    }

    /// One round of a region's leader. Returns the commands that began backups.
    fn tick(&mut self, region: usize) -> Vec<Command> {
        let commands = self.begin(region);
        for command in &commands {
            let Done::Backup(id) = self.regions[region].done(command.clone()) else { panic!() };
            self.complete(region, id);
            self.begun += 1;
        }
        for report in self.planning(region).reports(&Default::default()) {
            self.global.done(global::Command::BackupPlan(report));
        }
        let planning = self.planning(region);
        for command in [planning.recovery_commands(), planning.expiry_commands()].concat() {
            self.regions[region].done(command.clone());
            if let Command::Run(RunCommand::Expire { backup, .. }) = command {
                self.regions[region].done(Command::Backup(BackupCommand::Gone { backup }));
            }
        }
        commands
    }

    /// Each day passes, and at 04:00 the regions run.
    fn days(&mut self, days: u64, regions: &[usize]) {
        for _ in 0..days {
            self.now_ms = (self.now_ms + 20 * HOUR_MS) / DAY_MS * DAY_MS + 4 * HOUR_MS;
            regions.iter().for_each(|region| drop(self.tick(*region)));
        }
    }

    fn dates(&self, region: usize, table: &str) -> Vec<String> {
        let backups = self.regions[region].state.backups().filter(|one| one.table_name == table);
        backups.filter_map(|one| Some(iso_label(one.run?.scheduled_ms)[..10].to_owned())).collect()
    }

    fn overdue(&self, region: usize) -> Vec<Overdue> {
        self.planning(region).table_protections().into_iter().flat_map(|one| one.overdue).collect()
    }
}

fn world_with(settings: PlanSettings) -> World {
    let mut world = World::new();
    world.regions[0].active_table("prod-orders");
    world.apply(settings);
    world
}

#[test]
fn three_years_leave_exactly_the_expected_backups_through_outages_and_leader_changes() {
    let mut world = world_with(settings(Retention {
        daily: 7,
        monthly: 12,
        yearly: 7,
        ..Retention::default()
    }));
    world.regions[0].active_table("other");
    let table = "prod-orders".to_owned();
    let backup = "by-hand".to_owned();
    world.regions[0].done(Command::Backup(BackupCommand::Create {
        awaited_region: None,
        may_share: false,
        received_ms: None,
        table,
        backup,
        items: 0,
        bytes: 0,
        at_ms: START_MS,
    }));
    world.complete(0, BackupId(1));
    let outages = [
        ("2027-12-30T00", "2028-01-04T12"),
        ("2029-04-20T00", "2029-06-02T01"),
        ("2029-12-27T00", "2029-12-29T00"),
    ];
    let mut delayed: Vec<Command> = Vec::new();
    while iso_label(world.now_ms).as_str() < "2030" {
        let now = iso_label(world.now_ms);
        if !outages.iter().any(|(from, to)| (*from..*to).contains(&now.as_str())) {
            let begun = world.tick(0);
            // Former leaders repeat what they had proposed, hours or days later.
            delayed.extend(begun);
            for command in delayed.iter().rev().take(2) {
                assert_eq!(world.regions[0].refused(command.clone()), Refusal::Stale);
            }
        }
        world.now_ms += HOUR_MS;
    }
    let expected = "2027-01-01 2028-01-04 2029-01-01 2029-02-01 2029-03-01 2029-04-01 2029-06-01 2029-07-01 \
        2029-08-01 2029-09-01 2029-10-01 2029-11-01 2029-12-01 2029-12-24 2029-12-25 2029-12-26 2029-12-28 \
        2029-12-29 2029-12-30 2029-12-31";
    // May 2029 has no backup, so the twelve months reach back to December 2028.
    let mut expected = Vec::from_iter(expected.split_whitespace());
    expected.insert(2, "2028-12-01");
    assert_eq!(world.dates(0, "prod-orders"), expected);
    assert_eq!(world.begun, 1096 - 5 - 42 - 1, "one for each day, and one for each outage");
    assert_eq!(
        world.regions[0].state.backups().count(),
        expected.len() + 1,
        "the manual backup stays"
    );
}

#[test]
fn a_clock_that_is_years_ahead_expires_nothing_and_does_not_stop_later_runs() {
    let mut world = world_with(settings(daily(3)));
    world.regions[0].active_table("prod-deleted");
    world.days(5, &[0]);
    world.delete("prod-deleted");
    world.regions[0].active_table("prod-new");
    let right_ms = world.now_ms;
    let before = world.dates(0, "prod-orders");
    world.now_ms += 3_653 * DAY_MS;
    world.tick(0);
    assert_eq!(world.dates(0, "prod-orders")[..3], before);
    assert_eq!(world.dates(0, "prod-deleted"), before);
    world.now_ms = right_ms;
    world.days(2, &[0]);
    assert_eq!(
        world.dates(0, "prod-orders"),
        ["2027-01-05", "2037-01-05", "2027-01-06", "2027-01-07"]
    );
    world.days(9, &[0]);
    assert_eq!(
        world.dates(0, "prod-deleted"),
        ["2027-01-05"],
        "a deleted table keeps its last backup"
    );
}

#[test]
fn another_region_takes_over_a_global_table_and_returns_it_without_repeating_a_run() {
    let mut world = World::new();
    world.global_table("shared");
    let change = LocalChange::Tag([("backup".to_owned(), "daily".to_owned())].into());
    world.regions[0].done(Command::ChangeOwn { name: "shared".into(), change, at_ms: 1 });
    let tags = [("backup".to_owned(), "d*".to_owned())].into();
    world.apply(PlanSettings { tags, recovery_days: Some(7), ..settings(daily(2)) });
    world.days(2, &[0, 1]);
    assert!(
        world.regions.iter().all(|region| region.state.tables()["shared"].own.recovery.is_some())
    );
    world.days(2, &[1]);
    assert_eq!(world.begun, 2);
    world.global.state.regions.get_mut("a").unwrap().status = RegionStatus::Lost;
    assert_eq!(world.overdue(1), [Overdue::Backup]);
    world.tick(1);
    world.days(1, &[1]);
    assert_eq!(world.dates(1, "shared"), ["2027-01-04", "2027-01-05"]);
    world.global.state.regions.get_mut("a").unwrap().status = RegionStatus::Active;
    assert!(world.tick(0).is_empty() && world.overdue(0).is_empty());
    world.days(3, &[0, 1]);
    assert_eq!(world.dates(0, "shared"), ["2027-01-07", "2027-01-08"]);
    assert!(world.dates(1, "shared").is_empty(), "later backups have superseded them");
}

#[test]
fn a_run_that_two_regions_took_has_one_holder_and_its_tested_backup_stays() {
    let mut world = World::new();
    world.global_table("prod-shared");
    world.apply(settings(daily(1)));
    world.now_ms += DAY_MS;
    let table = world.regions[0].state.tables()["prod-shared"].id;
    let both = world.begin(0);
    let Done::Backup(backup) = world.regions[1].done(both[0].clone()) else { panic!() };
    world.complete(1, backup);
    let run = world.regions[1].state.all_backups()[&backup].run.unwrap();
    let result = passed(backup, world.now_ms);
    world.regions[1].done(Command::Run(RunCommand::Tested { table, run, result }));
    for region in [0, 1] {
        world.tick(region);
    }
    assert!([0, 1].iter().all(|it| world.planning(*it).reports(&Default::default()).is_empty()));
    world.days(4, &[0, 1]);
    assert_eq!(world.dates(1, "prod-shared").len(), 1);
}

#[test]
fn a_global_table_is_backed_up_in_its_write_region_or_else_where_it_is_written() {
    let mut world = World::new();
    world.global_table("prod-shared");
    world.apply(settings(daily(9)));
    let table = world.regions[0].state.tables()["prod-shared"].clone();
    let next_backup = |world: &mut World| {
        world.now_ms += DAY_MS;
        [0, 1].map(|region| world.tick(region).len())
    };
    assert_eq!(next_backup(&mut world), [1, 0]);
    assert_eq!(world.planning(1).tables_without_write_region(), [table.id].into());
    for report in world.planning(1).reports(&[table.id].into()) {
        world.global.done(global::Command::BackupPlan(report));
    }
    assert!(world.planning(0).reports(&[table.id].into()).is_empty(), "the first claim holds");
    assert_eq!(next_backup(&mut world), [0, 1]);

    let mut global = GlobalSnapshot { version: 2, ..table.global.clone().unwrap() };
    global.write_region.region = Some("a".into());
    for region in &mut world.regions {
        region.done(Command::SetGlobal { table: table.id, global: Some(global.clone()) });
    }
    assert_eq!(next_backup(&mut world), [1, 0]);
}

#[test]
fn a_paused_plan_changes_nothing_becomes_overdue_and_catches_up_when_it_is_resumed() {
    let mut world = world_with(settings(daily(3)));
    world.days(3, &[0]);
    let restore_test = Some("0 3 * * *".to_owned().try_into().unwrap());
    let changed = PlanSettings { recovery_days: Some(7), restore_test, ..settings(daily(1)) };
    world.apply(PlanSettings { is_paused: true, ..changed.clone() });
    world.days(2, &[0]);
    let has_recovery =
        |world: &World| world.regions[0].state.tables()["prod-orders"].own.recovery.is_some();
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-01", "2027-01-02", "2027-01-03"]);
    assert!(world.planning(0).due_test().is_none() && !has_recovery(&world));
    assert!(world.overdue(0).contains(&Overdue::Backup));

    world.apply(changed);
    world.tick(0);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-03", "2027-01-05"]);
    assert!(world.planning(0).due_test().is_some() && has_recovery(&world));
}

#[test]
fn a_damaged_backup_displaces_no_other_and_expires_in_its_time() {
    use crate::region::{ManifestStep, ScrubFinding, VerifiedHistory};
    let mut world = world_with(settings(daily(2)));
    world.days(1, &[0]);
    let table = world.regions[0].state.tables()["prod-orders"].clone();
    let recovery = LocalChange::Recovery(Some(1));
    let name = table.name.clone();
    world.regions[0].done(Command::ChangeOwn { name, change: recovery, at_ms: world.now_ms });
    world.now_ms += DAY_MS;
    let begin = world.begin(0).remove(0);
    let region = &mut world.regions[0];
    let Done::Backup(backup) = region.done(begin) else { panic!() };
    let history = VerifiedHistory { base: 0, position: 0 };
    let begun = |&partition| ManifestStep::Begun { partition, committed_ms: 0 };
    let verified = |&partition| ManifestStep::Verified { partition, history };
    let steps = table.partitions.iter().map(begun).chain(table.partitions.iter().map(verified));
    for step in steps.chain([ManifestStep::Stored]) {
        region.done(Command::Backup(BackupCommand::Manifest { backup, step }));
    }
    let finding = ScrubFinding::Checked { base_min: 1, errors: vec![(backup.0, "lost".into())] };
    let partition = table.partitions[0];
    let table = table.id;
    region.done(Command::Backup(BackupCommand::Scrubbed { table, partition, finding }));
    world.days(1, &[0]);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-01", "2027-01-02", "2027-01-03"]);
    world.days(1, &[0]);
    assert_eq!(world.dates(0, "prod-orders"), ["2027-01-03", "2027-01-04"]);
}

#[test]
fn a_removed_plan_deletes_nothing_even_if_its_name_returns() {
    let mut world = world_with(settings(daily(3)));
    world.days(3, &[0]);
    world
        .global
        .done(global::Command::BackupPlan(PlanCommand::Remove { name: "p".into(), id: START_MS }));
    world.days(2, &[0]);
    world.apply(settings(daily(1)));
    world.days(3, &[0]);
    assert_eq!(
        world.dates(0, "prod-orders"),
        ["2027-01-01", "2027-01-02", "2027-01-03", "2027-01-08"]
    );
}

#[test]
fn the_last_copied_and_the_last_tested_backup_stay_and_lateness_is_reported() {
    let restore_test = Some("30 3 * * *".to_owned().try_into().unwrap());
    let mut world = World::at(crate::tests::level_of(include_bytes!(
        "../../../samples/plan-global-state-1.bin"
    )));
    world.regions[0].active_table("prod-orders");
    world.apply(PlanSettings { vault: Some("v".into()), restore_test, ..settings(daily(1)) });
    let copied = |id| {
        Command::Run(RunCommand::Copied { backup: BackupId(id), vault: "v".into(), error: None })
    };
    world.days(1, &[0]);
    assert!(world.planning(0).due_test().is_none(), "the test reads the copy");
    assert_eq!(world.overdue(0), [Overdue::Copy]);
    world.regions[0].done(copied(1));
    let (run, table) =
        world.planning(0).due_test().map(|test| (test.run, test.backup.table)).unwrap();
    let result = passed(BackupId(1), world.now_ms);
    world.regions[0].done(Command::Run(RunCommand::Tested { table, run, result }));
    assert!(world.planning(0).due_test().is_none() && world.overdue(0).is_empty());
    world.days(1, &[0]);
    world.regions[0].done(copied(2));
    world.days(3, &[0]);
    assert_eq!(
        world.dates(0, "prod-orders"),
        ["2027-01-01", "2027-01-02", "2027-01-03", "2027-01-05"],
        "tested, copied, next to be copied, newest"
    );
    assert_eq!(world.overdue(0), [Overdue::Copy, Overdue::RestoreTest]);

    crate::tests::check(
        "plan-global-state-1",
        include_bytes!("../../../samples/plan-global-state-1.bin"),
        &[world.global.state.clone()],
    );
    let state = world.regions[0].state.clone();
    assert_eq!(crate::region::RegionState::decode(&state.encode()).as_ref(), Ok(&state));
    crate::tests::check(
        "plan-region-state-1",
        include_bytes!("../../../samples/plan-region-state-1.bin"),
        &[state],
    );
}

#[test]
fn a_copy_is_overdue_although_the_backup_of_its_time_has_expired() {
    let overdue_after_ms = 2 * DAY_MS;
    let vault = Some("v".into());
    let mut world = world_with(PlanSettings { vault, overdue_after_ms, ..settings(daily(1)) });
    world.days(5, &[0]);
    assert_eq!(world.overdue(0), [Overdue::Copy]);
}

#[test]
fn a_lost_copy_is_made_again_unless_a_lifecycle_rule_may_have_deleted_it() {
    for expires_copies in [true, false] {
        let vault = Some("v".into());
        let mut world = world_with(PlanSettings { vault, expires_copies, ..settings(daily(2)) });
        world.days(2, &[0]);
        let region = &mut world.regions[0];
        for (backup, is_repeated) in [(BackupId(1), expires_copies), (BackupId(2), true)] {
            region.done(Command::Run(RunCommand::Copied {
                backup,
                vault: "v".into(),
                error: None,
            }));
            region.done(Command::Run(RunCommand::CopyLost { backup, vault: "v".into() }));
            let copy = region.state.all_backups()[&backup].copies.get("v");
            assert_eq!(copy.map(|it| it.is_complete), is_repeated.then_some(false));
        }
    }
}

#[test]
fn an_aborted_copy_retains_no_backup_and_its_record_stays_until_it_is_cleaned() {
    let backup = BackupId(1);
    let vault = || "v".to_owned();
    let plan = PlanSettings { vault: Some(vault()), expires_copies: false, ..settings(daily(1)) };
    let mut world = world_with(plan);
    world.days(2, &[0]);
    assert!(world.planning(0).expiry_commands().is_empty());
    let abort = Command::Run(RunCommand::AbortCopy { backup, vault: vault(), at_ms: 5 });
    world.regions[0].done(abort.clone());
    assert_eq!(world.regions[0].refused(abort), Refusal::Stale);
    let copied = Command::Run(RunCommand::Copied { backup, vault: vault(), error: None });
    assert_eq!(world.regions[0].refused(copied), Refusal::Stale);
    let expire = Command::Run(RunCommand::Expire { backup, expires_copies: false });
    assert_eq!(world.planning(0).expiry_commands(), std::slice::from_ref(&expire));

    let region = &mut world.regions[0];
    let gone = Command::Backup(BackupCommand::Gone { backup });
    region.done(expire);
    assert_eq!(region.refused(gone.clone()), Refusal::BackupInUse);
    let quiet_ms = region.state.all_backups()[&backup].aborted_copies["v"];
    region.done(Command::Run(RunCommand::CopyCleaned { backup, vault: vault(), quiet_ms }));
    region.done(gone);
}

#[test]
fn a_plan_that_stops_expiring_copies_keeps_the_earlier_ones() {
    let with_vault = PlanSettings { vault: Some("v".into()), ..settings(daily(2)) };
    let mut world = world_with(with_vault.clone());
    world.days(2, &[0]);
    for backup in [1, 2].map(BackupId) {
        world.regions[0].done(Command::Run(RunCommand::Copied {
            backup,
            vault: "v".into(),
            error: None,
        }));
    }
    world.apply(PlanSettings { expires_copies: false, retention: daily(1), ..with_vault });
    for command in world.planning(0).expiry_commands() {
        world.regions[0].done(command);
    }
    let expired = &world.regions[0].state.all_backups()[&BackupId(1)];
    assert!(expired.deleting && expired.copies.is_empty());
}

#[test]
fn the_test_of_another_plan_does_not_clear_a_failure() {
    let mut world = world_with(settings(daily(1)));
    world.days(1, &[0]);
    let table = world.regions[0].state.tables()["prod-orders"].id;
    for (plan, error, is_failed) in
        [(START_MS, Some("damaged"), true), (7, None, true), (START_MS, None, false)]
    {
        let run = crate::region::ScheduledRun { plan, scheduled_ms: 1 };
        let error = error.map(str::to_owned);
        let result = TestResult { error, ..passed(BackupId(1), 2) };
        world.regions[0].done(Command::Run(RunCommand::Tested { table, run, result }));
        assert_eq!(world.planning(0).table_protections()[0].failed.is_some(), is_failed);
    }
}

#[test]
fn the_backups_of_an_excluded_table_stay_when_it_is_deleted() {
    let mut world = world_with(settings(daily(3)));
    world.regions[0].active_table("prod-old");
    world.days(3, &[0]);
    world.apply(PlanSettings { exclude: vec!["*-old".to_owned()], ..settings(daily(3)) });
    world.delete("prod-old");
    world.days(5, &[0]);
    assert_eq!(world.dates(0, "prod-old").len(), 3);
}

#[test]
fn backups_begin_a_few_at_a_time_and_a_new_table_waits_for_the_next_run() {
    let mut world =
        world_with(PlanSettings { exclude: vec!["*-tmp*".to_owned()], ..settings(daily(1)) });
    for n in 0..10 {
        world.regions[0].active_table(&format!("prod-{n}"));
    }
    world.regions[0].active_table("prod-tmp-1");
    assert!(world.begin(0).is_empty(), "no time before the plan is made up");
    world.now_ms += 4 * HOUR_MS;
    let mut late = create("prod-late", placed(1, &[1]));
    if let Command::CreateTable { created_ms, .. } = &mut late {
        *created_ms = world.now_ms;
    }
    let Done::Table(table) = world.regions[0].done(late) else { panic!() };
    world.regions[0].done(Command::TableActive { table });
    assert_eq!([0; 3].map(|region| world.tick(region).len()), [8, 3, 0]);
    world.days(1, &[0, 0]);
    assert_eq!((world.dates(0, "prod-late").len(), world.dates(0, "prod-tmp-1").len()), (1, 0));
}
