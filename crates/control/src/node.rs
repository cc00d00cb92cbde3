//! The properties of a node that both control groups store.

use crate::stored;
use meridian_base::NodeId;
use serde::{Deserialize, Serialize};

/// The addresses of a node's listeners, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeAddresses {
    pub peer: String,
    pub client: String,
    /// Used by operators and by the metrics collector.
    pub admin: String,
}

/// The membership state of a node, which determines whether it accepts replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node is registered, but has not confirmed its invitation. It has no replicas and no vote in its region.
    Joining,
    /// The node accepts replicas and leaderships.
    Active,
    /// The node's replicas and leaderships are being moved to other nodes. It may become Active again.
    Draining,
    /// The node has lost its Raft log, including its votes. It takes part in no group until all groups have removed
    /// it, and then rejoins as a new member.
    LostLog {
        /// The id of this loss, which the node chose.
        loss: u64,
    },
    /// The node was removed permanently, and its id is never reused.
    Removed {
        /// The node that replaces it, if the operator named one.
        #[serde(with = "stored::id_option", default)]
        replaced_by: Option<NodeId>,
    },
}

impl NodeState {
    /// Whether new replicas may be placed on the node.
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

    /// The id of the log loss, if the state is `LostLog`.
    pub fn log_loss_id(self) -> Option<u64> {
        match self {
            NodeState::LostLog { loss } => Some(loss),
            NodeState::Joining
            | NodeState::Active
            | NodeState::Draining
            | NodeState::Removed { .. } => None,
        }
    }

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

/// The desired state of a node. Unlike its [`NodeState`], it does not change when the node loses its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    Joining,
    Active,
    /// The node keeps only the replicas and votes that no other node can accept.
    Draining,
    /// The node gives up all replicas and votes, and is then removed by the leader of its region group.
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

/// A node's versioned [`Intent`]. The region group owns it, and the global group has a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle {
    pub intent: Intent,
    /// Increases with every change.
    pub version: u64,
    pub since_ms: u64,
}

impl Lifecycle {
    /// The lifecycle of a node that has no recorded one.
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
        let is_rejoining = state.log_loss_id().is_some() && self.intent != Intent::Removed;
        if is_rejoining { state } else { self.intent.state() }
    }
}

/// Whether a node is drained without being removed. Without a lifecycle, the two cannot be distinguished.
pub(crate) fn is_only_draining(state: NodeState, lifecycle: Option<Lifecycle>) -> bool {
    state == NodeState::Draining && lifecycle.is_some_and(|it| it.intent == Intent::Draining)
}
