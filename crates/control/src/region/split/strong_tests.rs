//! Splits of strong partitions in one catalog.

use crate::region::tests::{Region, definition};
use crate::region::{
    Command, Discards, PartitionMap, Refusal, Replicas, Sealed, SplitCommand, SplitOutcome, Stage,
    StrongBegin, StrongCommand, TableRecord,
};
use crate::table::GlobalSnapshot;
use meridian_base::{NodeId, PartitionId, RegionId, TableId};
use meridian_model::KeyRange;
use serde_json::json;

const ORDERS: TableId = TableId((1 << 48) | 1);
const SEALED: Sealed = Sealed { at_ms: 5_000, position: 7, has_findings: false };

fn id(counter: u64) -> PartitionId {
    PartitionId::cluster_wide(RegionId::new(1), counter)
}

/// The record of a table with the published partition 40, in an earlier stored form.
fn snapshot(version: u64, third_status: &str) -> GlobalSnapshot {
    let partition = crate::strong::StrongPartition { id: id(40), range: KeyRange::full() };
    let strong = json!({
        "since_ms": 1, "home": "a", "witness": null, "round_trip_ms": 60,
        "partitions": [partition], "phase": "Shared", "round": 0,
    });
    let replicas = json!({"a": "Active", "eu-west-1": "Active", "c": third_status});
    serde_json::from_value(json!({"version": version, "replicas": replicas, "strong": strong}))
        .unwrap()
}

fn joined(map: Option<PartitionMap>) -> Region {
    let mut region = Region::with_nodes(1);
    region.done(Command::Strong(StrongCommand::Join {
        name: "orders".to_owned(),
        table: ORDERS,
        definition: Box::new(definition()),
        global: Box::new(snapshot(3, "Active")),
        created_ms: 5,
        map: map.map(Box::new),
    }));
    region
}

fn serving() -> Region {
    let mut region = joined(None);
    let replicas = Replicas::of([NodeId(1)]);
    region.done(Command::PartitionReplicas { partition: id(40), expected_epoch: 1, replicas });
    region.done(Command::TableActive { table: ORDERS });
    region
}

fn table(region: &Region) -> &TableRecord {
    region.state.table_by_id(ORDERS).unwrap()
}

fn begin(region: &Region, counter: u64) -> Command {
    Command::Split(SplitCommand::BeginStrong(StrongBegin {
        parent: id(40),
        expected_epoch: region.state.partitions()[&id(40)].epoch,
        expected_version: 3,
        key: vec![0x40],
        children: [id(counter), id(counter + 1)],
    }))
}

fn conclude(region: &mut Region, sealed_for: u64) {
    let outcome = SplitOutcome { children: [id(sealed_for), id(sealed_for + 1)], sealed: SEALED };
    let command = region.state.conclude_split(&region.state.partitions()[&id(40)], Some(outcome));
    region.done(Command::Split(command));
}

#[test]
fn a_split_needs_unused_counters_and_all_regions_at_one_version() {
    let mut region = serving();
    assert_eq!(region.refused(begin(&region, 39)), Refusal::Stale);
    region.done(Command::SetGlobal { table: ORDERS, global: Some(snapshot(4, "Creating")) });
    assert_eq!(region.refused(begin(&region, 50)), Refusal::SplitBusy);
    region.done(Command::SetGlobal { table: ORDERS, global: Some(snapshot(5, "Active")) });
    assert_eq!(region.refused(begin(&region, 50)), Refusal::Stale);
}

#[test]
fn a_catalog_finishes_only_the_split_for_which_the_parent_was_sealed() {
    let mut region = serving();
    region.done(begin(&region, 50));
    assert!(!region.state.is_not_yet_created(id(51)));
    conclude(&mut region, 60);
    assert_eq!(Vec::from_iter(table(&region).strong_partitions()), [id(40)]);
    assert_eq!(region.refused(begin(&region, 50)), Refusal::Stale);
    region.done(begin(&region, 60));
    conclude(&mut region, 60);
    assert_eq!(Vec::from_iter(table(&region).strong_partitions()), [id(60), id(61), id(40)]);

    let mut later = table(&region).clone();
    later.global.as_mut().unwrap().strong.as_mut().unwrap().since_ms = 2;
    assert!(later.strong_of(id(40)).is_none(), "the other regions of a later conversion lack it");
}

#[test]
fn a_region_joins_with_the_map_of_another_and_learns_of_removals() {
    let mut peer = serving();
    let map = |region: &Region| region.state.partition_map(ORDERS).unwrap();
    peer.done(begin(&peer, 50));
    assert!(!map(&peer).is_final_at(3));
    conclude(&mut peer, 50);
    assert!(map(&peer).is_final_at(3) && !map(&peer).is_final_at(4));
    let discards = Discards::default();
    peer.done(Command::Split(SplitCommand::MarkDrained { parent: id(40), discards }));

    let region = joined(Some(map(&peer)));
    assert_eq!(table(&region).partitions, [id(50), id(51)]);
    assert!(!region.state.is_not_yet_created(id(51)));
    let parent = &region.state.partitions()[&id(40)];
    assert!(parent.stage == Stage::Retired && parent.replicas.voters.is_empty());
    assert!(
        region.state.is_strong(parent.id) && table(&region).splits[&parent.id].drained.is_none()
    );

    assert!(!map(&peer).has_removed(parent));
    assert!(!map(&serving()).has_removed(&region.state.partitions()[&id(50)]));
    peer.done(Command::Split(SplitCommand::Remove { parent: id(40) }));
    assert!(map(&peer).has_removed(parent));
}
