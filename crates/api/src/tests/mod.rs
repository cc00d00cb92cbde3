//! Tests of what needs no node, and what they share. Whole operations are tested over a node in memory, by
//! `api_tests` of `meridian-node`.

mod compatibility;
mod errors;
mod shown;

use std::sync::Arc;

use meridian_base::{LogIndex, NodeId, RegionId};
use meridian_control::NodeAddresses;
use meridian_control::region::{Command, Done, PartitionPlacement, RegionState, TableRecord};
use meridian_model::KeyRange;
use meridian_wire::{Operation, read_request};

use crate::ops::create_table::take_definition;
use crate::tables::table_lookup;

/// The table that a CreateTable request makes, ACTIVE, as the region group has it.
pub(crate) fn table(body: &str) -> Arc<TableRecord> {
    let mut fields = read_request(Operation::CreateTable, body.as_bytes()).expect("well formed");
    let name = table_lookup::take_name(&mut fields);
    let definition = take_definition(&mut fields).expect("a table that can be made");
    let mut region = RegionState::new();
    let mut apply = |command: Command| {
        let next = LogIndex(region.applied().0 + 1);
        region.apply(next, &command).expect("it fits the state")
    };
    apply(Command::InitRegion { region: RegionId::new(1), name: "eu-test-1".to_owned() });
    let addresses = NodeAddresses {
        peer: "peer:1".to_owned(),
        client: "client:1".to_owned(),
        admin: "admin:1".to_owned(),
    };
    apply(Command::JoinNode { node: NodeId(1), zone: "a".to_owned(), addresses });
    let partitions = vec![PartitionPlacement {
        range: KeyRange::full(),
        voters: vec![NodeId(1)],
        first_leader: NodeId(1),
    }];
    let indexes: Vec<String> =
        definition.global_indexes.iter().map(|wanted| wanted.index.name.clone()).collect();
    let made = apply(Command::CreateTable {
        name: name.clone(),
        definition: Box::new(definition),
        partitions: partitions.clone(),
        forced: None,
        global: None,
        own: Vec::new(),
        restore: None,
        created_ms: 1_770_000_000_123,
    });
    let Done::Table(table) = made else { panic!("{made:?}") };
    for index in indexes {
        let made = apply(Command::MakeIndex { table, index, partitions: partitions.clone() });
        let Done::Table(index) = made else { panic!("{made:?}") };
        apply(Command::TableActive { table: index });
    }
    apply(Command::TableActive { table });
    region.tables()[&name].arc()
}
