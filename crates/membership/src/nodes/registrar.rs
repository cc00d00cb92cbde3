//! Keeps this node's registration in the control groups up to date, and restores the registrations that a new global
//! group lacks.
//!
//! Tested by `cluster_tests/membership` and `cluster_tests/regions/two_regions.rs` of `meridian-node`.

use crate::bootstrap::record;
use crate::discovery::{addresses, members};
use crate::nodes::membership::Membership;
use crate::upgrade;
use crate::upgrade::store_feature_level;
use meridian_base::{GroupId, NodeId};
use meridian_control::node::Intent;
use meridian_control::region::{Command as RegionCommand, RegionState};
use meridian_replica::context::NodeContext;
use meridian_replica::identity::incarnations;
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The polling interval while the registration is incomplete.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// Polling interval otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub async fn run(membership: Arc<Membership>, report: Arc<TaskReporter>) {
    let mut global = membership.node.control.watch_global();
    loop {
        global.borrow_and_update();
        let complete = reconcile(&membership, &report).await;
        let interval = rt::sleep(if complete { IDLE_INTERVAL } else { BUSY_INTERVAL });
        tokio::select! {
            biased;
            () = interval => {}
            changed = global.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

/// Takes the next steps of the registration. Returns true if it is complete.
async fn reconcile(membership: &Membership, report: &TaskReporter) -> bool {
    let node = &membership.node;
    let Some(bootstrap) = node.identity_file.bootstrap_record() else { return true };
    members::follow(node);
    addresses::follow(&membership.addresses);
    // A node that was invited while the level was being raised has not stored it.
    let stored = store_feature_level(node, node.control.global_state().feature_level());
    if let Err(error) = &stored {
        tracing::warn!(why = error, "cannot store the cluster's feature level");
    }
    report.record_outcome(
        stored.and(incarnations::follow(node.peers.identity(), &node.control.global_state())),
    );
    let in_cluster = register_globally(membership, &bootstrap).await;
    let in_region = register_in_region(membership).await;
    if !node.identity_file.global_group().is_first() {
        register_forgotten_nodes(membership).await;
    }
    in_cluster && in_region
}

/// Registers the nodes that this region added under a previous global group, unknown to the founder of its successor.
/// Every node does this, because the region's leader may be one of them, and would then still be in the previous group.
async fn register_forgotten_nodes(membership: &Membership) {
    let node = &membership.node;
    if forgotten_nodes(node, &node.control.region_state()).is_empty() {
        return;
    }
    let Some(state) = node.confirmed_region_state().await else { return };
    if !membership.groups.replication.confirm_global().await {
        return;
    }
    for (id, member) in forgotten_nodes(node, &state) {
        tracing::info!(node = id.0, "registering a node that the new global group does not know");
        // The next round repeats a registration that failed.
        let _ = node.control.global(&record::upsert_command(id, &member)).await;
    }
}

/// The members of this region that the global state lacks. A region that was removed has none.
fn forgotten_nodes(node: &NodeContext, state: &RegionState) -> Vec<(NodeId, BootstrapNode)> {
    let global = node.control.global_state();
    let region = &node.options.region;
    let is_member = global.nodes_of(region).any(|(id, _)| id == node.id());
    if global.is_predecessor() || !is_member {
        return Vec::new();
    }
    let mut forgotten = Vec::new();
    for (id, known) in state.nodes() {
        if !known.state.is_removed() && !global.nodes().contains_key(id) {
            let zone = known.zone.clone();
            let addresses = known.addresses.clone();
            forgotten.push((*id, BootstrapNode { region: region.clone(), zone, addresses }));
        }
    }
    forgotten
}

async fn register_globally(membership: &Membership, bootstrap: &Bootstrap) -> bool {
    let node = &membership.node;
    let group = node.identity_file.global_group();
    let state = node.control.global_state();
    // While the node enters another group, it may still lead the previous one.
    let leads =
        node.hosting.global().is_some_and(|it| it.id() == group.id() && it.leader_term().is_some());
    if state.is_predecessor() {
        if leads {
            let created_ms = group.created_ms().unwrap_or_else(|| node.options.clock.now_ms());
            let _ = node.control.global(&state.refound_command(created_ms)).await;
        }
        return false;
    }
    if state.cluster().is_none() {
        if leads && group.is_first() {
            let command =
                record::init_command(bootstrap.cluster, &bootstrap.regions, bootstrap.at_ms);
            let _ = node.control.global(&command).await;
        }
        return false;
    }
    // Raise the level before any node is registered, so that a new cluster never serves at a lower level.
    if leads && state.feature_level() < bootstrap.feature_level {
        let command = upgrade::raise_command(&state, bootstrap.feature_level);
        let _ = node.control.global(&command).await;
        return false;
    }
    if leads && !bootstrap.joined && !register_founders(node, bootstrap).await {
        return false;
    }
    let own = node.bootstrap_node();
    match state.nodes().get(&node.id()) {
        Some(known) if known.addresses == own.addresses && known.zone == own.zone => true,
        Some(known) if known.state.is_removed() => true,
        // The leader registers the initial members, and the operator registers later nodes. Until
        // then this node's replica is not a member of the group and receives nothing.
        None => false,
        Some(_) if !membership.guard.may_change_record(node.hosting.global()).await => false,
        Some(_) => {
            let done = node.control.global(&record::upsert_command(node.id(), &own)).await;
            if let Ok(Err(refusal)) = &done {
                tracing::warn!(%refusal, "the global group refused to register this node");
            }
            matches!(done, Ok(Ok(_)))
        }
    }
}

/// On the leader, registers the initial members of the cluster. Returns true once all are
/// registered.
async fn register_founders(node: &NodeContext, bootstrap: &Bootstrap) -> bool {
    let state = node.control.global_state();
    let missing =
        bootstrap.nodes.iter().filter(|(id, _)| !state.nodes().contains_key(&NodeId(**id)));
    let mut complete = true;
    for (id, founder) in missing {
        let command = record::upsert_command(NodeId(*id), founder);
        complete &= matches!(node.control.global(&command).await, Ok(Ok(_)));
    }
    complete
}

async fn register_in_region(membership: &Membership) -> bool {
    let node = &membership.node;
    let global = node.control.global_state();
    let Some(region) = global.regions().get(&node.options.region) else { return false };
    if !global.is_supported() || !global.nodes().contains_key(&node.id()) {
        return false;
    }
    let state = node.control.region_state();
    if state.region().is_none() {
        let leads = node.region_term().is_some();
        if leads {
            let name = node.options.region.clone();
            let command = RegionCommand::InitRegion { region: region.id, name };
            let _ = node.control.region(&command).await;
        }
        return false;
    }
    let leads = node.region_term().is_some();
    if leads && !register_region_peers(membership).await {
        return false;
    }
    let own = node.bootstrap_node();
    match node.control.region_state().nodes().get(&node.id()) {
        Some(known) if known.lifecycle().intent == Intent::Joining => {
            let _ = membership.set_intent(node.id(), known.lifecycle(), Intent::Active).await;
            false
        }
        Some(known) if known.addresses == own.addresses && known.zone == own.zone => true,
        Some(known) if known.state.is_removed() => true,
        None => false,
        Some(_)
            if !membership.guard.may_change_record(node.hosting.group(GroupId::Region)).await =>
        {
            false
        }
        Some(_) => {
            let command = RegionCommand::JoinNode {
                node: node.id(),
                zone: own.zone,
                addresses: own.addresses,
            };
            matches!(node.control.region(&command).await, Ok(Ok(_)))
        }
    }
}

/// On the leader, registers the nodes that the global group lists for this region. Returns true once all are
/// registered.
async fn register_region_peers(membership: &Membership) -> bool {
    let node = &membership.node;
    let global = node.control.global_state();
    let state = node.control.region_state();
    let of_region = global.nodes().iter().filter(|(_, known)| known.region == node.options.region);
    let missing = of_region
        .filter(|(id, known)| !known.state.is_removed() && !state.nodes().contains_key(id));
    let mut complete = true;
    for (id, known) in missing {
        let command = membership.admission_command(*id, &members::member(known)).await;
        complete &= matches!(node.control.region(&command).await, Ok(Ok(_)));
    }
    complete
}
