//! The property `cursors`: the saved cursor of a replicator or an index never passes a change that its destination lacks.
//!
//! The final contents reveal such a loss only at the end of a run, and only if nothing overwrites the item.

use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::record::changes::Change;
use crate::cluster::workload::tables::{INDEX, ITEMS};
use crate::cluster::world::World;
use meridian_base::{PartitionId, Position, TableId};
use meridian_node::Node;
use meridian_partition::Consumer;
use std::collections::BTreeMap;

/// The position up to which each cursor has been checked.
#[derive(Default)]
pub struct Cursors(BTreeMap<(Site, PartitionId, Consumer), Position>);

#[derive(Debug, Clone, Copy)]
enum Destination {
    Region(Site),
    Index(TableId),
}

impl Cursors {
    pub fn check(&mut self, world: &World, site: Site, node: &Node) {
        let state = node.context.control.region_state();
        let Some(table) = state.tables().get(ITEMS) else { return };
        let index = table.index(INDEX).map(|index| index.id);
        for hosted in
            node.context.hosting.partitions().iter().filter(|it| it.spec.table == table.id)
        {
            let partition = hosted.spec.partition;
            for (consumer, cursor) in &hosted.replica.marks().cursors {
                // The backfill of an index supplies the items as of its first cursor, but not every change before it.
                let first =
                    if matches!(consumer, Consumer::Index(_)) { *cursor } else { Position(0) };
                let checked = self.0.entry((site, partition, *consumer)).or_insert(first);
                if *cursor <= *checked {
                    continue;
                }
                let positions = std::mem::replace(checked, *cursor).next()..=*cursor;
                let Some(destination) = destination(world, node, site, *consumer, index) else {
                    continue;
                };
                let passed =
                    world.changes.changes_at_positions(table.id, site, partition, positions);
                if let Some(lost) = passed.iter().find(|it| !destination.has(world, table.id, it)) {
                    let detail = format!(
                        "partition {partition} of {site} has saved position {cursor} for {consumer:?}, \
                         but {destination:?} lacks {lost:?}"
                    );
                    world.journal.violation("cursors", detail);
                }
            }
        }
    }
}

/// A rebuilt region and its index begin with a copy, so their cursors pass changes that they receive only later.
fn destination(
    world: &World,
    node: &Node,
    site: Site,
    consumer: Consumer,
    index: Option<TableId>,
) -> Option<Destination> {
    match consumer {
        Consumer::Region(number) => {
            let global = node.context.control.global_state();
            let (name, _) = global.region_numbered(number)?;
            let region = world.plan.regions().find(|region| REGIONS[*region] == name)?;
            let first = Site { region, generation: 0 };
            (!world.changes.is_destroyed(first)).then_some(Destination::Region(first))
        }
        Consumer::Index(id) => {
            index.filter(|index| index.0 == id && site.generation == 0).map(Destination::Index)
        }
        _ => None,
    }
}

impl Destination {
    /// Whether the destination has stored the change, or does not need it.
    fn has(self, world: &World, table: TableId, change: &Change) -> bool {
        match self {
            Destination::Region(site) => {
                !change.is_local || world.changes.has_held(site, table, &change.key, change.version)
            }
            Destination::Index(index) => change.value.is_none_or(|value| {
                !change.is_indexed || world.changes.has_stored(change.site, index, value)
            }),
        }
    }
}
