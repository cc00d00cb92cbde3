//! The global tables that are down now, according to one node.

use super::evidence::{Cluster, Evidence};
use super::world::{Obstacle, World};
use crate::types::UnavailableTable;

/// The tables that accept no writes from the clients of `region` because other regions are silent. The last of those
/// fell silent `silent_ms` ago.
pub fn unavailable_tables(
    evidence: &Evidence,
    region: &str,
    silent_ms: u64,
) -> Vec<UnavailableTable> {
    let Some(cluster) = Cluster::of(evidence) else { return Vec::new() };
    let world = World::without(&cluster, None);
    let (marked, router) = (world.marked(), world.assumed_router(region));
    let silent = world.region_names().into_iter().filter(|region| world.is_silent(region));
    let silent_regions = Vec::from_iter(silent.map(str::to_owned));
    let mut rows = Vec::new();
    for table in cluster.application_tables() {
        let Some(global) = table.global.filter(|_| !silent_regions.is_empty()) else { continue };
        let stops_in_ms = match world.write(&router, table) {
            Err(Obstacle::RpoLimit(_)) => {
                global.rpo_limit_ms.and_then(|limit_ms| limit_ms.checked_sub(silent_ms))
            }
            // The status has other findings for these.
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
