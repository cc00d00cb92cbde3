//! What the tasks that open, close and suspend replicas share.

use meridian_base::PartitionId;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::load_request::Loader;
use meridian_replica::partitions::table_keys::TableKeys;
use meridian_replication::context::Replication;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

/// Starts the leader tasks of a replica that was just opened.
pub type StartTasks = Box<dyn Fn(&Arc<HostedPartition>) + Send + Sync>;

/// The replicas of partitions on this node.
pub struct LocalReplicas {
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
        LocalReplicas { replication, table_keys, start_tasks, loader, moving: Mutex::default() }
    }

    /// Whether no task holds a [`Moving`].
    pub fn is_idle(&self) -> bool {
        self.moving.lock().expect("no holder panics").is_empty()
    }
}

impl Deref for LocalReplicas {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.replication
    }
}

/// Keeps all other tasks from a replica that is being opened, rebuilt or put to sleep.
pub struct Moving {
    pub(crate) node: Arc<LocalReplicas>,
    id: PartitionId,
}

impl Moving {
    /// None while another task has the replica.
    pub fn begin(node: &Arc<LocalReplicas>, id: PartitionId) -> Option<Moving> {
        let is_free = node.moving.lock().expect("no holder panics").insert(id);
        is_free.then(|| Moving { node: Arc::clone(node), id })
    }

    pub fn id(&self) -> PartitionId {
        self.id
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        self.node.moving.lock().expect("no holder panics").remove(&self.id);
    }
}
