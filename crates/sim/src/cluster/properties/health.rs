//! What it means for the cluster to be healthy. The property `liveness` requires it to become so
//! after the last fault. Each function returns the first thing that is still missing.

use crate::cluster::hosts::host::Host;
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::strong;
use crate::cluster::world::World;
use futures_util::FutureExt;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::Regions;
use meridian_base::{GroupId, NodeId};
use meridian_control::NodeState;
use meridian_control::table::{IndexStatus, ReplicaStatus, TableStatus};
use meridian_node::Node;
use std::collections::BTreeSet;

/// The number of voters of a partition, if its region has that many nodes.
const REPLICAS: usize = 3;
/// The number of voters of a region group, if its region has that many nodes.
const CONTROL_VOTERS: usize = 5;

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn on_every_node(
    world: &World,
    check: impl Fn(&Host, &Node) -> Result<(), String>,
) -> Result<(), String> {
    world.hosts().iter().try_for_each(|host| {
        let node = host.node().ok_or_else(|| "does not run".to_owned());
        node.and_then(|node| check(host, &node))
            .map_err(|reason| format!("node {}: {reason}", host.id))
    })
}

/// Every node is ready, and every group has all its voters, on hosts in service.
pub fn check_redundancy(world: &World) -> Result<(), String> {
    let all: Vec<NodeId> = world.hosts().iter().map(|host| host.id).collect();
    on_every_node(world, |host, node| {
        node.ready()?;
        let global = node.context.control.global_state();
        let region = node.context.control.region_state();
        let members = global.nodes().iter().filter(|(_, known)| !known.state.is_removed());
        let members: Vec<_> = members.map(|(id, known)| (*id, known.state)).collect();
        let expected = all.iter().map(|id| (*id, NodeState::Active));
        require(members.iter().copied().eq(expected), || format!("the members are {members:?}"))?;

        let regional_nodes: Vec<NodeId> =
            world.hosts_of(host.site.region).iter().map(|host| host.id).collect();
        let is_complete = |voters: &[NodeId], wanted: usize| {
            voters.len() == regional_nodes.len().min(wanted)
                && voters.iter().all(|id| regional_nodes.contains(id))
        };
        let group = node.context.hosting.group(GroupId::Region).ok_or("no region group")?.status();
        let is_settled = group.is_membership_applied && group.configs.len() == 1;
        require(is_settled && is_complete(&group.voters, CONTROL_VOTERS), || {
            format!("the region group is {group:?}")
        })?;
        for record in region.partitions().values() {
            let replicas = &record.replicas;
            // The number of a region's voters in a strong table also depends on the other regions.
            let is_shared = region.is_strong(record.id);
            let has_voters = is_complete(&replicas.voters, REPLICAS)
                || is_shared && replicas.voters.iter().all(|id| regional_nodes.contains(id));
            let is_placed = has_voters && replicas.learners.is_empty();
            require(is_placed, || format!("partition {} has {replicas:?}", record.id))?;
            let is_open = !replicas.holds(host.id) || node.context.hosting.has_replica(record.id);
            require(is_open, || format!("partition {} is not open", record.id))?;
        }
        let regions = node.call(AdminCall::Regions { survivors: false }).now_or_never();
        let regions = regions.and_then(|response| Regions::from_json(&response.ok()?).ok());
        let is_settled = regions.is_some_and(|regions| regions.votes_settled);
        let group = node.context.hosting.global().ok_or("no global group")?.status();
        let is_settled =
            is_settled && group.leader.is_some() && group.voters.iter().all(|id| all.contains(id));
        require(is_settled, || format!("the global group is {group:?}"))
    })?;
    let nodes = world.hosts().into_iter().filter_map(|host| host.node());
    let groups: BTreeSet<_> =
        nodes.map(|node| node.context.identity_file.global_group().id()).collect();
    require(groups.len() == 1, || format!("the nodes are in the global groups {groups:?}"))?;
    strong::check_redundancy(world)
}

/// [`check_redundancy`], and every region, table, index and table replica is active, and every split has ended.
pub fn check_health(world: &World) -> Result<(), String> {
    check_redundancy(world)?;
    let newest = world.global().ok_or("no node runs")?;
    let running = newest.operations().iter().find(|operation| operation.is_running());
    require(running.is_none(), || format!("an operation has not ended: {running:?}"))?;
    // A removed region stays Lost.
    let has_nodes = |name: &str| newest.nodes_of(name).next().is_some();
    for (name, region) in newest.regions().iter().filter(|(name, _)| has_nodes(name)) {
        require(region.status.is_active(), || format!("{name} is {:?}", region.status))?;
    }
    for (name, table) in newest.tables().iter() {
        for (region, replica) in &table.replicas {
            let is_active = replica.status == ReplicaStatus::Active;
            require(is_active, || {
                format!("the replica of {name} in {region} is {:?}", replica.status)
            })?;
        }
    }
    on_every_node(world, |host, node| {
        let stored = node.context.identity_file.feature_level();
        let level = newest.feature_level();
        require(stored >= level, || format!("it has stored feature level {stored}, not {level}"))?;
        let state = node.context.control.region_state();
        for (name, table, _) in newest.tables_of(REGIONS[host.site.region]) {
            let record =
                state.table_by_id(table.table).ok_or_else(|| format!("{name} is missing"))?;
            let replica_count = record.global.as_ref().map(|global| global.replicas.len());
            require(replica_count == Some(table.replicas.len()), || {
                format!("{name} has {:?}", record.global)
            })?;
        }
        for table in state.tables().values() {
            let name = &table.name;
            require(!table.has_split_in_progress(), || format!("{name} has {:?}", table.splits))?;
            let split = table.requested_split.as_ref().filter(|split| split.is_running());
            require(split.is_none(), || format!("{name} has {split:?}"))?;
            require(table.status == TableStatus::Active, || {
                format!("{name} is {:?}", table.status)
            })?;
            let busy = table.indexes.iter().find(|index| index.status != IndexStatus::Active);
            require(busy.is_none(), || format!("{name} has the index {busy:?}"))?;
        }
        Ok(())
    })
}
