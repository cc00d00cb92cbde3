//! The property `partition-map`, for the catalogs of a strong table's three regions:
//!
//! - Every catalog knows the children of a split before its parent is sealed.
//! - All catalogs converge on the same partitions.

use crate::cluster::plan::REGIONS;
use crate::cluster::world::World;
use crate::violation::Violation;
use meridian_base::{GroupId, PartitionId, TableId};
use meridian_control::region::{RegionState, Stage};
use meridian_model::KeyRange;
use std::sync::Arc;

const PROPERTY: &str = "partition-map";

/// The state of a region, if it is known to have every committed entry: all nodes run, and have applied their logs.
fn complete_state(world: &World, region: usize) -> Option<Arc<RegionState>> {
    for host in world.hosts_of(region) {
        let status = host.node()?.context.hosting.group(GroupId::Region)?.status();
        if world.changes.is_destroyed(host.site)
            || status.leader.is_none()
            || status.applied != status.last
        {
            return None;
        }
    }
    world.region_state(region)
}

pub fn check_seals(world: &World) {
    let nodes = world.hosts().into_iter().filter_map(|host| host.node());
    let hosted = nodes.flat_map(|node| node.context.hosting.partitions());
    let sealed = hosted.filter(|it| it.strong.is_some() && it.replica.marks().seal.is_some());
    for parent in sealed.map(|it| it.spec.partition) {
        let is_unaware = |state: Arc<RegionState>| {
            state.partitions().get(&parent).is_some_and(|record| record.stage == Stage::Active)
        };
        let mut regions =
            world.plan.all_regions().filter(|it| world.region_state(*it).is_some_and(is_unaware));
        if let Some(region) = regions.find(|it| complete_state(world, *it).is_some()) {
            let detail = format!("partition {parent} is sealed, but active in {}", REGIONS[region]);
            return world.journal.violation(PROPERTY, detail);
        }
    }
}

/// The partitions of a table that span the regions. A parent that was split while the table was regional does not.
fn map(state: &RegionState, table: TableId) -> Vec<(PartitionId, Stage, KeyRange)> {
    let records =
        state.partitions().values().filter(|it| it.table == table && state.is_strong(it.id));
    records.map(|it| (it.id, it.stage, it.range.clone())).collect()
}

/// Compares the catalog of every node with the home region's.
pub fn check(world: &World) -> Result<(), Violation> {
    let violated = |detail| Violation { property: PROPERTY, detail };
    for name in world.plan.placed_tables() {
        let state = world.region_state(world.plan.home);
        let state = state.ok_or_else(|| violated("the home region is down".to_owned()))?;
        let table =
            state.tables().get(name).ok_or_else(|| violated(format!("{name} is missing")))?;
        let expected = map(&state, table.id);
        for host in world.hosts() {
            let found = host.node().map(|node| map(&node.context.control.region_state(), table.id));
            if found.as_ref() != Some(&expected) {
                return Err(violated(format!(
                    "{name} has {found:?} on node {}, but {expected:?} at home",
                    host.id
                )));
            }
        }
    }
    Ok(())
}
