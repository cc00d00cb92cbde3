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
//! - Nothing is sent while the table is empty, as it is in every cluster that an older release can belong to.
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

/// For how long the last frame of a cluster's member shows that the cluster still exists.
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
struct Known {
    own: u64,
    latest: IncarnationTable,
}

/// What a node knows about incarnations.
#[derive(Default)]
pub(crate) struct Incarnations {
    known: RwLock<Known>,
    /// Counts the changes of `known`.
    version: AtomicU64,
    /// Locked for the whole of a change.
    store: Mutex<Option<Store>>,
    /// The last member of a cluster that dialled this process by its id while it had no cluster.
    contact: Mutex<Option<(NodeId, ClusterId, Instant)>>,
    /// True if such members are refused.
    refuses_members: AtomicBool,
}

impl Incarnations {
    fn known(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Known)) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut known);
        self.version.fetch_add(1, Ordering::SeqCst);
    }
}

impl Identity {
    /// Sets what the data directory holds, and how later changes are stored. Call it before [`Identity::set_cluster`].
    pub fn load_incarnations(
        &self,
        own: u64,
        latest: IncarnationTable,
        store: impl Fn(&IncarnationTable) -> Result<(), String> + Send + Sync + 'static,
    ) {
        let mut stored_by = lock(&self.incarnations.store);
        *stored_by = Some(Box::new(store));
        self.incarnations.change(|known| *known = Known { own, latest });
    }

    /// The incarnation of this process.
    pub fn incarnation(&self) -> u64 {
        self.incarnations.known().own
    }

    /// The latest known incarnation of a node.
    pub fn latest_incarnation(&self, node: NodeId) -> u64 {
        self.incarnations.known().latest.get(&node.0).copied().unwrap_or(0)
    }

    /// Refuses everything before these incarnations from now on, on open connections too.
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
        let mut latest = self.incarnations.known().latest.clone();
        for (node, number) in newer {
            let known = latest.entry(node.0).or_default();
            *known = number.max(*known);
        }
        store.as_ref().map_or(Ok(()), |store| store(&latest))?;
        self.incarnations.change(|known| known.latest = latest);
        Ok(())
    }

    /// Fails once a later incarnation of this node is known.
    pub fn check_incarnation(&self) -> Result<(), Superseded> {
        let node = self.node();
        let known = self.incarnations.known();
        match known.latest.get(&node.0) {
            Some(&latest) if latest > known.own => Err(Superseded { node, latest }),
            Some(_) | None => Ok(()),
        }
    }

    /// For a process without a cluster: a node that currently connects to it as to a member, and that node's cluster.
    pub fn expected_by(&self) -> Option<(NodeId, ClusterId)> {
        let (node, cluster, at) = (*lock(&self.incarnations.contact))?;
        (self.cluster().is_none() && at.elapsed() <= CONTACT_AGE_MAX).then_some((node, cluster))
    }

    /// Until this process has a cluster, refuses the members that dial it by its id. They would otherwise take the
    /// node for alive, and never recreate its replicas.
    pub fn refuse_members(&self) {
        self.incarnations.refuses_members.store(true, Ordering::Relaxed);
    }

    /// What peers are told; none while no node has had several incarnations.
    pub(crate) fn announcement(&self) -> Option<proto::Incarnations> {
        let cluster = self.cluster()?.0;
        let known = self.incarnations.known();
        let latest =
            known.latest.iter().map(|(&node, &number)| proto::Incarnation { node, number });
        let latest: Vec<_> = latest.collect();
        (!latest.is_empty()).then_some(proto::Incarnations { cluster, own: known.own, latest })
    }
}

/// Decides whether the frames of one connection are accepted.
#[derive(Clone)]
pub(crate) struct Fence {
    identity: Identity,
    peer: NodeId,
    /// The peer's cluster at the time of the handshake.
    cluster: Option<ClusterId>,
    is_exempt: bool,
    is_by_address: bool,
    /// The peer's incarnation.
    incarnation: u64,
    /// The peer's table. A process without a cluster keeps it until it has one.
    unlearned: Option<proto::Incarnations>,
}

impl Fence {
    /// The fence of a connection with `peer` that began with these handshake steps.
    pub(crate) fn new(
        identity: &Identity,
        (peer, cluster): (u64, u64),
        hello: &proto::Hello,
        challenge: &proto::Challenge,
    ) -> Fence {
        Fence {
            identity: identity.clone(),
            peer: NodeId(peer),
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            is_exempt: hello.to == 0 && (hello.cluster == 0 || challenge.cluster == 0),
            is_by_address: hello.to == 0,
            incarnation: 0,
            unlearned: None,
        }
    }

    /// Adds this node's table to the first frame that it sends, and to the first frame after each change.
    pub(crate) fn announcer(&self) -> impl FnMut(Frame) -> Frame + Send + Unpin + use<> {
        let (identity, mut sent) = (self.identity.clone(), None);
        move |mut frame| {
            let version = Some(identity.incarnations.version.load(Ordering::SeqCst));
            if version != sent && identity.cluster().is_some() {
                frame.incarnations = identity.announcement();
                sent = version;
            }
            frame
        }
    }

    /// Learns what a frame of the authenticated peer announces, and returns the reason to refuse the frame.
    pub(crate) fn check(&mut self, frame: &mut Frame) -> Result<(), String> {
        self.check_incarnations(frame.incarnations.take())?;
        if let Some(mark) = frame.remembered.take() {
            self.identity.compare(self.peer, mark)?;
        }
        if self.is_by_address { Ok(()) } else { self.identity.check_rollback() }
    }

    /// What this node announces with its last step of the handshake.
    pub(crate) fn introduction(&self) -> Frame {
        Frame {
            incarnations: self.identity.announcement(),
            remembered: self.identity.remembered(self.peer),
            ..Frame::default()
        }
    }

    fn check_incarnations(&mut self, announced: Option<proto::Incarnations>) -> Result<(), String> {
        if self.is_exempt {
            return Ok(());
        }
        if let Some(announced) = announced {
            self.incarnation = announced.own;
            self.unlearned = Some(announced);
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
        let theirs = self.unlearned.as_ref().map(|announced| ClusterId(announced.cluster));
        if let Some(cluster) = theirs.or(self.cluster).filter(|cluster| *cluster != own) {
            return Err(format!("node {} belongs to cluster {cluster}", self.peer));
        }
        if let Some(proto::Incarnations { latest, .. }) = &self.unlearned {
            let latest = latest.iter().map(|one| (NodeId(one.node), one.number));
            self.identity.learn_incarnations(latest)?;
            self.unlearned = None;
        }
        if let Err(Superseded { node, latest }) = self.identity.check_incarnation() {
            return Err(not_latest(node, latest));
        }
        let latest = self.identity.latest_incarnation(self.peer);
        if latest > self.incarnation { Err(not_latest(self.peer, latest)) } else { Ok(()) }
    }
}

/// Both sides read it, so it calls the node by its id.
fn not_latest(node: NodeId, latest: u64) -> String {
    format!("node {node} is at incarnation {latest}, and the process with its id is not")
}
