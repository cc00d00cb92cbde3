//! The components of a node.

use crate::auth::known_keys::KnownKeys;
use crate::comparison::state::Comparisons;
use crate::delivery::destination::Delivery;
use crate::diagnosis::hot_keys::KeyCounts;
use crate::diagnosis::requests::RecentRequests;
use crate::encryption::table_keys::TableKeys;
use crate::monitors::clocks::ClockHold;
use crate::recovery::snapshot_arrivals::Rebuilds;
use crate::startup::freshness::FreshnessCell;
use crate::startup::start_counter::StartCounter;
use crate::throughput::prefetch::TokensAhead;
use meridian_api::identities::FileKeys;
use meridian_backup::archive::Archive;
use meridian_base::{GroupId, LogIndex, NodeId, PartitionId};
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_raft::Timing;
use meridian_raft::machine::StateMachine;
use meridian_replica::context::NodeContext;
use meridian_replica::control::control_machine::{ControlMachine, Shown};
use meridian_replica::identity::BootstrapNode;
use meridian_replication::context::Replication;
use meridian_transport::{Identity, PeerServer};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, Weak};

/// The control groups' state machines until their groups are opened.
pub struct Unopened {
    pub global: ControlMachine<GlobalState>,
    pub region: ControlMachine<RegionState>,
}

/// A control group's replica that must be rebuilt before its group can be opened.
pub struct Behind {
    pub group: GroupId,
    /// What a peer's snapshot must cover.
    pub upto: LogIndex,
    pub machine: Box<dyn StateMachine>,
    pub timing: Timing,
}

/// Nodes that are not where the cluster's list says: what it says, and where they are.
pub type Moved = BTreeMap<NodeId, (String, String)>;

/// One node.
pub struct Node {
    pub context: Arc<NodeContext>,
    pub replication: Arc<Replication>,
    pub archive: Arc<Archive>,
    pub(crate) delivery: Arc<Delivery>,
    /// The access keys that the cluster keeps.
    pub identities: KnownKeys,
    pub(crate) file_keys: FileKeys,
    pub(crate) table_keys: TableKeys,
    pub(crate) tokens_ahead: TokensAhead,
    pub(crate) recent_requests: RecentRequests,
    pub(crate) key_counts: KeyCounts,
    pub(crate) clock_hold: ClockHold,
    pub(crate) comparisons: Comparisons,
    pub(crate) has_full_disk_fault: AtomicBool,
    /// The start counters of this node and its region peers.
    pub(crate) starts: Arc<StartCounter>,
    pub(crate) identity: Identity,
    /// Nodes that said hello and belong to no cluster yet.
    pub(crate) callers: Mutex<BTreeMap<u64, BootstrapNode>>,
    /// Nodes of the cluster that are not where its list says.
    pub(crate) moved: Mutex<Moved>,
    pub(crate) rebuilds: Rebuilds,
    /// Partitions whose replicas are being opened, rebuilt or put to sleep.
    pub(crate) moving: Mutex<BTreeSet<PartitionId>>,
    /// Partitions for which this node is running a split.
    pub(crate) splitting: Mutex<BTreeSet<PartitionId>>,
    /// What a node that lost its log waits for.
    pub(crate) waits_for: Mutex<Option<String>>,
    /// Why a node with `auto_join` has not joined yet.
    pub(crate) join_obstacle: Mutex<Option<String>>,
    pub(crate) region_freshness: FreshnessCell,
    pub(crate) global_freshness: FreshnessCell,
    /// Set when another process turns out to run as this node, or to have run ahead of its data: why this one ends.
    pub(crate) duplicate: OnceLock<String>,
    /// Locked while `cluster init` sends the bootstrap record; true after an attempt that did not finish.
    pub(crate) is_init_unfinished: tokio::sync::Mutex<bool>,
    /// For work that must outlive the request that began it.
    pub(crate) this: OnceLock<Weak<Node>>,
    /// True once it was ready.
    pub(crate) served: AtomicBool,
    /// When a readiness check last found a leader of the region group.
    pub(crate) region_leader_seen: Mutex<Option<meridian_runtime::Instant>>,
    pub(crate) behind: Mutex<Vec<Behind>>,
    pub(crate) unopened: Mutex<Option<Unopened>>,
    /// Where the state of the global group is shown, whichever it is.
    pub(crate) global_shown: Shown<GlobalState>,
    /// Held while the node enters another global group.
    pub(crate) entering: tokio::sync::Mutex<()>,
    /// Regions that belong to another global group, of which neither replaces the other.
    pub(crate) rivals: Mutex<BTreeSet<String>>,
    pub(crate) server: Mutex<Option<PeerServer>>,
    /// Leaves what changes as it is, for tests of what may be done meanwhile.
    #[cfg(test)]
    pub(crate) planner_suspended: AtomicBool,
}

impl Deref for Node {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.context
    }
}
