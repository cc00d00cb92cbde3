//! The steps that the conversions, splits and reversals of the placed tables have reached, as events of `Kind::LostAt`.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use meridian_base::{NodeId, PartitionId, TableId};
use meridian_control::region::Stage;
use meridian_control::strong::{Phase, Strong};
use meridian_raft::GroupStatus;
use std::collections::BTreeSet;

/// The steps of each procedure, in their order.
pub const CONVERSION: &[Event] = &[
    Event::ConversionRecorded,
    Event::HomeSplitting,
    Event::PartitionsPublished,
    Event::LearnersAdded,
    Event::VotersPromoted,
];
pub const SPLIT: &[Event] =
    &[Event::SplitBegun, Event::SplitConfirmed, Event::SplitSealed, Event::SplitFinishing];
pub const REVERSAL: &[Event] =
    &[Event::ReversalRecorded, Event::GroupsShrinking, Event::ReversalEnded];

pub fn current(world: &World) -> BTreeSet<Event> {
    let mut steps = BTreeSet::new();
    let Some(global) = world.global() else { return steps };
    for (_, table, strong) in global.strong_tables() {
        steps.extend(of_mode(world, table.table, strong));
    }
    for state in world.plan.all_regions().filter_map(|region| world.region_state(region)) {
        let parents = state
            .partitions()
            .values()
            .filter(|it| it.stage == Stage::Splitting && state.is_strong(it.id));
        steps.extend(parents.map(|parent| of_split(world, parent.id)));
    }
    steps
}

/// The status of every replica of a table.
fn replicas(world: &World, table: TableId) -> Vec<GroupStatus> {
    let nodes = world.hosts().into_iter().filter_map(|host| host.node());
    let hosted = nodes.flat_map(|node| node.context.hosting.partitions());
    let serving = hosted.filter(|it| it.spec.table == table && it.replica.marks().seal.is_none());
    serving.map(|it| it.group.status()).collect()
}

fn of_mode(world: &World, table: TableId, strong: &Strong) -> Option<Event> {
    let is_in = |node: &NodeId, region: &str| REGIONS[world.region_of(*node)] == region;
    match &strong.phase {
        Phase::Shared if !strong.is_converting => None,
        Phase::Shared if strong.partitions.is_empty() => {
            let home = world.region_state(REGIONS.iter().position(|it| *it == strong.home)?)?;
            let is_splitting = home.table_by_id(table)?.has_split_in_progress();
            Some(if is_splitting { Event::HomeSplitting } else { Event::ConversionRecorded })
        }
        Phase::Shared => {
            let replicas = replicas(world, table);
            let has_away = |nodes: &[NodeId]| nodes.iter().any(|node| !is_in(node, &strong.home));
            if replicas.iter().any(|it| has_away(&it.voters)) {
                Some(Event::VotersPromoted)
            } else if replicas.iter().any(|it| has_away(&it.learners)) {
                Some(Event::LearnersAdded)
            } else {
                Some(Event::PartitionsPublished)
            }
        }
        Phase::Ending { keeper } => {
            let replicas = replicas(world, table);
            let mut newest_voters = replicas.iter().filter_map(|it| it.configs.last());
            let shrinks = newest_voters
                .any(|voters| !voters.is_empty() && voters.iter().all(|it| is_in(it, keeper)));
            Some(if shrinks { Event::GroupsShrinking } else { Event::ReversalRecorded })
        }
        Phase::Ended { .. } => Some(Event::ReversalEnded),
        Phase::Abandoned => None,
    }
}

/// The step of a parent that is splitting in some catalog.
fn of_split(world: &World, parent: PartitionId) -> Event {
    let stage_in = |region| Some(world.region_state(region)?.partitions().get(&parent)?.stage);
    let stages = Vec::from_iter(world.plan.all_regions().map(stage_in));
    let mut nodes = world.hosts().into_iter().filter_map(|host| host.node());
    if stages.contains(&Some(Stage::Retired)) {
        Event::SplitFinishing
    } else if nodes
        .any(|node| node.context.hosting.marks(parent).is_some_and(|it| it.seal.is_some()))
    {
        Event::SplitSealed
    } else if stages.iter().all(|stage| *stage == Some(Stage::Splitting)) {
        Event::SplitConfirmed
    } else {
        Event::SplitBegun
    }
}
