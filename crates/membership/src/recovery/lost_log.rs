//! How a node that lost its Raft log leaves its groups and rejoins.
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
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

/// Interval between requests for permission to rejoin.
const BACKOFF: Duration = Duration::from_millis(250);
/// How long a node may take to say who it is.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a peer may take to respond. The peer has to propose to both control groups.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The return of this node after the loss of its log.
pub struct Rejoin {
    groups: Arc<ControlGroups>,
    guard: Arc<ProcessGuard>,
    waits_for: Mutex<Option<String>>,
}

impl Rejoin {
    pub fn new(groups: Arc<ControlGroups>, guard: Arc<ProcessGuard>) -> Self {
        Rejoin { groups, guard, waits_for: Mutex::default() }
    }

    /// What the node waits for, while it has lost its log and cannot rejoin yet.
    pub fn obstacle(&self) -> Option<String> {
        self.waits_for.lock().expect("no holder panics").clone()
    }
}

impl Deref for Rejoin {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.groups
    }
}

/// Begins the return of a node whose identity file records `loss`.
pub fn start(node: &Arc<Rejoin>, loss: u64) {
    node.groups.know_cluster();
    let asking = "its region peers are being queried".to_owned();
    *node.waits_for.lock().expect("no holder panics") = Some(asking);
    node.spawn_critical("rejoin", node, |node, report| run(node, loss, report));
}

/// Polls the region peers until the node may rejoin, then opens its control groups.
async fn run(node: Arc<Rejoin>, loss: u64, report: Arc<Report>) {
    let mut told = String::new();
    let floors = loop {
        let Some(answer) = node.until_stopped(ask_region_peers(&node, loss)).await else {
            return;
        };
        match answer {
            Ok(floors) => break floors,
            Err(why) if why != told => {
                tracing::warn!(%why, "the Raft log was lost: waiting to rejoin");
                told = why;
            }
            Err(_) => {}
        }
        *node.waits_for.lock().expect("no holder panics") = Some(told.clone());
        let Some(()) = node.until_stopped(rt::sleep(BACKOFF)).await else { return };
    };
    // An empty directory counts its starts from 1, so its next start would look like a rollback.
    let Some(()) = node.until_stopped(rollback::report(&node.guard, &mut BTreeSet::new())).await
    else {
        return;
    };
    while let Err(why) = node.identity_file.forget_loss(&floors) {
        if why != told {
            tracing::error!(%why, "cannot record the rejoin; retrying before the node joins its groups");
            told.clone_from(&why);
        }
        *node.waits_for.lock().expect("no holder panics") = Some(why);
        let Some(()) = node.until_stopped(rt::sleep(BACKOFF)).await else { return };
    }
    *node.waits_for.lock().expect("no holder panics") = None;
    tracing::info!("the node has left all groups: rejoining as a new member");
    if let Err(error) = node.groups.open_control_groups().await {
        tracing::error!(%error, "the control groups cannot be opened");
        report.fails(error);
    }
}

/// The floors of the control groups if the node may rejoin, and otherwise what it is waiting for. One peer's consent is
/// enough, since another may be lagging or unreachable.
async fn ask_region_peers(node: &Rejoin, loss: u64) -> Result<Floors, String> {
    let (identity, tag) = (&node.identity_file, node.guard.starts.tag());
    let found = survey::region_peers((&node.peers, &node.options), identity, tag, HELLO_TIMEOUT);
    let Some(region_peers) = node.guard.passes(found.await) else {
        return Err("another process runs as this node".to_owned());
    };
    let message = Bytes::from(encode(&ControlRequest::Return { node: node.id().0, loss }));
    let mut waits = None;
    let mut problem =
        "no other node of its region responds; name a running one in `seeds`".to_owned();
    for address in region_peers {
        let called =
            node.peers.call_addr(&address, Kind::Control, message.clone(), REQUEST_TIMEOUT);
        let answer = called.await.map_err(|e| e.to_string());
        match answer.and_then(|bytes| decode(&bytes).map_err(|e| e.to_string())) {
            Ok(ControlAnswer::Return { waits_for: None, floors }) => return Ok(floors),
            Ok(ControlAnswer::Return { waits_for, .. }) => waits = waits.or(waits_for),
            Ok(other) => problem = format!("{address}: an unexpected response: {other:?}"),
            Err(why) => problem = format!("{address}: {why}"),
        }
    }
    Err(waits.unwrap_or(problem))
}

fn proposed<T, E: std::fmt::Display>(
    done: Result<Result<T, E>, ControlError>,
) -> Result<(), String> {
    match done {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(refusal)) => Err(refusal.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Tells a peer that lost its log what it must still wait for.
pub async fn answer_return(
    peer: &NodeContext,
    id: u64,
    loss: u64,
) -> Result<Option<String>, String> {
    let node = NodeId(id);
    if has_returned(peer, node, loss) {
        return Ok(None);
    }
    if let Err(why) = note_loss(peer, node, loss).await {
        return Ok(Some(why));
    }
    // A replica that is behind may not know yet that the node ever was a member.
    if shows_loss(peer, node, loss) != (true, true) {
        return Ok(Some("its loss is not recorded yet".to_owned()));
    }
    if let Some(why) = still_member(peer, node, loss) {
        return Ok(Some(why));
    }
    let back = GlobalCommand::ReturnNode { node, loss };
    proposed(peer.control.global(&back).await)?;
    proposed(peer.control.region(&RegionCommand::ReturnNode { node, loss }).await)?;
    Ok((!has_returned(peer, node, loss)).then(|| "its rejoin is not recorded yet".to_owned()))
}

/// Once [`answer_return`] has consented, these entries follow the peer's removal from the groups.
pub fn control_floors(peer: &NodeContext) -> Floors {
    let groups = [peer.hosting.group(GroupId::Region), peer.hosting.global()];
    let groups = groups.into_iter().flatten();
    groups.filter_map(|group| Some((group.id().to_u64(), group.last_applied()?))).collect()
}

fn has_returned(peer: &NodeContext, node: NodeId, loss: u64) -> bool {
    let (region, global) = (peer.control.region_state(), peer.control.global_state());
    region.nodes().get(&node).is_some_and(|known| known.returned == Some(loss))
        && global.nodes().get(&node).is_some_and(|known| known.returned == Some(loss))
}

/// Whether this node's replicas of the region group and of the global group have recorded a loss.
fn shows_loss(peer: &NodeContext, node: NodeId, loss: u64) -> (bool, bool) {
    let (region, global) = (peer.control.region_state(), peer.control.global_state());
    let shows = |state: NodeState, returned| [state.loss(), returned].contains(&Some(loss));
    (
        region.nodes().get(&node).is_some_and(|known| shows(known.state, known.returned)),
        global.nodes().get(&node).is_some_and(|known| shows(known.state, known.returned)),
    )
}

async fn note_loss(peer: &NodeContext, node: NodeId, loss: u64) -> Result<(), String> {
    let (in_region, in_global) = shows_loss(peer, node, loss);
    if !in_region {
        proposed(peer.control.region(&RegionCommand::LoseNodeLog { node, loss }).await)?;
    }
    if !in_global {
        proposed(peer.control.global(&GlobalCommand::LoseNodeLog { node, loss }).await)?;
    }
    Ok(())
}

/// A group of which a node is a member, as far as this node has applied.
fn still_member(peer: &NodeContext, node: NodeId, loss: u64) -> Option<String> {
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
    // The global group records the return first, and then adds the node as a new learner.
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
        if named || !status.members_settled {
            return Some(format!("the {name} group still counts it as a member"));
        }
    }
    None
}
