//! Who inherits which copy, and how copies are bounded and expire.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::global::tests::Cluster;
use crate::global::{Command, RegionStatus};
use crate::region::tests::definition;

const TABLE: TableId = TableId(1);

fn settings(policy_bytes: usize) -> RegionalSettings {
    let tags = [("team".to_owned(), "shop".to_owned())].into();
    let policy = Some("x".repeat(policy_bytes));
    let kinesis = Some(("arn".to_owned(), None));
    RegionalSettings {
        name: "t".into(),
        tags,
        policy,
        kinesis,
        deletion_protection: true,
        ..Default::default()
    }
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::of(&["a", "b"], 1);
    cluster.finalize(FeatureLevel::FLOOR);
    cluster
}

fn copy(cluster: &mut Cluster, table: TableId, applied: u64, settings: Option<RegionalSettings>) {
    let region = cluster.state.regions["a"].id;
    let tables = [(table, settings)].into();
    cluster.done(Command::Settings(SettingsCommand::Copy {
        region,
        applied,
        tables,
        is_complete: true,
        at_ms: 1,
    }));
}

fn rebuild(cluster: &mut Cluster) {
    cluster.moved("a", RegionStatus::Lost).unwrap();
    let expected_epoch = cluster.state.regions["a"].epoch;
    cluster.done(Command::RebuildRegion { region: "a".into(), expected_epoch });
}

#[test]
fn only_a_later_incarnation_inherits_and_from_the_latest_copy() {
    let mut cluster = cluster();
    copy(&mut cluster, TABLE, 7, Some(settings(2)));
    copy(&mut cluster, TABLE, 6, Some(settings(1)));
    copy(&mut cluster, TableId(2), 7, Some(settings(2)));
    copy(&mut cluster, TableId(2), 8, None);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), None);
    rebuild(&mut cluster);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), Some(settings(2)));
    assert_eq!(cluster.state.inherited_settings("t", TableId(2), "a"), None);
}

#[test]
fn a_copy_that_does_not_fit_names_what_it_omits() {
    let mut cluster = cluster();
    copy(&mut cluster, TableId(2), 1, Some(settings(COPIES_BYTES_MAX - 1_000)));
    copy(&mut cluster, TABLE, 1, Some(settings(20_000)));
    assert!(cluster.state.settings_copies.bytes() <= COPIES_BYTES_MAX);
    rebuild(&mut cluster);
    let inherited = cluster.state.inherited_settings("t", TABLE, "a").unwrap();
    assert!(inherited.deletion_protection && inherited.policy.is_none());
    assert_eq!(inherited.missing, [MissingSetting::Policy, MissingSetting::Tags].into());
}

#[test]
fn a_removed_replica_makes_room() {
    let mut cluster = cluster();
    copy(&mut cluster, TableId(2), 1, Some(settings(COPIES_BYTES_MAX - 1_000)));
    copy(&mut cluster, TableId(2), 2, None);
    copy(&mut cluster, TABLE, 2, Some(settings(20_000)));
    rebuild(&mut cluster);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), Some(settings(20_000)));
}

#[test]
fn a_restored_table_inherits_from_removed_replicas_and_takes_kinesis_only_with_the_name() {
    let mut cluster = cluster();
    copy(&mut cluster, TABLE, 1, Some(settings(2)));
    copy(&mut cluster, TABLE, 2, None);
    for (table, name, has_kinesis) in [(TableId(2), "t", true), (TableId(3), "copy", false)] {
        let inherit =
            SettingsCommand::Inherit { table, from: TABLE, name: name.into(), home: "b".into() };
        cluster.done(Command::Settings(inherit));
        let inherited = cluster.state.inherited_settings(name, table, "a").unwrap();
        assert_eq!(
            (inherited.policy, inherited.kinesis.is_some()),
            (settings(2).policy, has_kinesis)
        );
    }
}

#[test]
fn the_copies_of_a_deleted_table_expire_in_every_region() {
    let mut cluster = cluster();
    copy(&mut cluster, TABLE, 1, Some(settings(2)));
    cluster.state.settings_copies.store(TABLE, "b", &settings(2), None);
    copy(&mut cluster, TABLE, 2, None);
    cluster.state.settings_copies.forget_removed(2);
    assert!(cluster.state.settings_copies.tables.is_empty());
}

/// Makes a table of region "b" global under the name "t", and adds replicas that become Active.
fn share(cluster: &mut Cluster, table: TableId, regions: &[&str]) {
    let mut change = |it| cluster.done(Command::If { expected: Vec::new(), commands: vec![it] });
    let name = || "t".to_owned();
    let definition = definition();
    change(Command::CreateGlobalTable {
        name: name(),
        table,
        definition,
        region: "b".into(),
        at_ms: 1,
    });
    for region in regions {
        change(Command::AddReplica { name: name(), region: (*region).into(), at_ms: 1 });
        change(Command::ReplicaActive { name: name(), region: (*region).into(), at_ms: 1 });
    }
}

fn retire(cluster: &mut Cluster) {
    cluster.moved("a", RegionStatus::Lost).unwrap();
    let expected_epoch = cluster.state.regions["a"].epoch;
    cluster.done(Command::RetireRegion { region: "a".into(), expected_epoch, at_ms: 9 });
}

fn return_without_tables(cluster: &mut Cluster) {
    let expected_epoch = cluster.state.regions["a"].epoch;
    cluster.done(Command::RebuildRegion { region: "a".into(), expected_epoch });
    cluster.state.regions.get_mut("a").unwrap().status = RegionStatus::Active;
}

#[test]
fn a_replica_without_a_copy_lacks_its_policy_also_if_it_is_added_after_the_rebuild() {
    for regions in [&["a"][..], &["a", "c"][..]] {
        let mut cluster = Cluster::of(&["a", "b", "c"], 1);
        cluster.finalize(FeatureLevel::FLOOR);
        share(&mut cluster, TABLE, regions);
        retire(&mut cluster);
        return_without_tables(&mut cluster);
        for table in [TABLE, TableId(2)] {
            cluster.state.settings_copies.store(table, "b", &settings(2), None);
        }
        let inherited = cluster.state.inherited_settings("t", TABLE, "a").unwrap();
        assert!(inherited.missing.contains(&MissingSetting::Policy));
        assert_eq!(cluster.state.inherited_settings("t", TableId(2), "a"), None);
    }
}

#[test]
fn a_table_that_takes_the_name_after_the_removal_has_no_predecessor() {
    let mut cluster = Cluster::of(&["a", "b", "c"], 1);
    cluster.finalize(FeatureLevel::FLOOR);
    share(&mut cluster, TABLE, &["a"]);
    retire(&mut cluster);
    share(&mut cluster, TableId(2), &["c"]);
    return_without_tables(&mut cluster);
    assert_eq!(cluster.state.inherited_settings("t", TableId(2), "a"), None);
}

#[test]
fn settings_outlast_a_cancelled_successor_but_not_one_that_was_active() {
    let mut cluster = cluster();
    share(&mut cluster, TABLE, &["a"]);
    copy(&mut cluster, TABLE, 7, Some(settings(2)));
    retire(&mut cluster);
    return_without_tables(&mut cluster);
    copy(&mut cluster, TABLE, 1, Some(settings(2)));
    copy(&mut cluster, TABLE, 2, None);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), Some(settings(2)));
    share(&mut cluster, TABLE, &["a"]);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), None);
}

fn offer(settings: RegionalSettings) -> Command {
    let settings = Box::new(settings);
    Command::Settings(SettingsCommand::Offer { table: TABLE, region: "a".into(), settings })
}

fn cluster_with_offered_replica() -> Cluster {
    let mut cluster = cluster();
    let create = Command::CreateGlobalTable {
        name: "t".into(),
        table: TABLE,
        definition: definition(),
        region: "b".into(),
        at_ms: 1,
    };
    let add = Command::AddReplica { name: "t".into(), region: "a".into(), at_ms: 2 };
    let commands = vec![create, offer(settings(2)), add];
    cluster.done(Command::If { expected: Vec::new(), commands });
    cluster
}

#[test]
fn an_offer_ends_when_its_replica_is_cancelled() {
    let mut cluster = cluster_with_offered_replica();
    let remove = Command::RemoveReplica { name: "t".into(), region: "a".into(), at_ms: 3 };
    let remove = cluster.state.if_table_unchanged("t", remove);
    cluster.done(remove);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), None);
}

#[test]
fn an_offer_outlasts_delayed_reports_until_its_replica_is_complete() {
    let mut cluster = cluster_with_offered_replica();
    copy(&mut cluster, TABLE, 1, Some(settings(1)));
    copy(&mut cluster, TABLE, 2, None);
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), Some(settings(2)));
    let activate = Command::ReplicaActive { name: "t".into(), region: "a".into(), at_ms: 3 };
    let activate = cluster.state.if_table_unchanged("t", activate);
    cluster.done(activate);
    copy(&mut cluster, TABLE, 3, Some(settings(1)));
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), None);
}

#[test]
fn an_offer_takes_no_protection_from_a_predecessor() {
    let mut cluster = cluster();
    let predecessor = RegionalSettings { recovery_days: Some(35), ..settings(2) };
    copy(&mut cluster, TABLE, 1, Some(predecessor.clone()));
    rebuild(&mut cluster);
    let weaker =
        RegionalSettings { name: "t".into(), recovery_days: Some(1), ..Default::default() };
    cluster.done(offer(weaker));
    assert_eq!(cluster.state.inherited_settings("t", TABLE, "a"), Some(predecessor));
    cluster.done(offer(settings(3)));
    let inherited = cluster.state.inherited_settings("t", TABLE, "a").unwrap();
    assert_eq!(inherited.policy, settings(3).policy);
}

#[test]
fn an_offer_matches_its_sample() {
    let settings =
        RegionalSettings { name: "t".into(), deletion_protection: true, ..Default::default() };
    let commands = [offer(settings)];
    let sample = include_bytes!("../../../../samples/offer-commands-1.bin");
    crate::tests::check("offer-commands-1", sample, &commands);
}
