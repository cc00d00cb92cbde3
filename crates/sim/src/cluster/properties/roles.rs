//! The properties `serving-region`, that some data region always takes traffic, and `witness`, that a witness has no
//! table which clients can see.

use crate::cluster::world::World;
use meridian_control::global::RegionStatus;
use meridian_node::Node;

/// Checks each node's state separately, because two global groups can commit decisions concurrently.
pub fn check(world: &World, node: &Node) {
    let global = node.context.control.global_state();
    let mut data_regions = global.regions().values().filter(|region| !region.is_witness);
    let is_served = data_regions.any(|region| {
        matches!(region.status, RegionStatus::Active | RegionStatus::Draining { .. })
    });
    if !is_served && !global.regions().is_empty() {
        let detail = format!("no data region takes traffic: {:?}", global.regions());
        world.journal.violation("serving-region", detail);
    }
    let region = &node.context.options.region;
    if global.is_witness(region)
        && let Some(table) =
            node.context.control.region_state().tables().values().find(|it| it.is_visible())
    {
        world.journal.violation("witness", format!("{region} has the table {}", table.name));
    }
}
