//! The global tables that are down now, according to one node.

use crate::cluster_model::commit::Obstacle;
use crate::cluster_model::evidence::{Cluster, Evidence};
use crate::cluster_model::world::World;
use crate::types::UnavailableTable;

/// The tables that accept no writes from the clients of `region` because other regions are unreachable. `silent_ms` is
/// the time since the most recent message from any of those regions.
pub fn unavailable_tables(
    evidence: &Evidence,
    region: &str,
    silent_ms: u64,
) -> Vec<UnavailableTable> {
    let Some(cluster) = Cluster::of(evidence) else { return Vec::new() };
    let world = World::without(&cluster, None);
    let marked = world.with_silent_regions_lost();
    let router = world.assumed_router(region);
    let silent = world.region_names().into_iter().filter(|region| world.is_silent(region));
    let silent_regions = Vec::from_iter(silent.map(str::to_owned));
    let mut rows = Vec::new();
    for table in cluster.application_tables() {
        let Some(global) = table.global.filter(|_| !silent_regions.is_empty()) else { continue };
        let stops_in_ms = match world.write(&router, table) {
            Err(Obstacle::RpoLimit(_)) => {
                global.rpo_limit_ms.and_then(|limit_ms| limit_ms.checked_sub(silent_ms))
            }
            // The status reports these obstacles in other findings.
            Ok(_) | Err(Obstacle::Quorum(_) | Obstacle::Policy(_) | Obstacle::FullDisks(_)) => {
                continue;
            }
            Err(_) => None,
        };
        rows.push(UnavailableTable {
            table: table.name.to_owned(),
            silent_regions: silent_regions.clone(),
            resumes_if_lost: marked.write(&router, table).is_ok(),
            standby: marked.reactivated.map(str::to_owned),
            stops_in_ms,
        });
    }
    rows
}
