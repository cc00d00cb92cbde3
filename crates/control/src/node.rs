//! What both control groups know of a node.

use crate::stored;
use meridian_base::NodeId;
use serde::{Deserialize, Serialize};

/// Where a node is reached, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeAddresses {
    pub peer: String,
    pub client: String,
    /// By operators and by the metrics collector.
    pub admin: String,
}

/// Whether a node takes replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// Is registered, but has not confirmed its invitation. It has no replicas and no vote in its region.
    Joining,
    /// Takes replicas and leads.
    Active,
    /// Gives its replicas and leaderships away; may become Active again.
    Draining,
    /// Lost its Raft log, and with it its votes: it takes part in no group until it is a member of
    /// none, and then comes back as a new member.
    LostLog {
        /// Which loss: a number that the node chose.
        loss: u64,
    },
    /// Gone for good: its id is never used again.
    Removed {
        /// The node that takes its place, if the operator named one.
        #[serde(with = "stored::id_option", default)]
        replaced_by: Option<NodeId>,
    },
}

impl NodeState {
    /// True for a node that new replicas may go to.
    pub fn takes_replicas(self) -> bool {
        self == NodeState::Active
    }

    /// True for a node that may be a member of groups.
    pub fn is_member(self) -> bool {
        match self {
            NodeState::Joining | NodeState::Active | NodeState::Draining => true,
            NodeState::LostLog { .. } | NodeState::Removed { .. } => false,
        }
    }

    /// The loss of its log that a node reports, once it is known here.
    pub fn loss(self) -> Option<u64> {
        match self {
            NodeState::LostLog { loss } => Some(loss),
            NodeState::Joining
            | NodeState::Active
            | NodeState::Draining
            | NodeState::Removed { .. } => None,
        }
    }

    /// True for a node that will not come back.
    pub fn is_removed(self) -> bool {
        match self {
            NodeState::Joining
            | NodeState::Active
            | NodeState::Draining
            | NodeState::LostLog { .. } => false,
            NodeState::Removed { .. } => true,
        }
    }
}

/// What is intended for a node. Unlike its [`NodeState`], it does not change when the node loses its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    Joining,
    Active,
    /// Keeps each replica and vote that no other node can take.
    Draining,
    /// Gives up all replicas and votes, and is then removed by the leader of its region group.
    Removing,
    Removed,
}

impl Intent {
    /// The state of a node that has its log.
    pub(crate) fn state(self) -> NodeState {
        match self {
            Intent::Joining => NodeState::Joining,
            Intent::Active => NodeState::Active,
            Intent::Draining | Intent::Removing => NodeState::Draining,
            Intent::Removed => NodeState::Removed { replaced_by: None },
        }
    }
}

/// The region group owns it, and the global group has a copy. Requires `Feature::Fencing`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle {
    pub intent: Intent,
    /// Increases with every change.
    pub version: u64,
    pub since_ms: u64,
}

impl Lifecycle {
    /// That of a node that has not changed since the upgrade was finalized.
    pub(crate) fn implied_by(state: NodeState) -> Lifecycle {
        let intent = match state {
            NodeState::Joining => Intent::Joining,
            NodeState::Active | NodeState::LostLog { .. } => Intent::Active,
            NodeState::Draining => Intent::Draining,
            NodeState::Removed { .. } => Intent::Removed,
        };
        Lifecycle { intent, version: 0, since_ms: 0 }
    }

    /// The state of a node whose lifecycle becomes this one.
    pub(crate) fn applied_to(self, state: NodeState) -> NodeState {
        let is_rejoining = state.loss().is_some() && self.intent != Intent::Removed;
        if is_rejoining { state } else { self.intent.state() }
    }
}

/// Whether a node is drained without being removed. Below `Feature::Fencing` the two cannot be distinguished.
pub(crate) fn is_only_draining(state: NodeState, lifecycle: Option<Lifecycle>) -> bool {
    state == NodeState::Draining && lifecycle.is_some_and(|it| it.intent == Intent::Draining)
}
