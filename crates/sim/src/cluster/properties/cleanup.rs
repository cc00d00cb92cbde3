//! The property `cleanup`: a healthy cluster without writes resolves all transactions, deletes all tombstones and drains
//! the parents of splits. Every node holds exactly the replicas that are assigned to it and the items that they have counted.

use crate::cluster::world::World;
use meridian_base::{GroupId, TableId};
use meridian_control::region::{PartitionRecord, RegionState, Stage};
use meridian_node::Node;
use meridian_partition::record::Tombstone;
use meridian_partition::{Consumer, Header, RegionalConsumer, layout, leftovers};
use meridian_storage::{Control, Range};

/// Describes the first thing that is not deleted yet.
pub async fn check(world: &World) -> Result<(), String> {
    for host in world.hosts() {
        let node = host.node().ok_or_else(|| format!("node {} does not run", host.id))?;
        let checked = check_transactions(&node).await.and_then(|()| check_node(world, &node));
        checked.map_err(|reason| format!("node {}: {reason}", host.id))?;
    }
    Ok(())
}

async fn check_transactions(node: &Node) -> Result<(), String> {
    for hosted in node.context.hosting.partitions() {
        // Only a leader responds.
        if let Ok(left) = hosted.abandoned_transactions(u64::MAX).await
            && !(left.held.is_empty() && left.unfinished.is_empty())
        {
            return Err(format!("partition {} has unresolved transactions", hosted.spec.partition));
        }
    }
    Ok(())
}

fn check_node(world: &World, node: &Node) -> Result<(), String> {
    let state = node.context.control.region_state();
    let engine = node.context.engine.as_ref();
    let records = state.partitions().values().map(|record| &**record);
    let assigned_partitions: Vec<&PartitionRecord> =
        records.filter(|record| record.replicas.holds(node.context.id())).collect();
    for table in leftovers::stored_tables(engine).map_err(|e| e.to_string())? {
        check_table(node, table, &assigned_partitions).map_err(|reason| {
            format!("table {:?}: {reason}", state.table_by_id(table).map(|table| &table.name))
        })?;
    }
    for parent in assigned_partitions.iter().filter(|record| record.stage == Stage::Retired) {
        check_parent(world, node, &state, parent)?;
    }
    let in_engine = leftovers::stored_partitions(engine).map_err(|e| e.to_string())?;
    let in_engine = in_engine.into_iter().map(GroupId::Partition);
    for group in
        in_engine.chain(node.context.log.unopened_groups().into_iter().map(GroupId::from_u64))
    {
        if let GroupId::Partition(id) = group
            && !assigned_partitions.iter().any(|record| record.id == id)
        {
            return Err(format!("the replica of partition {id} is left"));
        }
    }
    Ok(())
}

fn check_table(node: &Node, table: TableId, held: &[&PartitionRecord]) -> Result<(), String> {
    let mut owned = 0;
    for record in held.iter().filter(|record| record.table == table && record.stage.is_active()) {
        let header =
            node.context.engine.get(&layout::header_key(record.id)).map_err(|e| e.to_string())?;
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
    let global = node.context.control.global_state();
    let mut needless = 0;
    let of_removed = global
        .deliveries()
        .filter(|(id, it)| *id == table && global.nodes_of(&it.region).next().is_none());
    let delivered_ms = of_removed.filter_map(|(_, it)| it.version_ms).min().unwrap_or(u64::MAX);
    let range = Range::prefix(&layout::tombstone_key(table, &[]));
    let scanned = node.context.engine.scan(range, &mut |_, record| {
        let tombstone = Tombstone::decode(record).expect("a replica writes valid tombstones");
        needless += u64::from(tombstone.version.hlc.ms() <= delivered_ms);
        Control::Continue(())
    });
    scanned.map(|()| needless).map_err(|error| error.to_string())
}

/// Checks that a retired parent is kept only for its streams or its findings.
fn check_parent(
    world: &World,
    node: &Node,
    state: &RegionState,
    parent: &PartitionRecord,
) -> Result<(), String> {
    let marks = node.context.hosting.marks(parent.id).unwrap_or_default();
    let is_stream = |consumer: &Consumer| {
        matches!(consumer, Consumer::Stream | Consumer::Foreign(_, RegionalConsumer::Stream))
    };
    if !marks.cursors.keys().all(is_stream) {
        return Err(format!("the parent {} is still read: {:?}", parent.id, marks.cursors));
    }
    // Transactions leave decisions and tokens, which are kept for longer than a run lasts.
    let kept =
        count(node, layout::decisions(parent.id))? + count(node, layout::token_records(parent.id))?;
    let now_ms = node.context.options.clock.now_ms();
    // A witness has no stream, but keeps a strong parent for those of the other regions.
    let mut catalogs = world.plan.all_regions().filter_map(|region| world.region_state(region));
    let is_needed_elsewhere = state.is_strong(parent.id)
        && catalogs.any(|other| {
            other.partitions().get(&parent.id).is_some_and(|it| !other.may_remove(it, now_ms))
        });
    if state.may_remove(parent, now_ms) && kept == 0 && !is_needed_elsewhere {
        return Err(format!("the parent {} is not removed", parent.id));
    }
    Ok(())
}

fn count(node: &Node, range: Range) -> Result<u64, String> {
    let mut keys = 0;
    let scanned = node.context.engine.scan(range, &mut |_, _| {
        keys += 1;
        Control::Continue(())
    });
    scanned.map(|()| keys).map_err(|error| error.to_string())
}
