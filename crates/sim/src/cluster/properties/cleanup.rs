//! The property `cleanup`: a healthy cluster without writes deletes all tombstones, and every node deletes the
//! replicas that it no longer holds.

use crate::cluster::world::World;
use meridian_base::GroupId;
use meridian_node::Node;
use meridian_partition::{layout, leftovers};
use meridian_storage::{Control, Range};

/// Describes the first thing that is not deleted yet.
pub fn check(world: &World) -> Result<(), String> {
    world.hosts().iter().try_for_each(|host| {
        let node = host.node().ok_or_else(|| "does not run".to_owned());
        node.and_then(|node| check_node(&node)).map_err(|why| format!("node {}: {why}", host.id))
    })
}

fn check_node(node: &Node) -> Result<(), String> {
    let (state, engine) = (node.control.region_state(), node.engine.as_ref());
    let held = || state.partitions().values().filter(|record| record.replicas.holds(node.id()));
    for table in leftovers::tables_held(engine).map_err(|e| e.to_string())? {
        if !held().any(|record| record.table == table) {
            return Err(format!("the items of table {table} are left"));
        }
        let mut has_tombstone = false;
        let scanned =
            engine.scan(Range::prefix(&layout::tombstone_key(table, &[])), &mut |_, _| {
                has_tombstone = true;
                Control::Break(())
            });
        scanned.map_err(|error| error.to_string())?;
        if has_tombstone {
            let name = state.table_by_id(table).map(|table| &table.name);
            return Err(format!("tombstones of {name:?} are left"));
        }
    }
    let in_engine = leftovers::partitions_held(engine).map_err(|e| e.to_string())?;
    let in_engine = in_engine.into_iter().map(GroupId::Partition);
    for group in in_engine.chain(node.log.unopened().into_iter().map(GroupId::from_u64)) {
        if let GroupId::Partition(id) = group
            && !held().any(|record| record.id == id)
        {
            return Err(format!("the replica of partition {id} is left"));
        }
    }
    Ok(())
}
