//! The tables and times that a rebuild selects.

use super::*;

fn row(number: u64, name: &str, latest_ms: u64) -> Archived {
    Archived {
        cluster: "c".to_owned(),
        region: "r".to_owned(),
        kind: ArchivedKind::Table,
        number,
        name: Some(name.to_owned()),
        latest: Some(format!("{latest_ms} ms")),
        latest_ms: Some(latest_ms),
        ..Archived::default()
    }
}

fn args(table: &[&str], at: Option<u64>) -> RebuildArgs {
    RebuildArgs {
        from_cluster: "c".to_owned(),
        from_region: "r".to_owned(),
        at,
        vault: None,
        separately: Vec::new(),
        dry_run: false,
        table: table.iter().map(|name| (*name).to_owned()).collect(),
    }
}

/// Number, name, and until when it is archived.
fn tables(plan: &Plan) -> Vec<(u64, &str, &str)> {
    plan.tables.iter().map(|one| (one.number, &*one.name, &*one.until)).collect()
}

#[test]
fn a_region_is_made_again_as_of_one_moment() {
    let ended = row(3, "ended", 89_999);
    let other = Archived { region: "s".to_owned(), ..row(4, "other", 999_000) };
    let damaged = Archived { error: Some("broken".to_owned()), name: None, ..row(5, "", 0) };
    let backup = Archived { kind: ArchivedKind::Backup, ..row(6, "music", 999_000) };
    let rows = [row(1, "music", 100_000), row(2, "films", 90_000), ended, other, damaged, backup];
    let found = plan(&rows, &args(&[], None)).unwrap();
    assert_eq!(tables(&found), [(2, "films", "90000 ms"), (1, "music", "100000 ms")]);
    assert_eq!(found.at_ms, 90_000, "what both have");
    let names: Vec<&str> = found.left.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!((names, found.gaps), (vec!["number 5", "ended"], 1));
    assert_eq!(plan(&rows, &args(&[], Some(7))).unwrap().at_ms, 7);
    let asked = plan(&rows, &args(&["ended"], None)).unwrap();
    assert_eq!((tables(&asked), asked.at_ms), (vec![(3, "ended", "89999 ms")], 89_999));
    assert!(plan(&rows, &args(&["gone"], None)).unwrap_err().contains("--table gone"));
    assert!(plan(&[], &args(&[], None)).is_err());
}

#[test]
fn a_separate_table_holds_back_no_other() {
    let rows = [
        row(1, "music", 100_000),
        row(2, "films", 99_000),
        row(3, "early", 92_000),
        row(4, "old", 5),
    ];
    let planned = |separately: &[&str]| {
        let args = RebuildArgs { separately: args(separately, None).table, ..args(&[], None) };
        let plan = plan(&rows, &args)?;
        let rows = preview(&jobs(&plan.tables, plan.at_ms, &args));
        Ok::<_, String>(Value::from_iter(
            rows.iter().map(|it| json!([it["table"], it["omitted_ms"]])),
        ))
    };
    assert_eq!(planned(&[]), Ok(json!([["early", 0], ["films", 7000], ["music", 8000]])));
    assert_eq!(
        planned(&["early", "old"]),
        Ok(json!([["films", 0], ["music", 1000], ["early", 0], ["old", 0]]))
    );
    assert!(planned(&["gone"]).unwrap_err().starts_with("--separately gone"));
}

#[test]
fn a_vault_gives_the_newest_copy_of_each_name_and_reports_newer_ones_of_other_regions() {
    let taken_over = Archived { region: "s".to_owned(), ..row(1, "films", 95) };
    let rows = [
        row(1, "music", 10),
        row(7, "music", 90),
        row(3, "music", 50),
        row(4, "films", 60),
        taken_over,
    ];
    let found = plan_from_vault(&rows, &args(&[], None)).unwrap();
    assert_eq!((tables(&found), found.gaps), (vec![(7, "music", "90 ms")], 1));
    let asked = plan_from_vault(&rows, &args(&["films"], None)).unwrap_err();
    assert!(asked.contains("an older one is backup 4 of region r"), "{asked}");
    assert!(matches!(&found.left[..], [(_, why)] if why.contains("backup 1 of region s")));
    let earlier = plan_from_vault(&rows, &args(&[], Some(55))).unwrap();
    assert_eq!((tables(&earlier), earlier.left.len()), (vec![(3, "music", "50 ms")], 0));
    assert!(plan_from_vault(&rows, &args(&["gone"], None)).unwrap_err().contains("table gone"));
}

#[test]
fn a_vault_gives_the_newest_data_of_a_table_whichever_region_copied_it() {
    let copy = |region: &str, (id, name), at_ms, complete_ms| Archived {
        region: region.to_owned(),
        table_id: Some(id),
        complete_ms: Some(complete_ms),
        ..row(at_ms, name, at_ms)
    };
    let rows = [
        copy("r", (1, "moved"), 10, 10),
        copy("s", (1, "moved"), 20, 20),
        copy("r", (2, "cut-off"), 90, 30),
        copy("s", (2, "cut-off"), 50, 50),
        copy("r", (3, "namesake"), 60, 60),
        copy("s", (4, "namesake"), 70, 70),
    ];
    let args = args(&[], None);
    let found = plan_from_vault(&rows, &args).unwrap();
    let jobs = jobs(&found.tables, 0, &args);
    let sources = jobs
        .iter()
        .map(|(tables, _)| Vec::from_iter(tables.iter().map(|it| (it.region.as_str(), it.number))));
    assert_eq!(Vec::from_iter(sources), [vec![("r", 60)], vec![("s", 50), ("s", 20)]]);
    assert_eq!((found.left.len(), found.gaps), (0, 0));
}

#[test]
fn a_copy_that_may_be_newer_than_a_restored_one_fails_the_rebuild() {
    let unread = |number| Archived {
        name: None,
        latest_ms: None,
        error: Some("needs the master key".to_owned()),
        ..row(number, "", 0)
    };
    let foreign = |row| Archived { region: "s".to_owned(), ..row };
    for (other, asked, gaps) in [
        (unread(6), Some("music"), 1),
        (unread(4), Some("music"), 0),
        (unread(4), None, 1),
        (foreign(unread(4)), Some("music"), 1),
        (foreign(row(9, "films", 90)), None, 0),
    ] {
        let found = plan_from_vault(&[row(5, "music", 50), other], &args(asked.as_slice(), None));
        assert_eq!(found.map(|it| (it.tables.len(), it.left.len(), it.gaps)), Ok((1, 1, gaps)));
    }
    let (earlier, later) = ("2027-01-01T09:00:00.000Z", "2027-01-01T10:00:00.000Z");
    assert!(outdated(earlier, later).is_some() && outdated(later, later).is_none());
}

#[test]
fn a_table_that_a_continued_rebuild_lacks_has_failed() {
    let rows = [row(1, "music", 50), row(2, "films", 50)];
    let tables = plan_from_vault(&rows, &args(&[], None)).unwrap().tables;
    let music = RestoredTable { table: "music".into(), at: None, status: None, failure: None };
    let omitted = omitted(&tables, &[music], false);
    assert!(matches!(&omitted[..], [it] if it.table == "films" && it.failure.is_some()));
}

#[test]
fn of_one_name_the_newest_is_made_again() {
    let rows = [row(2, "music", 100_000), row(9, "music", 99_000)];
    let found = plan(&rows, &args(&[], None)).unwrap();
    assert_eq!((tables(&found), found.at_ms), (vec![(2, "music", "100000 ms")], 100_000));
    assert_eq!(found.left.len(), 1);
}

#[test]
fn a_backup_that_is_later_than_the_table_is_named() {
    for (at_ms, is_named) in [(30_000, false), (50_000, true)] {
        let backup = Archived { kind: ArchivedKind::Backup, ..row(9, "films", at_ms) };
        let rows = [row(1, "music", 100_000), row(2, "films", 40_000), backup];
        let found = plan(&rows, &args(&[], None)).unwrap();
        assert_eq!(found.left.len(), 1);
        assert_eq!(found.left[0].1.ends_with("; backup 9 is of 50000 ms"), is_named);
    }
}

#[test]
fn an_error_explains_why_nothing_can_be_read() {
    let unread = |number| Archived {
        name: None,
        latest_ms: None,
        error: Some("needs the master key".to_owned()),
        ..row(number, "", 0)
    };
    let rows = [unread(5), unread(6)];
    for asked in [None, Some("music")] {
        let why = plan(&rows, &args(asked.as_slice(), None)).unwrap_err();
        assert!(why.contains("table number 5: needs the master key"), "{why}");
    }
}

#[test]
fn a_table_that_only_backups_have_is_named() {
    let backup =
        |number, name, at_ms| Archived { kind: ArchivedKind::Backup, ..row(number, name, at_ms) };
    let rows = [
        row(1, "music", 100_000),
        backup(7, "music", 50_000),
        backup(8, "films", 40_000),
        backup(9, "films", 30_000),
    ];
    let found = plan(&rows, &args(&[], None)).unwrap();
    let [(name, why)] = found.left.as_slice() else { panic!("{:?}", found.left) };
    assert_eq!(name, "films");
    assert!(why.starts_with("only backup 9, 8 of it: `admin restore 8 films --backup"), "{why}");
    assert!(plan(&rows, &args(&["music"], None)).unwrap().left.is_empty());
    let asked = plan(&rows, &args(&["films"], None)).unwrap_err();
    assert_eq!(asked, format!("--table films: {why}"));
    assert!(plan(&rows[2..], &args(&[], None)).unwrap_err().contains(why.as_str()));
}
