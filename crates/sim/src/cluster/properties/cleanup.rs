//! The property `cleanup`: a healthy cluster without writes resolves all transactions, deletes all tombstones and drains
//! the parents of splits. Every node holds exactly the replicas that are assigned to it and the items that they have counted.

use crate::cluster::world::World;
use meridian_base::{GroupId, TableId};
use meridian_control::region::{PartitionRecord, RegionState, Stage};
use meridian_node::Node;
use meridian_partition::record::Tombstone;
use meridian_partition::{Consumer, Header, layout, leftovers};
use meridian_storage::{Control, Range};

/// Describes the first thing that is not deleted yet.
pub async fn check(world: &World) -> Result<(), String> {
    for host in world.hosts() {
        let node = host.node().ok_or_else(|| format!("node {} does not run", host.id))?;
        let checked = check_transactions(&node).await.and_then(|()| check_node(&node));
        checked.map_err(|why| format!("node {}: {why}", host.id))?;
    }
    Ok(())
}

async fn check_transactions(node: &Node) -> Result<(), String> {
    for hosted in node.hosting.partitions() {
        // Only a leader responds.
        if let Ok(left) = hosted.abandoned(u64::MAX).await
            && !(left.held.is_empty() && left.unfinished.is_empty())
        {
            return Err(format!("partition {} has unresolved transactions", hosted.spec.partition));
        }
    }
    Ok(())
}

fn check_node(node: &Node) -> Result<(), String> {
    let (state, engine) = (node.control.region_state(), node.engine.as_ref());
    let records = state.partitions().values().map(|record| &**record);
    let held: Vec<&PartitionRecord> =
        records.filter(|record| record.replicas.holds(node.id())).collect();
    for table in leftovers::tables_held(engine).map_err(|e| e.to_string())? {
        check_table(node, table, &held).map_err(|why| {
            format!("table {:?}: {why}", state.table_by_id(table).map(|table| &table.name))
        })?;
    }
    for parent in held.iter().filter(|record| record.stage == Stage::Retired) {
        check_parent(node, &state, parent)?;
    }
    let in_engine = leftovers::partitions_held(engine).map_err(|e| e.to_string())?;
    let in_engine = in_engine.into_iter().map(GroupId::Partition);
    for group in in_engine.chain(node.log.unopened().into_iter().map(GroupId::from_u64)) {
        if let GroupId::Partition(id) = group
            && !held.iter().any(|record| record.id == id)
        {
            return Err(format!("the replica of partition {id} is left"));
        }
    }
    Ok(())
}

fn check_table(node: &Node, table: TableId, held: &[&PartitionRecord]) -> Result<(), String> {
    let mut owned = 0;
    for record in held.iter().filter(|record| record.table == table && record.stage.is_active()) {
        let header = node.engine.get(&layout::header_key(record.id)).map_err(|e| e.to_string())?;
        let header = header.map(|bytes| Header::decode(&bytes)).transpose();
        let counted = header.map_err(|e| e.to_string())?.unwrap_or_default().items;
        let found = count(node, layout::items(table, &record.range))?;
        if found != counted {
            return Err(format!("partition {} counts {counted} of {found} items", record.id));
        }
        owned += found;
    }
    let items = count(node, Range::prefix(&layout::item_key(table, &[])))?;
    let tombstones = needless_tombstones(node, table)?;
    if items != owned || tombstones > 0 {
        return Err(format!("{} items and {tombstones} tombstones are left", items - owned));
    }
    Ok(())
}

/// A removed region may be rebuilt, so the deletes that its consumers have missed are kept for longer than a run lasts.
fn needless_tombstones(node: &Node, table: TableId) -> Result<u64, String> {
    let (global, mut needless) = (node.control.global_state(), 0);
    let of_removed = global
        .deliveries()
        .filter(|(id, it)| *id == table && global.nodes_of(&it.region).next().is_none());
    let delivered_ms = of_removed.filter_map(|(_, it)| it.version_ms).min().unwrap_or(u64::MAX);
    let range = Range::prefix(&layout::tombstone_key(table, &[]));
    let scanned = node.engine.scan(range, &mut |_, record| {
        let stone = Tombstone::decode(record).expect("a replica writes valid tombstones");
        needless += u64::from(stone.version.hlc.ms() <= delivered_ms);
        Control::Continue(())
    });
    scanned.map(|()| needless).map_err(|error| error.to_string())
}

/// Only a stream or findings may keep a parent.
fn check_parent(node: &Node, state: &RegionState, parent: &PartitionRecord) -> Result<(), String> {
    let marks = node.hosting.marks(parent.id).unwrap_or_default();
    if marks.cursors.keys().any(|consumer| *consumer != Consumer::Stream) {
        return Err(format!("the parent {} is still read: {:?}", parent.id, marks.cursors));
    }
    // Transactions leave decisions and tokens, which are kept for longer than a run lasts.
    let kept =
        count(node, layout::decisions(parent.id))? + count(node, layout::token_records(parent.id))?;
    if state.may_remove(parent, node.options.clock.now_ms()) && kept == 0 {
        return Err(format!("the parent {} is not removed", parent.id));
    }
    Ok(())
}

fn count(node: &Node, range: Range) -> Result<u64, String> {
    let mut keys = 0;
    let scanned = node.engine.scan(range, &mut |_, _| {
        keys += 1;
        Control::Continue(())
    });
    scanned.map(|()| keys).map_err(|error| error.to_string())
}
