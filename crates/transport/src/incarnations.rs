//! Keeps a node's earlier incarnations out of the cluster.
//!
//! A node that rejoins with an empty data directory gets the next incarnation number; the first is 0. Each node holds
//! the latest incarnation of every node that has had several, and sends that table in the handshake and with the next
//! frame after each change.
//!
//! # Invariants
//!
//! - The table is sent no later than any message that was created after the table changed, and the receiver stores it
//!   before it reads that message. A node that has heard of a new incarnation in any way, for example as a member in
//!   a Raft entry, therefore refuses the earlier ones, however far its control state lags.
//! - No frame is accepted from a superseded process, and a process that knows itself superseded accepts none.
//! - Nothing is sent while the table is empty.
//! - A process without a cluster has no incarnation yet, so calls by address to and from it are not checked.
//!
//! Tested by `tests/incarnations.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use meridian_base::NodeId;
use thiserror::Error;
use tokio::time::Instant;

use crate::poison::lock;
use crate::proto::{self, Frame};
use crate::{ClusterId, Identity};

/// How long after its last frame a cluster member still counts as dialling this process.
const CONTACT_AGE_MAX: Duration = Duration::from_secs(15);

/// The latest incarnation of each node that has had several, by node id.
pub type IncarnationTable = BTreeMap<u64, u64>;

/// Makes a table durable.
type Store = Box<dyn Fn(&IncarnationTable) -> Result<(), String> + Send + Sync>;

/// This process runs as an earlier incarnation of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "node {node} was replaced by incarnation {latest}, because it rejoined with an empty data directory or \
     another node declared it lost, so the cluster refuses this directory. If `meridian recover --lost-peer` was run \
     on this node too, both have stopped to prevent conflicting writes: keep both directories, and see \
     docs/operations/damaged-data.md. Otherwise, if no other process runs as node {node}, empty the directory and set \
     `auto_join = true`"
)]
pub struct Superseded {
    node: NodeId,
    latest: u64,
}

#[derive(Default)]
struct IncarnationState {
    own: u64,
    latest: IncarnationTable,
}

/// What a node knows about incarnations.
#[derive(Default)]
pub(crate) struct Incarnations {
    state: RwLock<IncarnationState>,
    /// The number of changes to `state`.
    version: AtomicU64,
    /// The function that makes the table durable. The lock is held for the duration of a change.
    store: Mutex<Option<Store>>,
    /// The last cluster member that dialled this process by its id while this process had no
    /// cluster, with that member's cluster and the time.
    contact: Mutex<Option<(NodeId, ClusterId, Instant)>>,
    /// Whether cluster members that dial this process by its id are refused while it has no
    /// cluster.
    refuses_members: AtomicBool,
}

impl Incarnations {
    fn state(&self) -> RwLockReadGuard<'_, IncarnationState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut IncarnationState)) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut state);
        self.version.fetch_add(1, Ordering::SeqCst);
    }
}

impl Identity {
    /// Sets the incarnations from the data directory, and the function that stores later changes. Call it before
    /// [`Identity::set_cluster`].
    pub fn load_incarnations(
        &self,
        own: u64,
        latest: IncarnationTable,
        store: impl Fn(&IncarnationTable) -> Result<(), String> + Send + Sync + 'static,
    ) {
        let mut current_store = lock(&self.incarnations.store);
        *current_store = Some(Box::new(store));
        self.incarnations.change(|state| *state = IncarnationState { own, latest });
    }

    /// The incarnation of this process.
    pub fn incarnation(&self) -> u64 {
        self.incarnations.state().own
    }

    /// The latest known incarnation of a node.
    pub fn latest_incarnation(&self, node: NodeId) -> u64 {
        self.incarnations.state().latest.get(&node.0).copied().unwrap_or(0)
    }

    /// Refuses all earlier incarnations of these nodes from now on, even on open connections.
    ///
    /// # Errors
    ///
    /// The table could not be stored, and is unchanged.
    pub fn learn_incarnations(
        &self,
        incarnations: impl IntoIterator<Item = (NodeId, u64)>,
    ) -> Result<(), String> {
        let is_newer = |(node, number): &(NodeId, u64)| *number > self.latest_incarnation(*node);
        let newer: Vec<_> = incarnations.into_iter().filter(is_newer).collect();
        if newer.is_empty() {
            return Ok(());
        }
        let store = lock(&self.incarnations.store);
        let mut latest = self.incarnations.state().latest.clone();
        for (node, number) in newer {
            let stored = latest.entry(node.0).or_default();
            *stored = number.max(*stored);
        }
        store.as_ref().map_or(Ok(()), |store| store(&latest))?;
        self.incarnations.change(|state| state.latest = latest);
        Ok(())
    }

    /// Fails once a later incarnation of this node is known.
    pub fn check_incarnation(&self) -> Result<(), Superseded> {
        let node = self.node();
        let state = self.incarnations.state();
        match state.latest.get(&node.0) {
            Some(&latest) if latest > state.own => Err(Superseded { node, latest }),
            Some(_) | None => Ok(()),
        }
    }

    /// While this process has no cluster, returns a cluster member that recently dialled it by its
    /// node id, and that member's cluster.
    pub fn dialling_member(&self) -> Option<(NodeId, ClusterId)> {
        let (node, cluster, at) = (*lock(&self.incarnations.contact))?;
        (self.cluster().is_none() && at.elapsed() <= CONTACT_AGE_MAX).then_some((node, cluster))
    }

    /// Until this process has a cluster, refuses the members that dial it by its id. They would otherwise consider the
    /// node alive, and never recreate its replicas.
    pub fn refuse_members(&self) {
        self.incarnations.refuses_members.store(true, Ordering::Relaxed);
    }

    /// The table to send to peers; `None` while no node has had several incarnations.
    pub(crate) fn announcement(&self) -> Option<proto::Incarnations> {
        let cluster = self.cluster()?.0;
        let state = self.incarnations.state();
        let latest =
            state.latest.iter().map(|(&node, &number)| proto::Incarnation { node, number });
        let latest: Vec<_> = latest.collect();
        (!latest.is_empty()).then_some(proto::Incarnations { cluster, own: state.own, latest })
    }
}

/// Rejects a connection's frames if either end is a superseded incarnation, or if this node's data
/// directory was rolled back.
#[derive(Clone)]
pub(crate) struct IncarnationCheck {
    identity: Identity,
    peer: NodeId,
    /// The peer's cluster at the time of the handshake.
    cluster: Option<ClusterId>,
    /// Whether incarnations are not checked, because the call is by address and one side has no
    /// cluster.
    is_exempt: bool,
    /// Whether the connection was dialled by address rather than by node id.
    is_by_address: bool,
    /// The peer's incarnation.
    incarnation: u64,
    /// The peer's incarnation table, which is kept here until this process has joined a cluster.
    pending_table: Option<proto::Incarnations>,
}

impl IncarnationCheck {
    /// Creates the check for a connection from the peer's node and cluster ids and the handshake
    /// steps.
    pub(crate) fn new(
        identity: &Identity,
        peer: u64,
        cluster: u64,
        hello: &proto::Hello,
        challenge: &proto::Challenge,
    ) -> IncarnationCheck {
        IncarnationCheck {
            identity: identity.clone(),
            peer: NodeId(peer),
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            is_exempt: hello.to == 0 && (hello.cluster == 0 || challenge.cluster == 0),
            is_by_address: hello.to == 0,
            incarnation: 0,
            pending_table: None,
        }
    }

    /// Adds this node's table to the first frame that it sends, and to the first frame after each change.
    pub(crate) fn announcer(&self) -> impl FnMut(Frame) -> Frame + Send + Unpin + use<> {
        let identity = self.identity.clone();
        let mut sent = None;
        move |mut frame| {
            let version = Some(identity.incarnations.version.load(Ordering::SeqCst));
            if version != sent && identity.cluster().is_some() {
                frame.incarnations = identity.announcement();
                sent = version;
            }
            frame
        }
    }

    /// Processes the incarnations and the start mark in a frame of the authenticated peer. The
    /// error is the reason to refuse the frame.
    pub(crate) fn check(&mut self, frame: &mut Frame) -> Result<(), String> {
        self.check_incarnations(frame.incarnations.take())?;
        if let Some(mark) = frame.remembered.take() {
            self.identity.check_start_mark(self.peer, mark)?;
        }
        if self.is_by_address { Ok(()) } else { self.identity.check_rollback() }
    }

    /// The incarnations and the start mark that this node sends with its last step of the
    /// handshake.
    pub(crate) fn handshake_announcement(&self) -> Frame {
        Frame {
            incarnations: self.identity.announcement(),
            remembered: self.identity.last_start_mark(self.peer),
            ..Frame::default()
        }
    }

    fn check_incarnations(&mut self, announced: Option<proto::Incarnations>) -> Result<(), String> {
        if self.is_exempt {
            return Ok(());
        }
        if let Some(announced) = announced {
            self.incarnation = announced.own;
            self.pending_table = Some(announced);
        }
        let Some(own) = self.identity.cluster() else {
            if let Some(cluster) = self.cluster {
                let contact = (self.peer, cluster, Instant::now());
                *lock(&self.identity.incarnations.contact) = Some(contact);
                if self.identity.incarnations.refuses_members.load(Ordering::Relaxed) {
                    let node = self.identity.node();
                    return Err(format!(
                        "node {node} has an empty data directory, and is waiting to join"
                    ));
                }
            }
            return Ok(());
        };
        // The handshake could not compare the clusters if one side had none yet.
        let theirs = self.pending_table.as_ref().map(|announced| ClusterId(announced.cluster));
        if let Some(cluster) = theirs.or(self.cluster).filter(|cluster| *cluster != own) {
            return Err(format!("node {} belongs to cluster {cluster}", self.peer));
        }
        if let Some(proto::Incarnations { latest, .. }) = &self.pending_table {
            let latest =
                latest.iter().map(|incarnation| (NodeId(incarnation.node), incarnation.number));
            self.identity.learn_incarnations(latest)?;
            self.pending_table = None;
        }
        if let Err(Superseded { node, latest }) = self.identity.check_incarnation() {
            return Err(superseded_reason(node, latest));
        }
        let latest = self.identity.latest_incarnation(self.peer);
        if latest > self.incarnation { Err(superseded_reason(self.peer, latest)) } else { Ok(()) }
    }
}

/// The reason to refuse a superseded process. Both sides read it, so it refers to the node by its id.
fn superseded_reason(node: NodeId, latest: u64) -> String {
    format!("node {node} is at incarnation {latest}, and the process with its id is not")
}
