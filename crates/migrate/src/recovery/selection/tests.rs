//! The choice of copies, deleted tables and ambiguous names.

use super::*;
use crate::recovery::request::{ClusterScope, Scope};

pub(crate) fn copy(region: &str, number: u64, id: u64, name: &str, at_ms: u64) -> Archived {
    Archived {
        region: region.to_owned(),
        kind: ArchivedKind::Backup,
        number,
        name: Some(name.to_owned()),
        latest_ms: Some(at_ms),
        table_id: Some(id),
        complete_ms: Some(at_ms),
        ..Archived::default()
    }
}

/// A copy that records neither its table's id nor how complete it is.
fn old_copy(region: &str, number: u64, name: &str, at_ms: u64) -> Archived {
    Archived { table_id: None, complete_ms: None, ..copy(region, number, 0, name, at_ms) }
}

/// Its tables were created at the time 10, and it has made nine backups.
pub(crate) fn described(region: &str, tables: &[(u64, &str)]) -> RegionDescription {
    let table = |&(id, name): &(u64, &str)| DescribedTable {
        id,
        name: name.to_owned(),
        created_ms: 10,
        ..DescribedTable::default()
    };
    RegionDescription {
        region: region.to_owned(),
        last_backup: 9,
        tables: tables.iter().map(table).collect(),
        ..RegionDescription::default()
    }
}

fn with_global(mut description: RegionDescription, id: u64, name: &str) -> RegionDescription {
    let name = name.to_owned();
    let replicas = vec!["a".to_owned(), "b".to_owned()];
    description.cluster.global_tables =
        vec![DescribedGlobalTable { id, name, replicas, ..DescribedGlobalTable::default() }];
    RegionDescription { revision: 5, ..description }
}

/// One line for each decision.
fn decide(
    copies: &[Archived],
    all: &[RegionDescription],
    choice: Option<(&str, &str)>,
) -> Vec<String> {
    let choices = choice.map(|(name, region)| (name.to_owned(), region.to_owned()));
    let scope = ClusterScope { choices: choices.into_iter().collect(), ..ClusterScope::default() };
    let request = Request {
        vault: Some("far".to_owned()),
        from_cluster: None,
        tables: Vec::new(),
        excluded: Vec::new(),
        is_dry_run: false,
        scope: Scope::Cluster(scope),
    };
    let found = select(&Vec::from_iter(copies), &LostCluster::new(all), &request);
    let label = |copy: &Archived| format!("{}/{}", copy.region, copy.number);
    let tables = found.tables.iter().map(|table| {
        format!("{} from {}", table.name, table.newest_copy().map_or("nothing".to_owned(), label))
    });
    tables
        .chain(found.ambiguous.iter().map(|all| format!("{} named {}", all.len(), all[0].name)))
        .chain(found.deleted.iter().map(|it| format!("deleted {}", label(it))))
        .chain(found.unreadable.iter().map(|it| format!("unreadable {}", label(it))))
        .collect()
}

#[test]
fn the_copy_with_the_newest_data_wins_whatever_its_region_and_its_label() {
    let cut_off = Archived { complete_ms: Some(40), ..copy("a", 2, 1, "orders", 90) };
    let copies = [copy("a", 1, 1, "orders", 30), cut_off, copy("b", 1, 1, "orders", 60)];
    let all = [with_global(described("a", &[(1, "orders")]), 1, "orders")];
    assert_eq!(decide(&copies, &all, None), ["orders from b/1"]);
    assert_eq!(decide(&copies, &[], None), ["orders from b/1"], "the ids suffice");
}

#[test]
fn a_later_copy_wins_although_a_silent_region_keeps_it_from_proving_more() {
    let copy = |region, number, complete_ms, at_ms| Archived {
        complete_ms: Some(complete_ms),
        ..copy(region, number, 1, "t", at_ms)
    };
    let same_region = [copy("a", 1, 50_000, 50_000), copy("a", 2, 10, 55_000)];
    assert_eq!(decide(&same_region, &[], None), ["t from a/2"]);
    let frozen = [copy("a", 7, 50_005, 900_000), copy("b", 1, 50_040, 60_000)];
    assert_eq!(decide(&frozen, &[], None), ["t from a/7"]);
}

#[test]
fn a_deleted_table_is_listed_and_its_successor_does_not_get_its_copy() {
    let copies = [
        copy("a", 1, 1, "orders", 20),
        copy("a", 2, 1, "orders", 30),
        copy("a", 3, 2, "gone", 30),
        old_copy("a", 4, "orders", 9),
    ];
    assert_eq!(
        decide(&copies, &[described("a", &[(3, "orders")])], None),
        ["orders from nothing", "deleted a/3", "deleted a/4", "deleted a/2"]
    );
}

#[test]
fn the_tables_of_drills_and_the_monitor_need_no_copy() {
    let all = [described(
        "a",
        &[(1, "drill-3565a1fbf18bcfb2"), (2, "meridian-monitor"), (3, "drill-bits")],
    )];
    assert_eq!(decide(&[], &all, None), ["drill-bits from nothing"]);
    assert_eq!(
        decide(&[copy("a", 1, 2, "meridian-monitor", 20)], &all, None),
        ["drill-bits from nothing", "meridian-monitor from a/1"]
    );
}

#[test]
fn a_table_that_is_newer_than_the_description_is_not_taken_for_deleted() {
    let copies = [copy("a", 10, 1, "new", 30), copy("b", 1, 2, "elsewhere", 30)];
    assert_eq!(
        decide(&copies, &[described("a", &[])], None),
        ["elsewhere from b/1", "new from a/10"]
    );
}

#[test]
fn copies_follow_their_table_through_a_swap_but_not_into_a_rebuilt_region() {
    let copies = [copy("a", 1, 1, "orders", 20), copy("a", 2, 2, "repaired", 30)];
    let swapped = described("a", &[(1, "repaired"), (2, "orders")]);
    assert_eq!(
        decide(&copies, std::slice::from_ref(&swapped), None),
        ["orders from a/2", "repaired from a/1"]
    );
    let mut rebuilt = RegionDescription { revision: 1, ..described("a.1", &[(1, "other")]) };
    rebuilt.cluster.former_regions = vec!["a".to_owned()];
    assert_eq!(
        decide(&copies, &[swapped, rebuilt], None),
        ["other from nothing", "deleted a/1", "deleted a/2"]
    );
}

#[test]
fn tables_that_share_a_name_are_ambiguous_until_a_region_is_chosen() {
    let copies = [copy("a", 1, 1, "users", 20), copy("b", 1, 2, "users", 30)];
    let all = [described("a", &[(1, "users")]), described("b", &[(2, "users")])];
    for all in [&all[..], &[]] {
        assert_eq!(decide(&copies, all, None), ["2 named users"]);
        assert_eq!(decide(&copies, all, Some(("users", "c"))), ["2 named users"]);
        assert_eq!(decide(&copies, all, Some(("users", "a"))), ["users from a/1"]);
    }
}

#[test]
fn old_copies_of_several_regions_are_one_table_only_if_a_description_says_so() {
    let copies = [
        old_copy("a", 1, "orders", 20),
        old_copy("b", 1, "orders", 30),
        old_copy("a", 2, "users", 20),
        old_copy("a.1", 1, "users", 40),
    ];
    assert_eq!(decide(&copies, &[], None), ["users from a.1/1", "2 named orders"]);
    let all = [with_global(described("a", &[(1, "orders")]), 1, "orders")];
    assert_eq!(decide(&copies[..2], &all, None), ["orders from b/1"]);
}

#[test]
fn an_unreadable_copy_matters_unless_every_table_has_a_later_one() {
    let unreadable =
        |number| Archived { name: None, latest_ms: None, ..old_copy("a", number, "", 0) };
    let copies = [unreadable(1), copy("a", 2, 1, "x", 20), unreadable(3), copy("a", 4, 2, "y", 40)];
    let all = [described("a", &[(1, "x"), (2, "y")])];
    assert_eq!(decide(&copies, &all, None)[2..], ["unreadable a/3"]);
    assert_eq!(decide(&copies, &[], None)[2..], ["unreadable a/1", "unreadable a/3"]);
}
