//! The worst risk of a table, and the one step that addresses it.
//!
//! # Invariants
//!
//! - Only the first risk is reported, so that advice never contradicts itself.
//! - A next step is a command, or an instruction if no command can help.
//!
//! Tested by `assessment/tests.rs`.

use super::service::Service;
use crate::cluster_model::evidence::Table;
use crate::cluster_model::world::World;
use crate::health::Command;
use crate::types::{CopyCondition, RegionState, ReplicaState, TableCondition, TableCopy};

const STATUS_COMMAND: &str = "meridian admin status";
const LAG_COMMAND: &str = "meridian admin lag";

pub(super) struct Risk {
    pub condition: TableCondition,
    pub description: String,
    pub next_step: String,
}

impl Risk {
    fn new(condition: TableCondition, description: String, next_step: impl Into<String>) -> Risk {
        Risk { condition, description, next_step: next_step.into() }
    }
}

/// Returns `None` if the table is served and its copies are in order.
pub(super) fn worst<'e>(
    world: &World<'e>,
    table: &Table<'e>,
    copies: &[TableCopy],
    service: &Service<'e>,
) -> Option<Risk> {
    failing_writes(world, copies, service)
        .or_else(|| namesakes(table, copies))
        .or_else(|| copies.iter().find_map(|copy| impaired_copy(world, table, copy)))
        .or_else(|| missing_witness(world, table))
        .or_else(|| single_copy(world, table, copies))
        .or_else(|| unchecked_regions(world, table, copies))
        .or_else(|| unchecked_routers(world, service))
}

fn failing_writes(world: &World<'_>, copies: &[TableCopy], service: &Service<'_>) -> Option<Risk> {
    let failure = service.failure.as_ref()?;
    let reason = &failure.reason;
    let command = failure.command.clone();
    if let Some(router) = failure.router.filter(|_| !service.regions.is_empty()) {
        let description = format!("writes through the router at {router} fail: {reason}");
        let next_step = command.unwrap_or_else(|| STATUS_COMMAND.to_owned());
        return Some(Risk::new(TableCondition::AtRisk, description, next_step));
    }
    let regions = copies.iter().map(|copy| copy.region.as_str());
    let down = Vec::from_iter(regions.filter(|region| !world.is_up(region)));
    let description = match down.as_slice() {
        [only] if copies.len() == 1 => format!("its only copy is in {only}, which is down"),
        _ => format!("writes fail: {reason}"),
    };
    let mut regions = copies.iter().map(|copy| copy.region.as_str());
    let lost = regions.find(|region| world.is_up(region) && world.is_lost(region));
    let next_step = command.unwrap_or_else(|| match lost {
        Some(region) => format!("meridian failback {region}"),
        None if down.is_empty() => STATUS_COMMAND.to_owned(),
        None => format!("start the nodes of {}", down.join(" and ")),
    });
    Some(Risk::new(TableCondition::Down, description, next_step))
}

/// Regions can have unrelated tables of one name.
fn namesakes(table: &Table<'_>, copies: &[TableCopy]) -> Option<Risk> {
    let unrelated = &copies.iter().rfind(|copy| table.global_in(&copy.region).is_none())?.region;
    let other = &copies.iter().find(|copy| copy.region != *unrelated)?.region;
    Some(Risk::new(
        TableCondition::AtRisk,
        format!(
            "{other} and {unrelated} have unrelated tables of this name, so clients see other items after a failover"
        ),
        "delete one of these tables, and add a replica of the other in its place",
    ))
}

fn impaired_copy(world: &World<'_>, table: &Table<'_>, copy: &TableCopy) -> Option<Risk> {
    let region = copy.region.as_str();
    let name = table.name;
    let at_risk = |description: String, next_step: String| {
        Some(Risk::new(TableCondition::AtRisk, description, next_step))
    };
    // A replica that is being created or deleted is not relied on.
    if !table.complete_copies(region).contains(&region) {
        return None;
    }
    if !world.is_up(region) {
        let description = format!("its copy in {region} is down");
        return at_risk(description, format!("start the nodes of {region}"));
    }
    let state = world.cluster.region(region).map(|it| &it.state);
    if matches!(state, Some(RegionState::Lost | RegionState::Recovering)) {
        let description = format!("its copy in {region} is out of service until its failback");
        return at_risk(description, format!("meridian failback {region}"));
    }
    let nodes = world.cluster.nodes_in(region);
    if !nodes.is_empty() && nodes.iter().all(|node| node.is_short_of_disk) {
        // The right step depends on the cause, and on whether the node has the last copy. The status knows both.
        return at_risk(world.cluster.describe_disk_shortage(region), STATUS_COMMAND.to_owned());
    }
    match copy.condition {
        CopyCondition::Unreachable => at_risk(
            format!("a partition of its copy in {region} has no majority"),
            format!("start the nodes of {region} that are down"),
        ),
        CopyCondition::Incomplete => at_risk(
            format!(
                "its copy in {region} serves no requests, because it has not inherited its resource policy"
            ),
            format!(
                "call PutResourcePolicy in {region}, or run `meridian admin table waive {name} --in {region}`"
            ),
        ),
        CopyCondition::Behind => {
            let mut origins = table.complete_copies(region);
            origins.retain(|origin| world.is_up(origin));
            let origin = origins.into_iter().max_by_key(|origin| table.lag_ms(origin, region))?;
            let lag_s = table.lag_ms(origin, region)? / 1000;
            let description = format!(
                "its copy in {region} is {lag_s} s behind {origin}, so a failover to it would lack those writes"
            );
            at_risk(description, LAG_COMMAND.to_owned())
        }
        _ => None,
    }
}

fn missing_witness(world: &World<'_>, table: &Table<'_>) -> Option<Risk> {
    let global = table.global.filter(|global| global.is_strong)?;
    let witness = global.witness.as_deref().filter(|witness| !world.is_up(witness))?;
    Some(Risk::new(
        TableCondition::AtRisk,
        format!("its witness in {witness} is down, so the loss of another region would stop it"),
        format!("start the nodes of {witness}"),
    ))
}

fn single_copy<'e>(world: &World<'e>, table: &Table<'e>, copies: &[TableCopy]) -> Option<Risk> {
    let home = &copies.iter().find(|copy| world.has_only_copy(table, &copy.region))?.region;
    let next_step = match table.regions_with(ReplicaState::Creating).first() {
        Some(region) => format!("wait until its replica in {region} is complete"),
        None => add_replica(world, table),
    };
    let description =
        format!("its only copy is in {home}, so it would not survive the loss of that region");
    Some(Risk::new(TableCondition::SingleCopy, description, next_step))
}

/// The command that adds replicas, or what must happen before a region can take one.
fn add_replica(world: &World<'_>, table: &Table<'_>) -> String {
    let mut others = world.region_names();
    others.retain(|region| !world.is_witness(region) && !table.exists_in(region));
    if others.iter().any(|region| world.is_up(region) && world.takes_traffic(region)) {
        return Command::Protect { table: table.name.to_owned() }.to_string();
    }
    match others.first() {
        Some(region) => format!("return {region} to service, and add a replica there"),
        None => "start the nodes of a second region, and run `meridian admin region add REGION`"
            .to_owned(),
    }
}

fn unchecked_regions(world: &World<'_>, table: &Table<'_>, copies: &[TableCopy]) -> Option<Risk> {
    let cluster = world.cluster;
    let unknown = |description: String, next_step: &str| {
        Some(Risk::new(TableCondition::Unknown, description, next_step))
    };
    // Any region can have an unrelated table of this name, or a newer global state.
    for region in world.region_names() {
        if world.is_up(region) && !world.is_witness(region) && cluster.view(region).is_none() {
            let description = format!("no node of {region} has reported its tables");
            return unknown(description, STATUS_COMMAND);
        }
    }
    if let Some(copy) = copies.iter().find(|copy| copy.condition == CopyCondition::Unknown) {
        let description = format!("it is not known whether its copy in {} is current", copy.region);
        return unknown(description, LAG_COMMAND);
    }
    if copies.iter().filter(|copy| copy.condition == CopyCondition::Current).count() < 2 {
        return unknown("no two of its copies are known to be current".to_owned(), STATUS_COMMAND);
    }
    // Only the nodes of a strong table's partitions know their voters.
    let mut members = cluster.regions().iter().flat_map(|region| &region.nodes);
    if table.global.is_some_and(|global| global.is_strong)
        && members.any(|id| !world.live.contains(id))
        && copies.iter().any(|copy| cluster.has_unchecked_nodes(&copy.region))
    {
        let description = "a node is down, and not all others have reported its voters".to_owned();
        return unknown(description, STATUS_COMMAND);
    }
    None
}

fn unchecked_routers(world: &World<'_>, service: &Service<'_>) -> Option<Risk> {
    if let Some(url) = world.cluster.evidence.unchecked_routers.first() {
        return Some(Risk::new(
            TableCondition::Unknown,
            format!("the router at {url} has not reported its status"),
            "start that router, or correct its URL in the cluster file",
        ));
    }
    let url = service.doubtful_router?;
    Some(Risk::new(
        TableCondition::Unknown,
        format!("the router at {url} has not reported whether it can find this table"),
        "meridian readiness --cluster-secret-file FILE",
    ))
}
