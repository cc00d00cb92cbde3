//! Removes a node that lost its Raft log from its groups, and lets it rejoin.
//!
//! The node lost its votes and acknowledged entries with the log, so it must neither vote nor
//! append in a group that still counts it as a voter. It opens no group and notifies its region
//! peers. They record the loss in the control groups, and the planner removes the node's replicas.
//! Once it is no longer a member of any group, it rejoins like a new node, as a learner that first
//! catches up.
//!
//! # Invariants
//!
//! - Between the loss and rejoining, the node responds to no group's messages.
//! - A node may rejoin only when the partition map and the committed memberships of the region
//!   group and the global group have ceased to name it.
//!
//! Tested by `cluster_tests/recovery/damage.rs`, with a damaged log, and by
//! `cluster_tests/membership/replaced_founders.rs`.

use crate::control_groups::open::ControlGroups;
use crate::discovery::survey;
use crate::recovery::duplicate::ProcessGuard;
use crate::recovery::rollback;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId};
use meridian_control::NodeState;
use meridian_control::global::Command as GlobalCommand;
use meridian_control::region::Command as RegionCommand;
use meridian_replica::context::NodeContext;
use meridian_replica::control::control_client::ControlError;
use meridian_replica::identity::Floors;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

/// Interval between requests for permission to rejoin.
const BACKOFF: Duration = Duration::from_millis(250);
/// How long a node may take to respond to `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a peer may take to respond. The peer has to propose to both control groups.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// What a node that lost its log waits for. It retries after each of these.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum RejoinObstacle {
    #[error("its region peers are being queried")]
    Querying,
    #[error("another process runs as this node")]
    Duplicate,
    #[error("no other node of its region responds; name a running one in `seeds`")]
    NoPeer,
    /// A peer's reason for withholding its consent.
    #[error("{0}")]
    NoConsent(String),
    #[error("{address}: {reason}")]
    Request { address: String, reason: String },
    #[error("{0}")]
    StoreIdentity(String),
}

/// The state of this node's rejoin after the loss of its log.
pub struct Rejoin {
    node: Arc<NodeContext>,
    groups: Arc<ControlGroups>,
    guard: Arc<ProcessGuard>,
    waits_for: Mutex<Option<RejoinObstacle>>,
}

impl Rejoin {
    pub fn new(groups: Arc<ControlGroups>, guard: Arc<ProcessGuard>) -> Self {
        Rejoin { node: Arc::clone(&groups.node), groups, guard, waits_for: Mutex::default() }
    }

    /// What the node waits for, while it has lost its log and cannot rejoin yet.
    pub fn obstacle(&self) -> Option<String> {
        self.waits_for
            .lock()
            .expect("the lock is not poisoned")
            .as_ref()
            .map(RejoinObstacle::to_string)
    }

    /// Returns whether the obstacle has changed.
    fn set_obstacle(&self, obstacle: Option<&RejoinObstacle>) -> bool {
        let mut waits_for = self.waits_for.lock().expect("the lock is not poisoned");
        std::mem::replace(&mut *waits_for, obstacle.cloned()).as_ref() != obstacle
    }
}

/// Begins the rejoin of a node whose identity file records `loss`.
pub fn start(rejoin: &Arc<Rejoin>, loss: u64) {
    rejoin.groups.adopt_cluster();
    rejoin.set_obstacle(Some(&RejoinObstacle::Querying));
    rejoin.node.spawn_critical("rejoin", rejoin, |rejoin, report| run(rejoin, loss, report));
}

/// Polls the region peers until the node may rejoin, then opens its control groups.
async fn run(rejoin: Arc<Rejoin>, loss: u64, report: Arc<TaskReporter>) {
    let node = &rejoin.node;
    let floors = loop {
        let Some(response) = node.until_stopped(ask_region_peers(&rejoin, loss)).await else {
            return;
        };
        let obstacle = match response {
            Ok(floors) => break floors,
            Err(obstacle) => obstacle,
        };
        if rejoin.set_obstacle(Some(&obstacle)) {
            tracing::warn!(why = %obstacle, "the Raft log was lost: waiting to rejoin");
        }
        let Some(()) = node.until_stopped(rt::sleep(BACKOFF)).await else { return };
    };
    // An empty directory counts its starts from 1, so its next start would look like a rollback.
    let Some(()) = node.until_stopped(rollback::report(&rejoin.guard, &mut BTreeSet::new())).await
    else {
        return;
    };
    while let Err(error) =
        node.identity_file.clear_log_loss(&floors).map_err(|error| error.to_string())
    {
        if rejoin.set_obstacle(Some(&RejoinObstacle::StoreIdentity(error.to_string()))) {
            tracing::error!(why = %error, "cannot record the rejoin; retrying before the node joins its groups");
        }
        let Some(()) = node.until_stopped(rt::sleep(BACKOFF)).await else { return };
    }
    rejoin.set_obstacle(None);
    tracing::info!("the node has left all groups: rejoining as a new member");
    if let Err(error) = rejoin.groups.open_control_groups().await {
        tracing::error!(%error, "the control groups cannot be opened");
        report.record_failure(error);
    }
}

/// Returns the floors of the control groups if the node may rejoin. The error describes what it waits for. One peer's
/// consent is enough, since another may be lagging or unreachable.
async fn ask_region_peers(rejoin: &Rejoin, loss: u64) -> Result<Floors, RejoinObstacle> {
    let node = &rejoin.node;
    let identity = &node.identity_file;
    let tag = rejoin.guard.starts.tag();
    let found = survey::region_peers(&node.peers, &node.options, identity, tag, HELLO_TIMEOUT);
    let Some(region_peers) = rejoin.guard.stop_if_duplicate(found.await) else {
        return Err(RejoinObstacle::Duplicate);
    };
    let message = Bytes::from(encode(&ControlRequest::Return { node: node.id().0, loss }));
    let mut waits = None;
    let mut problem = RejoinObstacle::NoPeer;
    for address in region_peers {
        let called =
            node.peers.call_addr(&address, Kind::Control, message.clone(), REQUEST_TIMEOUT);
        let response = called.await.map_err(|e| e.to_string());
        match response.and_then(|bytes| decode(&bytes).map_err(|e| e.to_string())) {
            Ok(ControlResponse::Return { waits_for: None, floors }) => return Ok(floors),
            Ok(ControlResponse::Return { waits_for, .. }) => waits = waits.or(waits_for),
            Ok(other) => {
                problem = RejoinObstacle::Request {
                    address,
                    reason: format!("an unexpected response: {other:?}"),
                }
            }
            Err(reason) => problem = RejoinObstacle::Request { address, reason },
        }
    }
    Err(waits.map_or(problem, RejoinObstacle::NoConsent))
}

fn proposal_result<T, E: std::fmt::Display>(
    done: Result<Result<T, E>, ControlError>,
) -> Result<(), String> {
    match done {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(refusal)) => Err(refusal.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Responds to a node that lost its log. Returns what that node must still wait for, or `None` if it may rejoin.
pub async fn handle_rejoin(
    peer: &NodeContext,
    id: u64,
    loss: u64,
) -> Result<Option<String>, String> {
    let node = NodeId(id);
    if has_returned(peer, node, loss) {
        return Ok(None);
    }
    if let Err(reason) = record_loss(peer, node, loss).await {
        return Ok(Some(reason));
    }
    // A replica that is behind may not know yet that the node ever was a member.
    let recorded = loss_recorded(peer, node, loss);
    if !(recorded.in_region && recorded.in_global) {
        return Ok(Some("its loss is not recorded yet".to_owned()));
    }
    if let Some(reason) = remaining_membership(peer, node, loss) {
        return Ok(Some(reason));
    }
    let command = GlobalCommand::ReturnNode { node, loss };
    proposal_result(peer.control.global(&command).await)?;
    proposal_result(peer.control.region(&RegionCommand::ReturnNode { node, loss }).await)?;
    Ok((!has_returned(peer, node, loss)).then(|| "its rejoin is not recorded yet".to_owned()))
}

/// The last applied entry of each control group. Once [`handle_rejoin`] has consented, these entries follow the removal
/// of the rejoining node from the groups.
pub fn control_floors(peer: &NodeContext) -> Floors {
    let groups = [peer.hosting.group(GroupId::Region), peer.hosting.global()];
    let groups = groups.into_iter().flatten();
    groups.filter_map(|group| Some((group.id().to_u64(), group.last_applied()?))).collect()
}

fn has_returned(peer: &NodeContext, node: NodeId, loss: u64) -> bool {
    let region = peer.control.region_state();
    let global = peer.control.global_state();
    region.nodes().get(&node).is_some_and(|known| known.returned == Some(loss))
        && global.nodes().get(&node).is_some_and(|known| known.returned == Some(loss))
}

/// Whether this node's replicas of the region group and of the global group have recorded a loss.
struct LossRecorded {
    in_region: bool,
    in_global: bool,
}

fn loss_recorded(peer: &NodeContext, node: NodeId, loss: u64) -> LossRecorded {
    let region = peer.control.region_state();
    let global = peer.control.global_state();
    let shows = |state: NodeState, returned| [state.log_loss_id(), returned].contains(&Some(loss));
    LossRecorded {
        in_region: region
            .nodes()
            .get(&node)
            .is_some_and(|known| shows(known.state, known.returned)),
        in_global: global
            .nodes()
            .get(&node)
            .is_some_and(|known| shows(known.state, known.returned)),
    }
}

async fn record_loss(peer: &NodeContext, node: NodeId, loss: u64) -> Result<(), String> {
    let LossRecorded { in_region, in_global } = loss_recorded(peer, node, loss);
    if !in_region {
        proposal_result(peer.control.region(&RegionCommand::LoseNodeLog { node, loss }).await)?;
    }
    if !in_global {
        proposal_result(peer.control.global(&GlobalCommand::LoseNodeLog { node, loss }).await)?;
    }
    Ok(())
}

/// Describes a group that still has the node as a member, according to the entries that this node has applied.
fn remaining_membership(peer: &NodeContext, node: NodeId, loss: u64) -> Option<String> {
    let state = peer.control.region_state();
    let mut held = state.partitions().values().filter(|p| p.replicas.holds(node));
    if let Some(partition) = held.next() {
        let is_loading =
            state.table_by_id(partition.table).is_some_and(|it| it.is_loading(partition));
        let hint = if is_loading { " until it is restored, or its table is dropped" } else { "" };
        return Some(format!(
            "{} still counts it as a member{hint}",
            peer.describe_group(GroupId::Partition(partition.id))
        ));
    }
    let mut groups = vec![("region", peer.hosting.group(GroupId::Region))];
    // The global group records the rejoin first, and then adds the node as a new learner.
    let global = peer.control.global_state();
    if global.nodes().get(&node).is_none_or(|known| known.returned != Some(loss)) {
        groups.push(("global", peer.hosting.global()));
    }
    for (name, group) in groups {
        let Some(group) = group else {
            return Some(format!("the peer has not opened the {name} group"));
        };
        let status = group.status();
        let named = status.configs.iter().any(|config| config.contains(&node))
            || status.learners.contains(&node);
        if named || !status.is_membership_applied {
            return Some(format!("the {name} group still counts it as a member"));
        }
    }
    None
}
