//! The state with which a node joins a cluster, and admits and removes other nodes.

use crate::control_groups::open::ControlGroups;
use crate::discovery::addresses::AddressBook;
use crate::legacy::Gate;
use crate::nodes::join_obstacle::JoinObstacle;
use crate::recovery::duplicate::ProcessGuard;
use crate::recovery::lost_log::Rejoin;
use crate::recovery::start_counter::StartCounter;
use meridian_replica::context::NodeContext;
use meridian_replica::identity::BootstrapNode;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The message that a removed node returns to its clients and operators.
const REMOVED: &str = "this node was removed from its cluster; stop it";

pub struct Membership {
    pub node: Arc<NodeContext>,
    pub groups: Arc<ControlGroups>,
    pub gate: Gate,
    pub guard: Arc<ProcessGuard>,
    pub addresses: Arc<AddressBook>,
    pub rejoin: Arc<Rejoin>,
    /// Nodes that have announced themselves and belong to no cluster yet.
    pub callers: Mutex<BTreeMap<u64, BootstrapNode>>,
    /// The reason why a node with `auto_join` has not joined yet.
    pub(crate) join_obstacle: Mutex<Option<JoinObstacle>>,
    /// Locked while `cluster init` sends the bootstrap record; true after an attempt that did not finish.
    pub(crate) is_init_unfinished: tokio::sync::Mutex<bool>,
}

impl Membership {
    pub fn new(groups: Arc<ControlGroups>, starts: Arc<StartCounter>) -> Self {
        let node = &groups.node;
        let guard = Arc::new(ProcessGuard::new(Arc::clone(node), starts));
        Membership {
            node: Arc::clone(node),
            gate: Gate::new(Arc::clone(node)),
            addresses: Arc::new(AddressBook::new(Arc::clone(node))),
            rejoin: Arc::new(Rejoin::new(Arc::clone(&groups), Arc::clone(&guard))),
            groups,
            guard,
            callers: Mutex::default(),
            join_obstacle: Mutex::default(),
            is_init_unfinished: tokio::sync::Mutex::default(),
        }
    }

    /// The reason why the node serves no requests, if there is one.
    pub fn out_of_service_reason(&self) -> Option<String> {
        self.exclusion_reason()
            .or_else(|| self.gate.waiting_reason())
            .or_else(|| self.not_joined_reason())
    }

    /// The reason why this process is no longer part of its cluster, if there is one.
    pub fn exclusion_reason(&self) -> Option<String> {
        let removed = self.node.replica_health.is_removed().then(|| REMOVED.to_owned());
        removed.or_else(|| self.guard.exit_reason())
    }

    /// The reason why the node has no control state yet, if there is one.
    pub fn not_joined_reason(&self) -> Option<String> {
        if self.node.control.has_states() {
            return None;
        }
        let id = self.node.id();
        Some(if self.node.identity_file.cluster().is_none() {
            let obstacle = self.join_obstacle.lock().expect("the lock is not poisoned").clone();
            let reason = obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_else(|| {
                format!("run `meridian admin cluster init`, or `meridian admin node add {id}`")
            });
            format!("the node belongs to no cluster: {reason}")
        } else {
            format!(
                "node {id} is joining its cluster and does not know its tables and access keys yet"
            )
        })
    }
}
