//! The Raft groups of the placed tables, which span the regions while the tables are strong.
//!
//! - `region-majority`: while the tables are strong, no region holds a majority of a partition's voters.
//! - For `liveness`: their groups have voters in exactly the regions that must have them.

use crate::cluster::plan::REGIONS;
use crate::cluster::world::World;
use meridian_base::{NodeId, PartitionId};
use meridian_control::region::TableRecord;
use meridian_raft::GroupStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

/// Whether a table is strong; none during a conversion or reversal.
pub fn is_strong(table: &TableRecord) -> Option<bool> {
    match &table.global {
        Some(global) if global.is_changing_consistency() => None,
        global => Some(global.as_ref().is_some_and(|global| global.strong.is_some())),
    }
}

/// The status of the most advanced replica of each partition that is or was shared between regions.
fn groups(world: &World) -> BTreeMap<PartitionId, GroupStatus> {
    let mut newest = BTreeMap::<PartitionId, GroupStatus>::new();
    let nodes = world.hosts().into_iter().filter_map(|host| host.node());
    for hosted in nodes.flat_map(|node| node.context.hosting.partitions()) {
        let id = hosted.spec.partition;
        if id.is_cluster_wide() {
            let status = hosted.group.status();
            if newest.get(&id).is_none_or(|known| known.applied < status.applied) {
                newest.insert(id, status);
            }
        }
    }
    newest
}

/// Whether a partition spans the regions. One that was split while its table was regional does not.
fn is_spanning(world: &World, id: PartitionId) -> bool {
    world.region_state(world.plan.home).is_some_and(|state| state.is_strong(id))
}

/// The most advanced status that each group has had. The running replicas can be behind it.
#[derive(Default)]
pub struct Majorities(BTreeMap<PartitionId, GroupStatus>);

impl Majorities {
    pub fn check(&mut self, world: &World) {
        for (id, status) in groups(world) {
            if self.0.get(&id).is_some_and(|known| known.applied >= status.applied) {
                continue;
            }
            let decides = |region: &usize| {
                status.configs.iter().all(|voters| {
                    let region_voters =
                        voters.iter().filter(|voter| world.region_of(**voter) == *region);
                    2 * region_voters.count() > voters.len()
                })
            };
            if world.placement.is_strong.load(Relaxed)
                && is_spanning(world, id)
                && let Some(region) = world.plan.all_regions().find(decides)
                && !status.configs.is_empty()
            {
                let detail = format!("{} decides partition {id}: {status:?}", REGIONS[region]);
                world.journal.violation("region-majority", detail);
            }
            self.0.insert(id, status);
        }
    }
}

/// Returns what is still missing from the tables' modes, their copies in the regions, or their groups.
pub fn check_redundancy(world: &World) -> Result<(), String> {
    world.plan.placed_tables().into_iter().try_for_each(|name| check_table(world, name))
}

fn check_table(world: &World, table_name: &str) -> Result<(), String> {
    let keeper = world.placement.keeper.load(Relaxed);
    let witness = world.plan.strong.and_then(|plan| plan.witness);
    // The setup may not have created the table yet.
    let Some(table) = world.table(keeper, table_name) else {
        return Ok(());
    };
    let is_shared =
        is_strong(&table).ok_or_else(|| format!("{table_name} has {:?}", table.global))?;
    let mut recorded = BTreeMap::<PartitionId, BTreeSet<NodeId>>::new();
    for (region, name) in world.plan.all_regions().zip(REGIONS) {
        let state = world.region_state(region).ok_or_else(|| format!("{name} is down"))?;
        let copy = state.table_by_id(table.id);
        let found = copy.map(|copy| (is_strong(copy), copy.is_witness()));
        let expected = (Some(is_shared), witness == Some(region));
        if found != (is_shared || region == keeper).then_some(expected) {
            return Err(format!("{table_name} in {name} is {:?}", copy.map(|copy| &copy.global)));
        }
        let shared = state
            .partitions()
            .values()
            .filter(|one| one.table == table.id && state.is_strong(one.id));
        for record in shared {
            if record.replicas.voters.is_empty() {
                return Err(format!("partition {} has no voter in {name}", record.id));
            }
            recorded.entry(record.id).or_default().extend(&record.replicas.voters);
        }
    }
    for (id, group) in groups(world) {
        let keeper_voters = world.region_state(keeper).filter(|_| !is_shared).and_then(|state| {
            let record = state.partitions().get(&id).filter(|record| record.table == table.id)?;
            Some(record.replicas.voters.iter().copied().collect())
        });
        let Some(voters) = recorded.remove(&id).or(keeper_voters) else { continue };
        if !group.is_membership_applied
            || group.configs != [voters.clone()]
            || !group.learners.is_empty()
        {
            return Err(format!("partition {id} has the voters {voters:?}, but is {group:?}"));
        }
    }
    recorded.keys().next().map_or(Ok(()), |id| Err(format!("partition {id} is not open")))
}
