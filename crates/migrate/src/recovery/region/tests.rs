//! The tables and times that the recovery of a region selects, and when it fails.

use super::*;
use crate::recovery::request::{RegionScope, Scope};
use crate::recovery::selection::tests::{copy, described};
use crate::recovery::selection::{LostCluster, select};
use meridian_admin::types::{
    Archive, Archived, ArchivedKind, BackupPlan, DescribedArchiving, DescribedGlobalTable,
    KinesisStream, RecoveredTable, RegionDescription, RestoredHistory, TriggerDescription,
    VaultDescriptions,
};

/// A history of region `r` that begins at the time 0.
fn history(number: u64, name: &str, latest_ms: u64) -> Archived {
    Archived {
        region: "r".to_owned(),
        kind: ArchivedKind::Table,
        number,
        name: Some(name.to_owned()),
        earliest: Some(time(0)),
        latest: Some(time(latest_ms)),
        latest_ms: Some(latest_ms),
        ..Archived::default()
    }
}

fn in_region(region: &str, entry: Archived) -> Archived {
    Archived { region: region.to_owned(), ..entry }
}

fn backup(number: u64, name: &str, at_ms: u64) -> Archived {
    Archived { kind: ArchivedKind::Backup, ..history(number, name, at_ms) }
}

fn unreadable(entry: Archived) -> Archived {
    let error = Some("needs the master key".to_owned());
    Archived { name: None, latest_ms: None, error, ..entry }
}

/// A description of the time 50, in which every table is archived at intervals of 30 s.
fn archived(region: &str, tables: &[(u64, &str)]) -> RegionDescription {
    let ids = tables.iter().map(|(id, _)| *id).collect();
    let archiving = Some(DescribedArchiving { interval_ms: 30_000, tables: ids });
    RegionDescription { at_ms: 50, archiving, ..described(region, tables) }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn request(tables: &[&str], at_ms: Option<u64>, separately: &[&str]) -> Request {
    let scope = RegionScope { from_region: "r".to_owned(), at_ms, separately: names(separately) };
    Request {
        vault: None,
        from_cluster: None,
        tables: names(tables),
        excluded: Vec::new(),
        is_dry_run: false,
        scope: Scope::Region(scope),
    }
}

fn everything() -> Request {
    request(&[], None, &[])
}

fn from_vault(tables: &[&str], at_ms: Option<u64>) -> Request {
    Request { vault: Some("far".to_owned()), ..request(tables, at_ms, &[]) }
}

/// One line for each decision, or the error. `catalog` has the tables of the new cluster, whose region `r` is restoring.
fn decide_beside(
    entries: &[Archived],
    descriptions: &[RegionDescription],
    request: &Request,
    catalog: &anyhow::Result<Catalog>,
) -> Vec<String> {
    let listing = Archive { archived: entries.to_vec(), ..Archive::default() };
    let stored = VaultDescriptions { descriptions: descriptions.to_vec(), unreadable: Vec::new() };
    let source = Source::new(listing, String::new(), stored, request).unwrap();
    let lost = LostCluster::new(&source.stored.descriptions);
    let selection = select(&Vec::from_iter(&source.entries), &lost, request);
    let scope = request.region_scope().unwrap();
    let mut plan = match plan::plan(request, scope, &source, &lost, &selection) {
        Ok(plan) => plan,
        Err(error) => return vec![error],
    };
    replicas::plan_replicas(&mut plan, request, "r", catalog);
    let fails = outcome_of(request, &plan, BTreeMap::new()).error.is_some();
    assert_eq!(fails, plan.skipped.iter().any(|it| it.is_needed));
    let preview_fails = preview_error(&plan).is_some();
    assert!(preview_fails || !fails, "a dry run must fail too");
    let lack =
        lacking_writes_error(request, &source.entries, &plan).map(|_| "lacks writes".to_owned());
    let tables = plan.tables.iter().map(|it| {
        format!("{} from {}/{} at {}", it.name, it.entry.region, it.entry.number, it.at_ms)
    });
    let replicas =
        plan.replicas.iter().map(|it| format!("{} from {}", it.table.name, it.restored_in));
    let skipped = plan
        .skipped
        .iter()
        .map(|it| format!("{} {}", if it.is_needed { "missing" } else { "left" }, it.table));
    tables.chain(replicas).chain(skipped).chain(lack).collect()
}

fn decide(entries: &[Archived], all: &[RegionDescription], request: &Request) -> Vec<String> {
    decide_beside(entries, all, request, &Ok(Catalog::new()))
}

#[test]
fn a_description_tells_a_quiet_table_from_a_deleted_one() {
    let entries =
        [history(1, "busy", 100_000), history(2, "quiet", 75_000), history(3, "gone", 99_000)];
    let all = [archived("r", &[(1, "busy"), (2, "quiet")])];
    assert_eq!(
        decide(&entries, &all, &everything()),
        ["busy from r/1 at 75000", "quiet from r/2 at 75000", "left gone"]
    );
    assert_eq!(decide(&entries, &all, &request(&["gone"], None, &[])), ["gone from r/3 at 99000"]);
}

#[test]
fn the_table_of_the_monitor_is_needed_only_if_it_is_named() {
    let orders = history(1, "orders", 100_000);
    let all = [archived("r", &[(1, "orders"), (2, "meridian-monitor")])];
    let restored = "orders from r/1 at 100000";
    assert_eq!(decide(std::slice::from_ref(&orders), &all, &everything()), [restored]);
    let named =
        decide(std::slice::from_ref(&orders), &all, &request(&["meridian-monitor"], None, &[]));
    assert!(named[0].starts_with("--table meridian-monitor: "), "{named:?}");

    let empty = Archived { latest_ms: None, ..history(2, "meridian-monitor", 0) };
    let left = [restored, "left meridian-monitor"];
    assert_eq!(decide(&[orders.clone(), empty], &all, &everything()), left);
    assert_eq!(decide(&[orders, backup(1, "meridian-monitor", 10)], &[], &everything()), left);
}

#[test]
fn without_a_description_a_history_that_ends_early_fails_the_recovery() {
    let entries = [
        history(1, "music", 100_000),
        history(2, "films", 90_000),
        history(3, "ended", 89_999),
        in_region("s", history(4, "other", 999_000)),
        backup(6, "music", 999_000),
    ];
    let both = ["films from r/2 at 90000", "music from r/1 at 90000"];
    assert_eq!(decide(&entries, &[], &everything()), [both[0], both[1], "missing ended"]);
    let excluding = Request { excluded: names(&["ended"]), ..everything() };
    assert_eq!(decide(&entries, &[], &excluding), both);
    assert_eq!(decide(&entries, &[], &request(&["ended"], None, &[])), ["ended from r/3 at 89999"]);
    assert_eq!(
        decide(&entries, &[], &request(&[], None, &["ended", "films"])),
        ["music from r/1 at 100000", "ended from r/3 at 89999", "films from r/2 at 90000"]
    );
    assert!(decide(&entries, &[], &request(&["gone"], None, &[]))[0].starts_with("--table gone"));
    assert!(decide(&[], &[], &everything())[0].starts_with("the archive has no table"));
}

#[test]
fn a_named_table_whose_history_ends_early_does_not_set_the_others_back() {
    let entries =
        [history(1, "music", 100_000), history(2, "films", 95_000), history(3, "ended", 20_000)];
    let named = ["music", "films", "ended"];
    assert_eq!(
        decide(&entries, &[], &request(&named, None, &[])),
        ["films from r/2 at 95000", "music from r/1 at 95000", "ended from r/3 at 20000"]
    );
    assert_eq!(
        decide(&entries, &[], &request(&named, Some(10_000), &[])),
        ["ended from r/3 at 10000", "films from r/2 at 10000", "music from r/1 at 10000"]
    );
}

#[test]
fn a_live_table_without_current_data_fails_the_recovery() {
    let entries = [
        history(1, "busy", 100_000),
        history(2, "stalled", 20_000),
        history(3, "disabled", 99_000),
        backup(7, "manual", 50_000),
        backup(8, "gone", 50_000),
    ];
    let tables = [(1, "busy"), (2, "stalled"), (3, "disabled"), (4, "manual")];
    let archiving = Some(DescribedArchiving { interval_ms: 30_000, tables: vec![1, 2] });
    let all = [RegionDescription { archiving, ..archived("r", &tables) }];
    assert_eq!(
        decide(&entries, &all, &everything()),
        [
            "busy from r/1 at 100000",
            "missing disabled",
            "missing manual",
            "missing stalled",
            "left gone"
        ]
    );
    let error = &decide(&entries, &all, &request(&["manual"], None, &[]))[0];
    assert!(error.contains("only backup 7 of it: `admin restore 7 manual --backup"), "{error}");
}

#[test]
fn a_history_that_began_after_the_description_is_restored() {
    let late = |number, name| Archived { earliest: Some(time(60)), ..history(number, name, 900) };
    let archiving = Some(DescribedArchiving::default());
    let all = [RegionDescription { archiving, ..archived("r", &[(1, "enabled")]) }];
    assert_eq!(
        decide(&[late(1, "enabled"), late(2, "created")], &all, &everything()),
        ["created from r/2 at 900", "enabled from r/1 at 900"]
    );
}

#[test]
fn a_name_stands_for_the_table_that_had_it_at_the_requested_time() {
    let successor = Archived { earliest: Some(time(40)), ..history(1, "music", 900) };
    let entries = [history(9, "music", 30), successor];
    for all in [&[archived("r", &[(1, "music")])][..], &[]] {
        assert_eq!(decide(&entries, all, &everything()), ["music from r/1 at 900", "left music"]);
        assert_eq!(decide(&entries, all, &request(&[], Some(20), &[])), ["music from r/9 at 20"]);
    }
}

#[test]
fn a_dry_run_fails_for_a_time_that_a_history_does_not_include() {
    let entry = &Archived { earliest: Some(time(40)), ..history(1, "t", 900) };
    let fails = |at_ms| {
        let table = Planned {
            name: "t",
            entry,
            at_ms,
            is_separate: false,
            is_global: false,
            is_strong: false,
        };
        preview_error(&Plan { tables: vec![table], ..Plan::default() }).is_some()
    };
    assert_eq!([39, 40, 900, 901].map(fails), [true, false, false, true]);
}

#[test]
fn a_swap_after_the_requested_time_is_undone() {
    // The listing has the names of the requested time, or else the first ones.
    let repaired = Archived { earliest: Some(time(40)), ..history(2, "repaired", 900) };
    let entries = [history(1, "orders", 900), repaired];
    let mut swapped = archived("r", &[(1, "repaired"), (2, "orders")]);
    swapped.tables[1].created_ms = 30;
    assert_eq!(
        decide(&entries, &[swapped], &request(&[], Some(20), &[])),
        ["orders from r/1 at 20"]
    );
}

#[test]
fn a_region_name_stands_for_its_last_incarnation() {
    let entries = [history(1, "before", 900), in_region("r.1", history(1, "after", 90_000))];
    let mut rebuilt = RegionDescription { revision: 1, ..archived("r.1", &[(1, "after")]) };
    rebuilt.cluster.former_regions = names(&["r"]);
    let all = [archived("r", &[(1, "before")]), rebuilt];
    assert_eq!(decide(&entries, &all, &everything()), ["after from r.1/1 at 90000", "left before"]);
    assert_eq!(decide(&entries[..1], &all[..1], &everything()), ["before from r/1 at 900"]);
}

#[test]
fn a_global_table_comes_from_a_region_that_archived_it_for_longer() {
    let entries = |other_ms| [history(1, "t", 100_000), in_region("s", history(1, "t", other_ms))];
    assert_eq!(decide(&entries(101_000), &[], &everything()), ["t from r/1 at 100000"]);
    assert_eq!(decide(&entries(108_000), &[], &everything()), ["t from s/1 at 108000"]);
    let earlier = request(&[], Some(90_000), &[]);
    assert_eq!(decide(&entries(108_000), &[], &earlier), ["t from r/1 at 90000"]);
    assert_eq!(decide(&entries(200_000), &[], &everything()), ["t from s/1 at 200000"]);
}

#[test]
fn the_history_of_a_cut_off_region_yields_to_a_complete_one_or_fails_the_dry_run() {
    let cut_off = Archived { complete_ms: Some(20_000), ..history(1, "t", 100_000) };
    let beside = |complete_ms, latest_ms, request: Request| {
        let other = Archived { complete_ms, ..in_region("s", history(1, "t", latest_ms)) };
        decide(&[cut_off.clone(), other], &[], &request)
    };
    let own = "t from r/1 at 100000";
    assert_eq!(beside(None, 92_000, everything()), ["t from s/1 at 92000"]);
    assert_eq!(beside(None, 22_000, everything()), [own], "s was lost first");
    assert_eq!(beside(None, 60_000, everything()), [own, "lacks writes"]);
    assert_eq!(beside(Some(20_000), 99_000, everything()), [own, "lacks writes"]);
    let earlier = || request(&[], Some(90_000), &[]);
    let own = "t from r/1 at 90000";
    assert_eq!(beside(None, 92_000, earlier()), [own], "the restore takes the items of s");
    assert_eq!(beside(None, 60_000, earlier()), [own, "lacks writes"]);
}

#[test]
fn a_cut_off_history_that_is_passed_over_is_named() {
    let warnings = |cut_off_until_ms: u64| {
        let entries = [
            Archived { complete_ms: Some(20_000), ..history(1, "t", cut_off_until_ms) },
            in_region("s", history(1, "t", 92_000)),
        ];
        let table = Planned {
            name: "t",
            entry: &entries[1],
            at_ms: 92_000,
            is_separate: false,
            is_global: true,
            is_strong: false,
        };
        let plan = Plan { tables: vec![table], ..Plan::default() };
        stranded_warnings(&everything(), &entries, &plan)
    };
    let named = warnings(100_000);
    assert!(named.len() == 1 && named[0].contains("--from-region r "), "{named:?}");
    assert!(warnings(22_000).is_empty(), "r was lost, and not cut off");
}

#[test]
fn a_global_table_is_restored_in_one_region_only() {
    let entries = [history(1, "t", 100_000), in_region("s", history(1, "t", 99_000))];
    let catalog = |table_id: Option<u64>, at_ms| {
        let history =
            table_id.map(|table_id| RestoredHistory { table_id, at_ms, ..Default::default() });
        let table = RecoveredTable { history, ..RecoveredTable::default() };
        Catalog::from([("s".to_owned(), BTreeMap::from([("t".to_owned(), table)]))])
    };
    let beside = |catalog| decide_beside(&entries, &[], &everything(), &catalog);
    assert_eq!(beside(Ok(catalog(Some(1), 99_000))), ["t from s"]);
    assert_eq!(beside(Ok(catalog(Some(1), 5))), ["missing t"], "it is left from a rehearsal");
    assert_eq!(beside(Ok(catalog(Some(2), 99_000))), ["missing t"]);
    assert_eq!(beside(Ok(catalog(None, 0))), ["missing t"]);
    assert_eq!(beside(Err(anyhow!("unreachable"))), ["missing t"]);
    let mut strong = archived("r", &[(1, "t")]);
    strong.cluster.global_tables = vec![DescribedGlobalTable {
        id: 1,
        name: "t".to_owned(),
        replicas: names(&["r", "s"]),
        is_strong: true,
        ..DescribedGlobalTable::default()
    }];
    let restored = Ok(catalog(Some(1), 99_000));
    assert_eq!(decide_beside(&entries, &[strong], &everything(), &restored), ["missing t"]);
    let named = request(&["t"], None, &[]);
    let unchecked = decide_beside(&entries, &[], &named, &Err(anyhow!("unreachable")));
    assert_eq!(unchecked, ["t from r/1 at 100000"]);
    assert!(replicas::split_message(&catalog(Some(1), 5), "t", "r").is_some());
    assert_eq!(replicas::split_message(&catalog(None, 0), "t", "r"), None);
}

#[test]
fn an_unreadable_history_fails_the_recovery_and_explains_an_error() {
    let entries = [history(1, "music", 900), unreadable(history(5, "", 0))];
    assert_eq!(decide(&entries, &[], &everything()), ["music from r/1 at 900", "missing number 5"]);
    for asked in [everything(), request(&["music"], None, &[])] {
        let error = &decide(&entries[1..], &[], &asked)[0];
        assert!(error.contains("table number 5: needs the master key"), "{error}");
    }
}

#[test]
fn a_vault_gives_the_newest_data_of_a_table_whichever_region_copied_it() {
    let cut_off = Archived { complete_ms: Some(30), ..copy("r", 90, 2, "cut-off", 90) };
    let entries = [
        copy("r", 10, 1, "moved", 10),
        copy("s", 20, 1, "moved", 20),
        cut_off,
        copy("s", 50, 2, "cut-off", 50),
        copy("r", 60, 3, "namesake", 60),
        copy("s", 70, 4, "namesake", 70),
    ];
    assert_eq!(
        decide(&entries, &[], &from_vault(&[], None)),
        ["cut-off from s/50 at 50", "moved from s/20 at 20", "namesake from r/60 at 60"]
    );
}

#[test]
fn copies_of_regions_that_were_cut_off_from_each_other_fail_the_recovery() {
    let partial = |region, complete_ms, at_ms| Archived {
        complete_ms: Some(complete_ms),
        ..copy(region, 1, 1, "t", at_ms)
    };
    let beside =
        |other| decide(&[partial("r", 10_040, 60_000), other], &[], &from_vault(&[], None));
    assert_eq!(
        beside(partial("s", 10_000, 60_000)),
        ["t from r/1 at 60000", "missing another copy of t"]
    );
    assert_eq!(beside(partial("s", 9_000, 9_000)), ["t from r/1 at 60000"], "it precedes the cut");
    assert_eq!(beside(partial("s", 50_000, 50_000)), ["t from s/1 at 50000"], "r was marked Lost");
}

#[test]
fn a_newer_copy_of_another_region_that_has_no_id_fails_the_recovery() {
    let entries = [
        backup(1, "music", 10),
        backup(7, "music", 90),
        backup(3, "music", 50),
        backup(4, "films", 52),
        in_region("s", backup(1, "films", 95)),
    ];
    assert_eq!(
        decide(&entries, &[], &from_vault(&[], None)),
        ["music from r/7 at 90", "missing films"]
    );
    assert_eq!(
        decide(&entries, &[], &from_vault(&[], Some(55))),
        ["films from r/4 at 52", "music from r/3 at 50"]
    );
    let error = &decide(&entries, &[], &from_vault(&["films"], None))[0];
    assert!(error.contains("an older one is backup 4 of region r"), "{error}");
}

#[test]
fn an_unreadable_copy_that_may_be_newer_than_a_restored_one_fails_the_recovery() {
    let second = |other: Archived, tables: &[&str]| {
        decide(&[backup(5, "music", 50), other], &[], &from_vault(tables, None)).remove(1)
    };
    let unread = |number| unreadable(backup(number, "", 0));
    assert_eq!(second(unread(6), &["music"]), "missing backup 6 of region r");
    assert_eq!(second(unread(4), &["music"]), "left backup 4 of region r");
    assert_eq!(second(unread(4), &[]), "missing backup 4 of region r");
    assert_eq!(second(in_region("s", unread(4)), &["music"]), "missing backup 4 of region s");
    assert_eq!(second(in_region("s", backup(9, "films", 90)), &[]), "left films");
}

#[test]
fn a_table_that_an_interrupted_command_restored_from_older_data_has_failed() {
    let is_outdated = |request: Request, restored_ms| {
        outdated_message(&request, &time(restored_ms), 100_000).is_some()
    };
    assert!(is_outdated(from_vault(&[], None), 99_999));
    assert!(!is_outdated(from_vault(&[], None), 100_000));
    assert!(is_outdated(everything(), 39_999));
    assert!(!is_outdated(everything(), 40_000));
}

#[test]
fn a_description_that_is_much_later_than_every_history_shows_a_stall() {
    let entries = [history(1, "stalled", 20_000)];
    let all = [RegionDescription { at_ms: 200_000, ..archived("r", &[(1, "stalled")]) }];
    let error = &decide(&entries, &all, &everything())[0];
    assert!(error.contains("archiving had stalled"), "{error}");
}

#[test]
fn a_table_whose_copies_are_all_later_than_the_requested_time_fails_the_recovery() {
    let entries = [copy("r", 1, 1, "early", 10), copy("r", 2, 2, "late", 40)];
    let mut description = archived("r", &[(1, "early"), (2, "late"), (3, "created")]);
    description.tables[2].created_ms = 30;
    assert_eq!(
        decide(&entries, &[description], &from_vault(&[], Some(20))),
        ["early from r/1 at 10", "missing late"]
    );
}

#[test]
fn in_its_own_cluster_a_region_name_never_stands_for_an_older_incarnation() {
    let chosen = |listed_in: &str| {
        let listing = Archive {
            cluster: Some(String::new()),
            region: Some(listed_in.to_owned()),
            archived: ["r", "r.1", "r.2"].map(|it| in_region(it, history(1, "t", 900))).to_vec(),
            ..Archive::default()
        };
        let source =
            Source::new(listing, String::new(), VaultDescriptions::default(), &everything());
        source.map_or_else(|error| error.to_string(), |it| it.region)
    };
    assert_eq!(chosen("r.2"), "r.1");
    let error = chosen("s");
    assert!(error.contains("--from-region r.2 for its last incarnation, or r.1"), "{error}");
}

#[test]
fn a_warning_names_what_another_cluster_does_not_get_back() {
    let warning = |descriptions: &[RegionDescription], listed_by: &str| {
        let archived = vec![history(1, "t", 900)];
        let listing =
            Archive { cluster: Some(listed_by.to_owned()), archived, ..Archive::default() };
        let stored =
            VaultDescriptions { descriptions: descriptions.to_vec(), unreadable: Vec::new() };
        let request = everything();
        let source = Source::new(listing, String::new(), stored, &request).unwrap();
        let lost = LostCluster::new(&source.stored.descriptions);
        let selection = select(&Vec::from_iter(&source.entries), &lost, &request);
        let scope = request.region_scope().unwrap();
        let plan = plan::plan(&request, scope, &source, &lost, &selection).unwrap();
        unrecovered_warning(&source, &plan)
    };
    let mut all = [archived("r", &[(1, "t")])];
    assert_eq!(warning(&all, "new"), None);
    assert!(warning(&[], "new").unwrap().contains("recovers no triggers"));
    let trigger = |table: &str| TriggerDescription {
        name: format!("on-{table}"),
        table: table.to_owned(),
        ..TriggerDescription::default()
    };
    all[0].cluster.triggers = vec![trigger("t"), trigger("other")];
    all[0].cluster.plans = vec![BackupPlan { name: "daily".to_owned(), ..BackupPlan::default() }];
    all[0].tables[0].kinesis = Some(KinesisStream::default());
    let text = warning(&all, "new").unwrap();
    let expected = ": trigger on-t, the Kinesis destination of t, backup plan daily";
    assert!(text.ends_with(expected), "{text}");
    assert_eq!(warning(&all, ""), None, "the cluster has lost only the region");
}
