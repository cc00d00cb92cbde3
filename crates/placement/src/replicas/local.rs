//! The state that the tasks which open, close and suspend replicas share.

use meridian_base::PartitionId;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::load_request::Loader;
use meridian_replica::partitions::table_keys::TableKeys;
use meridian_replication::context::Replication;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// Starts the leader tasks of a replica that was just opened.
pub type StartTasks = Box<dyn Fn(&Arc<HostedPartition>) + Send + Sync>;

/// The replicas of partitions on this node.
pub struct LocalReplicas {
    pub node: Arc<NodeContext>,
    pub replication: Arc<Replication>,
    pub table_keys: Arc<TableKeys>,
    pub(crate) start_tasks: StartTasks,
    pub(crate) loader: Loader,
    /// Partitions whose replicas are being opened, loaded, rebuilt or put to sleep.
    pub(crate) moving: Mutex<BTreeSet<PartitionId>>,
}

impl LocalReplicas {
    pub fn new(
        replication: Arc<Replication>,
        table_keys: Arc<TableKeys>,
        start_tasks: StartTasks,
        loader: Loader,
    ) -> Self {
        let node = Arc::clone(&replication.node);
        LocalReplicas {
            node,
            replication,
            table_keys,
            start_tasks,
            loader,
            moving: Mutex::default(),
        }
    }

    /// Whether no task holds a [`ReplicaGuard`].
    pub fn is_idle(&self) -> bool {
        self.moving.lock().expect("the lock is not poisoned").is_empty()
    }
}

/// Exclusive access to a replica that is being opened, rebuilt or put to sleep.
pub struct ReplicaGuard {
    pub(crate) replicas: Arc<LocalReplicas>,
    id: PartitionId,
}

impl ReplicaGuard {
    /// Returns `None` while another task holds the guard.
    pub fn begin(replicas: &Arc<LocalReplicas>, id: PartitionId) -> Option<ReplicaGuard> {
        let is_free = replicas.moving.lock().expect("the lock is not poisoned").insert(id);
        is_free.then(|| ReplicaGuard { replicas: Arc::clone(replicas), id })
    }

    pub fn id(&self) -> PartitionId {
        self.id
    }
}

impl Drop for ReplicaGuard {
    fn drop(&mut self) {
        let was_held =
            self.replicas.moving.lock().expect("the lock is not poisoned").remove(&self.id);
        debug_assert!(was_held, "two tasks held the replica of partition {}", self.id);
    }
}
