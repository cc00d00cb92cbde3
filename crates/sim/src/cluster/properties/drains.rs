//! For the property `transactions`: when a reversal ends, the table's partitions have left the transactions of strong
//! tables. A transaction that outlived the reversal could lose its decision with the other regions' replicas.

use crate::cluster::plan::Site;
use crate::cluster::world::World;
use meridian_base::PartitionId;
use meridian_control::region::RegionState;

/// Checks the reversals that have ended between two states of a site.
pub fn check(world: &World, site: Site, before: &RegionState, after: &RegionState) {
    for table in before.tables().values() {
        let Some(strong) = table.strong() else { continue };
        let Some(kept) = after.table_by_id(table.id) else { continue };
        if strong.phase.keeper() != Some(before.name()) || kept.strong().is_some() {
            continue;
        }
        for id in &kept.partitions {
            if is_undrained(world, site, *id, strong.since_ms) == Some(true) {
                let detail =
                    format!("{} is regional, but partition {id} is not drained", table.name);
                world.journal.violation("transactions", detail);
            }
        }
    }
}

/// Whether all replicas still have the conversion's placement. None if a node may have more entries than it shows.
fn is_undrained(world: &World, site: Site, id: PartitionId, since_ms: u64) -> Option<bool> {
    let mut placements = Vec::new();
    for host in world.hosts_of(site.region) {
        let node = host.node()?;
        if !node.context.catalog().partition(id)?.replicas.holds(host.id) {
            continue;
        }
        let hosted = node.context.hosting.partition(id)?;
        let status = hosted.group.status();
        if status.leader.is_none() || status.applied != status.last {
            return None;
        }
        placements.push(hosted.replica.marks().placement);
    }
    let is_shared = placements.iter().all(|it| it.is_shared && it.since_ms == since_ms);
    Some(is_shared && !placements.is_empty())
}
