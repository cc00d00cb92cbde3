//! What the metrics say of restores.

use crate::cluster_tests::harness::testing::definition;
use meridian_backup::restore::progress::publish_progress;
use meridian_base::{LogIndex, NodeId, PartitionId, RegionId, TableId};
use meridian_client::prometheus::Registry;
use meridian_control::NodeAddresses;
use meridian_control::region::{
    Command, DeferredSettings, Done, PartitionPlacement, RegionState, RestoreSource, Restored,
};
use meridian_model::KeyRange;
use std::collections::BTreeSet;

fn done(state: &mut RegionState, command: &Command) -> Done {
    state.apply(LogIndex(state.applied().0 + 1), command).expect("it is taken")
}

#[test]
fn a_table_is_shown_while_it_is_restored_and_then_that_nothing_is_left() {
    let mut state = RegionState::new();
    let region = RegionId::new(1);
    let name = "us-east-1".to_owned();
    done(&mut state, &Command::InitRegion { region, name });
    let addresses = NodeAddresses::default();
    done(&mut state, &Command::JoinNode { node: NodeId(1), zone: "a".to_owned(), addresses });
    let source = RestoreSource {
        owner: None,
        table: TableId(7),
        table_name: "orders".to_owned(),
        table_arn: String::new(),
        backup_arn: None,
        backup: None,
        at_ms: 0,
        later: DeferredSettings::default(),
        is_scratch: false,
        job: None,
        test: None,
        complete_ms: None,
    };
    let range = KeyRange::full();
    let voters = vec![NodeId(1)];
    let first_leader = NodeId(1);
    let create = Command::CreateTable {
        name: "t".to_owned(),
        definition: Box::new(definition()),
        partitions: vec![PartitionPlacement { range, voters, first_leader }],
        forced: None,
        own: Vec::new(),
        global: None,
        restore: Some(Box::new(source)),
        created_ms: 1_000,
    };
    let Done::Table(table) = done(&mut state, &create) else { panic!("no table was made") };
    let partition: PartitionId = state.tables()["t"].partitions[0];

    let recorder = Registry::default();
    let _set = metrics::set_default_local_recorder(&recorder);
    let shown = publish_progress(&state, 2_000, BTreeSet::new());
    assert!(shown.is_empty() && !recorder.render().contains("meridian_restore"));

    let restored = Restored { items: 3, bytes: 100, bytes_total: 500 };
    done(&mut state, &Command::RestoreProgress { table, partition, restored });
    let shown = publish_progress(&state, 3_000, shown);
    let says = |line: &str| {
        let page = recorder.render();
        assert!(page.lines().any(|one| one == line), "{line}: {page}");
    };
    says("meridian_restore_items{table=\"t\"} 3");
    says("meridian_restore_bytes{table=\"t\"} 100");
    says("meridian_restore_bytes_left{table=\"t\"} 400");
    says("meridian_restore_seconds_left{table=\"t\"} 8");

    done(&mut state, &Command::PartitionRestored { table, partition, at_ms: 4_000 });
    assert!(publish_progress(&state, 4_000, shown).is_empty());
    says("meridian_restore_bytes_left{table=\"t\"} 0");
    says("meridian_restore_seconds_left{table=\"t\"} 0");
}
