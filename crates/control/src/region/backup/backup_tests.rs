//! Tests of backups as the region group keeps them.

use crate::region::tests::{FIRST, Region, SECOND, create, delete, placed, restore_source};
use crate::region::*;
use crate::stored::Stored;

/// A region with an active table `t` of two partitions, and a backup of it that has begun.
fn with_backup() -> (Region, TableId, BackupId) {
    let (mut region, table) = with_table();
    let backup = ask(&mut region, 10);
    (region, table, backup)
}

fn with_table() -> (Region, TableId) {
    let mut region = Region::with_nodes(3);
    let Done::Table(table) = region.done(create("t", placed(2, &[1, 2, 3]))) else {
        panic!("no table was made")
    };
    region.done(Command::TableActive { table });
    (region, table)
}

fn ask(region: &mut Region, at_ms: u64) -> BackupId {
    let table = "t".to_owned();
    let backup = "b".to_owned();
    match region.done(Command::Backup(BackupCommand::Create {
        awaited_region: None,
        may_share: true,
        received_ms: None,
        table,
        backup,
        items: 1,
        bytes: 2,
        at_ms,
    })) {
        Done::Backup(id) => id,
        other => panic!("no backup: {other:?}"),
    }
}

fn based(region: &mut Region, backup: BackupId, partition: PartitionId, based_ms: u64) {
    region.done(Command::Backup(BackupCommand::Based { backup, partition, based_ms }));
}

/// Tells that a partition is covered; true when the backup is available then.
fn covered(region: &mut Region, backup: BackupId, partition: PartitionId, covered_ms: u64) -> bool {
    region.done(Command::Backup(BackupCommand::Covered { backup, partition, covered_ms }));
    region.state.all_backups()[&backup].is_available()
}

#[test]
fn only_the_last_report_of_each_phase_concerns_the_partitions_of_the_table() {
    let (mut region, table, backup) = with_backup();
    for (command, is_last) in [
        (BackupCommand::Based { backup, partition: FIRST, based_ms: 11 }, false),
        (BackupCommand::Based { backup, partition: SECOND, based_ms: 12 }, true),
        (BackupCommand::Covered { backup, partition: FIRST, covered_ms: 12 }, false),
        (BackupCommand::Covered { backup, partition: SECOND, covered_ms: 12 }, true),
    ] {
        let before = region.state.clone();
        region.done(Command::Backup(command));
        assert_eq!(region.state.changed_since(&before).concerns(table), is_last);
    }
}

#[test]
fn a_backup_is_available_when_all_of_it_is_there_as_of_one_moment() {
    let (mut region, _, backup) = with_backup();
    let moment = |region: &Region| region.state.all_backups()[&backup].point_in_time_ms();
    based(&mut region, backup, FIRST, 12);
    assert_eq!(moment(&region), None);
    assert!(!covered(&mut region, backup, FIRST, 99));
    based(&mut region, backup, SECOND, 9);
    assert_eq!(moment(&region), Some(12));
    assert!(!covered(&mut region, backup, SECOND, 11));
    // Another leader has taken the items again, later.
    based(&mut region, backup, SECOND, 120);
    assert_eq!(moment(&region), Some(120));
    assert!(!covered(&mut region, backup, SECOND, 120));
    assert!(covered(&mut region, backup, FIRST, 121));
    // What is available stays as it is.
    based(&mut region, backup, SECOND, 500);
    assert_eq!(region.state.all_backups()[&backup].at_ms, 120);
}

#[test]
fn a_partition_that_is_taken_again_is_not_covered_any_more() {
    let (mut region, _, backup) = with_backup();
    for partition in [FIRST, SECOND] {
        based(&mut region, backup, partition, 20);
    }
    assert!(!covered(&mut region, backup, FIRST, 30));
    based(&mut region, backup, FIRST, 20);
    assert!(!covered(&mut region, backup, SECOND, 30));
    assert!(covered(&mut region, backup, FIRST, 30));
}

#[test]
fn a_table_waits_for_its_backups_and_they_outlive_it() {
    let (mut region, table, backup) = with_backup();
    region.done(delete("t"));
    let deleting = Refusal::InUse { status: TableStatus::Deleting };
    assert_eq!(region.refused(Command::TableGone { table }), deleting);
    for partition in [FIRST, SECOND] {
        based(&mut region, backup, partition, 20);
    }
    for partition in [FIRST, SECOND] {
        covered(&mut region, backup, partition, 20);
    }
    region.done(Command::TableGone { table });
    let left: Vec<&BackupRecord> = region.state.backups().collect();
    assert_eq!(left.len(), 1);
    assert_eq!((left[0].table, left[0].at_ms, left[0].table_name.as_str()), (table, 20, "t"));
    let other = Command::Backup(BackupCommand::Create {
        awaited_region: None,
        may_share: true,
        received_ms: None,
        table: "t".to_owned(),
        backup: "b".to_owned(),
        items: 0,
        bytes: 0,
        at_ms: 30,
    });
    assert_eq!(region.refused(other), Refusal::TableNotFound);
}

#[test]
fn a_deleted_table_with_recovery_leaves_a_backup_unless_that_is_turned_off() {
    for keeps in [true, false] {
        let (mut region, table) = with_table();
        let recovery = |region: &mut Region, days| {
            let change = LocalChange::Recovery(days);
            region.done(Command::ChangeOwn { name: "t".to_owned(), change, at_ms: 5 });
        };
        recovery(&mut region, Some(35));
        let backup = Some(LastBackup { at_ms: 100, items: 3, bytes: 40 });
        region.done(Command::DeleteTable { name: "t".to_owned(), force: false, backup });
        region.refused(Command::TableGone { table });
        if keeps {
            let backup = BackupId(1);
            assert!(!covered(&mut region, backup, FIRST, 100));
            assert!(!covered(&mut region, backup, SECOND, 99));
            assert!(covered(&mut region, backup, SECOND, 101));
        } else {
            recovery(&mut region, None);
        }
        region.done(Command::TableGone { table });
        let shown = |one: &BackupRecord| (one.kind, one.expires_ms, one.items, one.bytes);
        let left: Vec<_> = region.state.backups().map(shown).collect();
        let expected = (BackupKind::System, Some(100 + SYSTEM_BACKUP_KEPT_MS), 3, 40);
        assert_eq!(left, if keeps { vec![expected] } else { Vec::new() });
    }
}

#[test]
fn a_backup_in_use_is_neither_deleted_nor_restored_twice() {
    let (mut region, _, backup) = with_backup();
    let drop = || Command::Backup(BackupCommand::Delete { backup });
    let restore = |name: &str| {
        let mut command = create(name, placed(1, &[1, 2, 3]));
        if let Command::CreateTable { restore, .. } = &mut command {
            *restore = Some(Box::new(RestoreSource { backup: Some(backup), ..restore_source() }));
        }
        command
    };
    assert_eq!(region.refused(drop()), Refusal::BackupInUse);
    assert_eq!(region.refused(restore("one")), Refusal::BackupInUse);
    for partition in [FIRST, SECOND] {
        based(&mut region, backup, partition, 20);
    }
    for partition in [FIRST, SECOND] {
        covered(&mut region, backup, partition, 20);
    }
    let Done::Table(table) = region.done(restore("one")) else { panic!("no table") };
    assert_eq!(region.refused(restore("two")), Refusal::BackupInUse);
    assert_eq!(region.refused(drop()), Refusal::BackupInUse);
    let partition = PartitionId(SECOND.0 + 1);
    region.done(Command::PartitionRestored { table, partition, at_ms: 30 });
    region.done(drop());
    assert_eq!(region.state.backups().count(), 0);
    assert_eq!(region.refused(restore("two")), Refusal::BackupNotFound);
    region.done(Command::Backup(BackupCommand::Gone { backup }));
    assert_eq!(region.refused(drop()), Refusal::BackupNotFound);
}

#[test]
fn backups_of_one_millisecond_have_labels_of_their_own() {
    let (mut region, _, _) = with_backup();
    for _ in 0..100 {
        ask(&mut region, 10);
    }
    for name in ["u", "v"] {
        region.active_table(name);
        let change = LocalChange::Recovery(Some(35));
        region.done(Command::ChangeOwn { name: name.to_owned(), change, at_ms: 5 });
        let backup = Some(LastBackup { at_ms: 10, items: 0, bytes: 0 });
        region.done(Command::DeleteTable { name: name.to_owned(), force: false, backup });
    }
    let labels: std::collections::BTreeSet<String> =
        region.state.backups().map(BackupRecord::label).collect();
    assert_eq!(labels.len(), 103);
    assert!(labels.iter().all(|label| label.starts_with("00000000000010-") && label.len() == 23));
}

#[test]
fn deletions_from_before_backups_had_a_size_are_read() {
    let read = |text: &str| serde_json::from_str::<Command>(text).unwrap();
    let delete = |force, backup| Command::DeleteTable { name: "t".to_owned(), force, backup };
    let last = |items, bytes| Some(LastBackup { at_ms: 100, items, bytes });
    let old = r#"{"DeleteTable":{"name":"t","force":false,"backup_ms":100}}"#;
    assert_eq!(read(old), delete(false, last(0, 0)));
    assert_eq!(read(r#"{"DeleteTable":{"name":"t"}}"#), delete(false, None));
    let sized = delete(true, last(3, 40));
    assert_eq!(Command::decode(&sized.encode()), Ok(sized));
}

fn with_manifest() -> (Region, TableId, BackupId) {
    let (mut region, table) = with_table();
    let change = LocalChange::Recovery(Some(7));
    region.done(Command::ChangeOwn { name: "t".to_owned(), change, at_ms: 1 });
    let backup = ask(&mut region, 10);
    (region, table, backup)
}

fn accepts(region: &mut Region, command: BackupCommand) -> bool {
    region.state.execute(&Command::Backup(command)).is_ok()
}

fn step(region: &mut Region, backup: BackupId, step: ManifestStep) -> bool {
    accepts(region, BackupCommand::Manifest { backup, step })
}

fn verify(region: &mut Region, backup: BackupId) {
    for partition in [FIRST, SECOND] {
        assert!(step(region, backup, ManifestStep::Begun { partition, committed_ms: 12 }));
    }
    for partition in [FIRST, SECOND] {
        let history = VerifiedHistory { base: 5, position: 9 };
        assert!(step(region, backup, ManifestStep::Verified { partition, history }));
    }
}

#[test]
fn a_manifest_keeps_its_time_and_blocks_no_split() {
    let (mut region, table, backup) = with_manifest();
    assert!(region.state.may_split(region.state.table_by_id(table).unwrap()));
    assert!(!step(&mut region, backup, ManifestStep::Stored));
    verify(&mut region, backup);
    assert!(step(&mut region, backup, ManifestStep::Begun { partition: FIRST, committed_ms: 99 }));
    assert_eq!(RegionState::decode(&region.state.encode()).unwrap(), region.state);
    assert!(!region.state.all_backups()[&backup].is_available());
    assert!(step(&mut region, backup, ManifestStep::Stored));
    let record = &region.state.all_backups()[&backup];
    assert_eq!((record.is_available(), record.at_ms), (true, 12));
    assert!(!step(&mut region, backup, ManifestStep::CopyInFull));
}

#[test]
fn a_manifest_that_becomes_a_full_backup_ignores_its_delayed_steps() {
    let (mut region, table, backup) = with_manifest();
    verify(&mut region, backup);
    assert!(step(&mut region, backup, ManifestStep::CopyInFull));
    assert!(!step(&mut region, backup, ManifestStep::Stored));
    assert_eq!(region.state.all_backups()[&backup].point_in_time_ms(), None);
    assert!(!region.state.may_split(region.state.table_by_id(table).unwrap()));
}

#[test]
fn known_damage_names_its_backups_and_no_manifest_builds_on_it() {
    let (mut region, table, old) = with_manifest();
    verify(&mut region, old);
    assert!(step(&mut region, old, ManifestStep::Stored));
    let running = ask(&mut region, 11);
    verify(&mut region, running);
    let find = |region: &mut Region, finding| {
        accepts(region, BackupCommand::Scrubbed { table, partition: FIRST, finding })
    };
    let damaged = || ScrubFinding::Checked { base_min: 6, errors: vec![(old.0, "lost".into())] };
    assert!(find(&mut region, damaged()));
    assert_eq!(region.state.all_backups()[&old].damage().unwrap(), "lost");
    assert!(!step(&mut region, running, ManifestStep::Stored));
    let full = ask(&mut region, 12);
    assert!(!region.state.all_backups()[&full].is_manifest());

    assert!(!find(&mut region, ScrubFinding::Repaired { base_min: 3 }));
    assert!(find(&mut region, ScrubFinding::Repaired { base_min: 6 }));
    assert_eq!(RegionState::decode(&region.state.encode()).unwrap(), region.state);
    assert!(find(&mut region, damaged()), "the old backup is still damaged");
    assert!(!region.state.table_by_id(table).unwrap().awaits_archive_repair());
    assert!(region.state.scrub().suspects.is_empty());
    assert!(find(&mut region, ScrubFinding::Checked { base_min: 0, errors: Vec::new() }));
    assert_eq!(region.state.all_backups()[&old].damage(), None);
    assert!(region.state.table_by_id(table).unwrap().archive_damage.is_empty());
    assert!(!step(&mut region, running, ManifestStep::Stored), "it predates the repair");
}

#[test]
fn a_backup_remembers_a_write_region_whose_writes_did_not_arrive() {
    let create = Command::Backup(BackupCommand::Create {
        table: "t".to_owned(),
        backup: "b".to_owned(),
        items: 1,
        bytes: 2,
        at_ms: 10,
        received_ms: None,
        may_share: false,
        awaited_region: Some("far".to_owned()),
    });
    let backup = BackupId(1);
    let received = |received_ms| Command::Backup(BackupCommand::Received { backup, received_ms });
    for received_ms in [10, 11] {
        let mut region = with_table().0;
        region.done(create.clone());
        assert_eq!(region.state.all_backups()[&backup].waits_for(), Some("far"));
        region.done(received(received_ms));
        assert_eq!(region.refused(received(99)), Refusal::Stale);
        let record = &region.state.all_backups()[&backup];
        assert_eq!(record.waits_for(), None);
        assert_eq!(record.received_ms, Some(received_ms));
        assert_eq!(record.awaited_region.is_some(), received_ms == 10);
    }
    crate::tests::check(
        "waiting-backup-commands-1",
        include_bytes!("../../../samples/waiting-backup-commands-1.bin"),
        &[create, received(11)],
    );
}
