//! The property `rpo-limit`: the writes of a partition that no other region holds span at most the RPO limit.

use crate::cluster::plan::REGIONS;
use crate::cluster::world::World;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_runtime as rt;
use std::sync::atomic::Ordering::Relaxed;

fn is_alone(global: &GlobalState, region: usize, table: &str) -> bool {
    let Some(table) = global.tables().get(table) else { return false };
    table.replicas.iter().filter(|(name, _)| *name != REGIONS[region]).all(|(name, replica)| {
        let status = &global.regions()[name].status;
        replica.status != ReplicaStatus::Active
            || matches!(status, RegionStatus::Lost | RegionStatus::Recovering)
    })
}

/// Records the regions in which the limit is waived, or was until a process ended since the previous sample.
pub fn sample_waivers(world: &World) {
    for host in world.hosts() {
        for (global, region) in host.sample_control_states() {
            let is_regional = |table: &str| {
                !global.tables().contains_key(table)
                    && region.tables().get(table).is_some_and(|it| it.global.is_none())
            };
            let is_unbounded =
                |it: &str| is_alone(&global, host.site.region, it) || is_regional(it);
            if world.lacks_rpo_limit.load(Relaxed) || world.plan.bounded_tables().any(is_unbounded)
            {
                world.waivers.note(host.site.region);
            }
        }
    }
}

/// Checks the writes since the last call.
pub fn check(world: &World) {
    let Some(limit) = world.plan.rpo_limit else { return };
    sample_waivers(world);
    for exposure in world.changes.take_exposures() {
        if exposure.span_ms() > limit.ms()
            && !world.waivers.is_waived(exposure.site.region, rt::now())
        {
            let history = world.changes.history(exposure.table, &exposure.oldest.0);
            let span_ms = exposure.span_ms();
            let detail = format!("{span_ms} ms of writes are unreplicated: {exposure:?}{history}");
            return world.journal.violation("rpo-limit", detail);
        }
    }
}
