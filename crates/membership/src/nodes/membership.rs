//! The state with which a node joins a cluster, and admits and removes other nodes.

use crate::control_groups::open::ControlGroups;
use crate::discovery::addresses::AddressBook;
use crate::recovery::duplicate::ProcessGuard;
use crate::recovery::lost_log::Rejoin;
use crate::recovery::start_counter::StartCounter;
use meridian_replica::context::NodeContext;
use meridian_replica::control::freshness::Freshness;
use meridian_replica::identity::BootstrapNode;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

/// What a removed node tells its clients and its operators.
const REMOVED: &str = "this node was removed from its cluster; stop it";

pub struct Membership {
    pub groups: Arc<ControlGroups>,
    pub guard: Arc<ProcessGuard>,
    pub addresses: Arc<AddressBook>,
    pub rejoin: Arc<Rejoin>,
    /// Nodes that have announced themselves and belong to no cluster yet.
    pub callers: Mutex<BTreeMap<u64, BootstrapNode>>,
    /// Why a node with `auto_join` has not joined yet.
    pub(crate) join_obstacle: Mutex<Option<String>>,
    /// Locked while `cluster init` sends the bootstrap record; true after an attempt that did not finish.
    pub(crate) is_init_unfinished: tokio::sync::Mutex<bool>,
}

impl Membership {
    pub fn new(groups: Arc<ControlGroups>, starts: Arc<StartCounter>) -> Self {
        let node = &groups.replication.node;
        let guard = Arc::new(ProcessGuard::new(Arc::clone(node), starts));
        Membership {
            addresses: Arc::new(AddressBook::new(Arc::clone(node))),
            rejoin: Arc::new(Rejoin::new(Arc::clone(&groups), Arc::clone(&guard))),
            groups,
            guard,
            callers: Mutex::default(),
            join_obstacle: Mutex::default(),
            is_init_unfinished: tokio::sync::Mutex::default(),
        }
    }

    /// Why the node serves no request at all.
    pub fn out_of_service(&self) -> Option<String> {
        self.excluded().or_else(|| self.not_joined())
    }

    /// Why this process is no longer part of its cluster.
    pub fn excluded(&self) -> Option<String> {
        let removed = self.replica_health.is_removed().then(|| REMOVED.to_owned());
        removed.or_else(|| self.guard.displaced())
    }

    /// Why the node has no control state yet.
    pub fn not_joined(&self) -> Option<String> {
        if self.control.region_freshness.get().min(self.control.global_freshness.get())
            > Freshness::Unknown
        {
            return None;
        }
        let id = self.id();
        Some(if self.identity_file.cluster().is_none() {
            let obstacle = self.join_obstacle.lock().expect("no holder panics").clone();
            let why = obstacle.unwrap_or_else(|| {
                format!("run `meridian admin cluster init`, or `meridian admin node add {id}`")
            });
            format!("the node belongs to no cluster: {why}")
        } else {
            format!(
                "node {id} is joining its cluster and does not know its tables and access keys yet"
            )
        })
    }
}

impl Deref for Membership {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.groups
    }
}
