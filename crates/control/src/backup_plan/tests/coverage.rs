//! The parts of a plan that have no effect.

use super::*;

fn gaps(world: &World, region: usize) -> Vec<String> {
    let gaps = world.planning(region).coverage_problems(&world.global.state.backup_plans()["p"]);
    gaps.into_iter().map(|(gap, subject)| format!("{gap:?} {subject}")).collect()
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn tags() -> BTreeMap<String, String> {
    [("backup".to_owned(), "daily".to_owned())].into()
}

fn tag(world: &mut World, name: &str) {
    let name = name.to_owned();
    let change = LocalChange::Tag(tags());
    world.regions[0].done(Command::ChangeOwn { name, change, at_ms: 1 });
}

fn swap(world: &mut World, first: &str, second: &str) {
    world.regions[0].done(Command::SwapTables { first: first.into(), second: second.into() });
}

#[test]
fn a_selector_is_reported_while_it_matches_nothing() {
    let tables = names(&["prod-*", "later", "old"]);
    let exclude = names(&["old", "*-tmp"]);
    let mut world =
        world_with(PlanSettings { tables, exclude, tags: tags(), ..settings(daily(1)) });
    world.regions[0].active_table("old");
    tag(&mut world, "old");
    assert_eq!(
        gaps(&world, 0),
        [
            "UnmatchedTable later",
            "UnmatchedTable old",
            "UnmatchedTags backup=daily",
            "UnmatchedExclusion *-tmp"
        ]
    );
    world.regions[0].done(create("later", placed(1, &[1])));
    world.regions[0].active_table("prod-tmp");
    tag(&mut world, "prod-orders");
    assert_eq!(gaps(&world, 0), ["UnmatchedTable old"]);
    world.delete("prod-orders");
    assert_eq!(
        gaps(&world, 0),
        ["UnmatchedTable prod-*", "UnmatchedTable old", "UnmatchedTags backup=daily"]
    );
}

#[test]
fn a_name_that_loses_its_tags_is_reported_until_it_is_tagged_or_excluded() {
    let by_tags = PlanSettings { tables: Vec::new(), tags: tags(), ..settings(daily(3)) };
    let mut world = world_with(by_tags.clone());
    tag(&mut world, "prod-orders");
    world.regions[0].active_table("restored");
    world.days(2, &[0]);
    assert!(gaps(&world, 0).is_empty());
    swap(&mut world, "prod-orders", "restored");
    assert_eq!(gaps(&world, 0), ["UntaggedTable prod-orders"]);
    tag(&mut world, "prod-orders");
    assert!(gaps(&world, 0).is_empty());

    world.days(1, &[0]);
    world.delete("prod-orders");
    world.regions[0].active_table("prod-orders");
    assert_eq!(gaps(&world, 0), ["UntaggedTable prod-orders"]);
    world.apply(PlanSettings { exclude: names(&["prod-orders"]), ..by_tags });
    assert!(gaps(&world, 0).is_empty());
}

#[test]
fn a_table_that_is_no_longer_selected_is_reported_and_keeps_its_backups() {
    let mut world = world_with(settings(daily(2)));
    world.regions[0].active_table("restored");
    world.days(2, &[0]);
    swap(&mut world, "prod-orders", "restored");
    world.days(4, &[0]);
    assert_eq!(gaps(&world, 0), ["DeselectedTable restored"]);
    let dates = ["2027-01-01", "2027-01-02", "2027-01-05", "2027-01-06"];
    assert_eq!(world.dates(0, "prod-orders"), dates);
}

#[test]
fn a_region_that_cannot_take_the_backups_is_reported() {
    let mut world = World::new();
    world.global_table("prod-shared");
    world.apply(PlanSettings { region: Some("b".into()), ..settings(daily(1)) });
    assert!(gaps(&world, 0).is_empty() && gaps(&world, 1).is_empty());

    let table = world.regions[0].state.tables()["prod-shared"].clone();
    let mut global = GlobalSnapshot { version: 2, ..table.global.clone().unwrap() };
    global.replicas.remove("b");
    world.regions[0].done(Command::SetGlobal { table: table.id, global: Some(global) });
    assert_eq!(gaps(&world, 0), ["MissingReplica prod-shared", "UnusedRegion b"]);
    world.global.state.nodes.retain(|_, node| node.region != "b");
    assert_eq!(gaps(&world, 0), ["EmptyRegion b"]);
}
