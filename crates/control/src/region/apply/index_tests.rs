//! Tests of changes of a table's global indexes.

use crate::region::tests::{Region, create, delete, placed, update};
use crate::region::*;
use crate::table::{BillingMode, OnDemandMaximum, Throughput};
use meridian_model::{GlobalIndex, IndexProjection, KeyAttribute, KeyAttributes, KeyKind};

fn throughput(units: u64) -> Option<Throughput> {
    Some(Throughput { read_units: units, write_units: units })
}

/// An ACTIVE table `t`, provisioned, with an ACTIVE index `idx`.
pub(crate) fn indexed(region: &mut Region) -> TableId {
    let mut command = create("t", placed(1, &[1]));
    let Command::CreateTable { definition, .. } = &mut command else { panic!("it makes a table") };
    (definition.billing, definition.throughput) = (BillingMode::Provisioned, throughput(1));
    definition.global_indexes.push(GlobalIndexDefinition {
        index: GlobalIndex {
            vector: None,
            name: "idx".to_owned(),
            keys: KeyAttributes {
                partition: vec![KeyAttribute::new("at", KeyKind::N)],
                sort: Vec::new(),
            },
            projection: IndexProjection::KeysOnly,
        },
        throughput: throughput(1),
        on_demand: OnDemandMaximum::default(),
        warm: None,
    });
    let Done::Table(table) = region.done(command) else { panic!("no table was made") };
    let partitions = placed(1, &[1]);
    let made = Command::MakeIndex { table, index: "idx".to_owned(), partitions };
    let Done::Table(index) = region.done(made) else { panic!("no index was made") };
    let partition = region.state.tables()["t"].partitions[0];
    region.done(Command::TableActive { table: index });
    region.done(Command::IndexFilled { index, partition });
    region.done(Command::TableActive { table });
    table
}

fn changed(throughput: Option<Throughput>, warm: Option<Throughput>) -> Command {
    let name = "idx".to_owned();
    let on_demand = OnDemandChange::default();
    let indexes = vec![IndexChange::Update { name, throughput, on_demand, warm }];
    update(TableSettings { indexes, ..TableSettings::default() })
}

fn statuses(region: &Region) -> (TableStatus, IndexStatus) {
    let table = &region.state.tables()["t"];
    (table.status, table.index("idx").expect("it stays").status)
}

#[test]
fn an_index_is_updating_alone_until_the_planner_has_seen_to_its_table() {
    let mut region = Region::with_nodes(1);
    let table = indexed(&mut region);
    let settled = (TableStatus::Active, IndexStatus::Active);
    assert_eq!(statuses(&region), settled);
    assert!(!region.state.tables()["t"].has_pending_change());

    region.done(changed(throughput(3), None));
    assert_eq!(statuses(&region), (TableStatus::Active, IndexStatus::Updating));
    assert!(region.state.tables()["t"].has_pending_change());
    assert_eq!(region.refused(changed(throughput(4), None)), Refusal::IndexUpdating);
    let indexes = vec![IndexChange::Delete("idx".to_owned())];
    let gone = update(TableSettings { indexes, ..TableSettings::default() });
    assert_eq!(region.refused(gone), Refusal::IndexUpdating);

    region.done(Command::TableActive { table });
    assert_eq!(statuses(&region), settled);
    let index = region.state.tables()["t"].index("idx").unwrap().clone();
    assert_eq!((index.throughput_raised_ms, index.throughput_lowered_ms), (Some(2_000), None));
    region.done(changed(throughput(2), None));
    region.done(Command::TableActive { table });
    let index = region.state.tables()["t"].index("idx").unwrap().clone();
    assert_eq!(index.throughput_lowered_ms, Some(2_000));
    assert_eq!(index.definition.throughput, throughput(2));
}

#[test]
fn warm_throughput_changes_no_status() {
    let mut region = Region::with_nodes(1);
    indexed(&mut region);
    region.done(changed(None, throughput(9)));
    assert_eq!(statuses(&region), (TableStatus::Active, IndexStatus::Active));
    assert_eq!(region.refused(delete("none")), Refusal::TableNotFound);
}

#[test]
fn a_change_of_billing_is_one_of_the_table_and_of_its_indexes() {
    let mut region = Region::with_nodes(1);
    let table = indexed(&mut region);
    let billing = Some(BillingMode::PayPerRequest);
    region.done(update(TableSettings { billing, ..TableSettings::default() }));
    assert_eq!(statuses(&region), (TableStatus::Updating, IndexStatus::Updating));
    region.done(Command::TableActive { table });
    let maximum = |units| {
        let on_demand = OnDemandChange { read_units: Setting::Set(units), ..Default::default() };
        let name = "idx".to_owned();
        IndexChange::Update { name, throughput: None, on_demand, warm: None }
    };
    let indexes = vec![maximum(7)];
    region.done(update(TableSettings { indexes, ..TableSettings::default() }));
    assert_eq!(statuses(&region), (TableStatus::Active, IndexStatus::Updating));
    region.done(Command::TableActive { table });

    let name = "idx".to_owned();
    let on_demand = OnDemandChange::default();
    let provisioned = TableSettings {
        billing: Some(BillingMode::Provisioned),
        throughput: throughput(5),
        indexes: vec![IndexChange::Update {
            name,
            throughput: throughput(5),
            on_demand,
            warm: None,
        }],
        ..TableSettings::default()
    };
    region.done(update(provisioned));
    let index = region.state.tables()["t"].index("idx").unwrap().clone();
    assert!(index.definition.on_demand.is_none(), "what is billed otherwise has no such limit");
}

#[test]
fn a_region_that_missed_the_deletion_of_an_index_follows_its_new_definition() {
    let mut region = Region::with_nodes(1);
    indexed(&mut region);
    let with = |name: &str, kind, projection| {
        let mut definition = region.state.tables()["t"].definition.clone();
        let index = &mut definition.global_indexes[0].index;
        let key = KeyAttribute::new("x", kind);
        (index.name, index.keys.sort, index.projection) =
            (name.to_owned(), vec![key.clone()], projection);
        definition.attributes.push(key);
        definition
    };
    for wanted in [
        with("idx", KeyKind::S, IndexProjection::KeysOnly),
        with("other", KeyKind::N, IndexProjection::All),
    ] {
        let mut local = with("idx", KeyKind::S, IndexProjection::All);
        for _ in 0..2 {
            local = TableSettings::between(&local, &wanted).applied_to(&local);
            assert_eq!(local.check(), Ok(()));
        }
        assert_eq!(local, wanted);
    }
}

#[test]
fn a_vector_index_matches_its_sample() {
    let sample = include_str!("../../../samples/vector-index-1.json").trim_end();
    let definition: GlobalIndexDefinition = serde_json::from_str(sample).unwrap();
    assert!(definition.index.inline_filters().eq([&KeyAttribute::new("year", KeyKind::N)]));
    assert_eq!(serde_json::to_string(&definition).unwrap(), sample);
}

#[test]
fn only_the_last_report_of_a_backfill_concerns_the_partitions_of_the_table() {
    let mut region = Region::with_nodes(1);
    let table = indexed(&mut region);
    let unfilled = [1_001, 1_002].map(meridian_base::PartitionId);
    let record = &mut region.state.table_mut(table).unwrap().indexes[0];
    record.status = IndexStatus::Creating;
    record.unfilled = unfilled.to_vec();
    let index = record.id;
    for (partition, is_last) in unfilled.into_iter().zip([false, true]) {
        let before = region.state.clone();
        region.done(Command::IndexFilled { index, partition });
        let changed = region.state.changed_since(&before);
        assert_eq!([changed.concerns(table), changed.concerns(index)], [is_last; 2]);
    }
}
