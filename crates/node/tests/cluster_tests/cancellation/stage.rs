//! A region of three nodes in which an operation can be held in any phase.

use crate::cluster_tests::backup::archive::latest_ms;
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::{answered, eventually, make_table, put, set_recovery};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_node::admin::operations::Kind;
use meridian_node::{Node, NodeOptions};
use meridian_partition::Consumer;
use meridian_storage::EngineKind;
use std::sync::Arc;
use std::time::Duration;

const SUSPENDABLE: [&str; 6] = [
    "planner",
    "table operations",
    "restore jobs",
    "exports and imports",
    "node lifecycles",
    "vault copies",
];

pub struct Stage {
    pub fleet: Fleet,
    pub archive: Arc<FaultyStore>,
    pub bucket: Arc<FaultyStore>,
    /// The vault `far`.
    pub vault: Arc<FaultyStore>,
    /// The archive has table `t` with all its items at this time.
    pub archived_ms: u64,
}

impl Stage {
    pub async fn start(deadline: Duration) -> Stage {
        let archive = Arc::new(FaultyStore::new());
        let bucket = Arc::new(FaultyStore::new());
        let vault = Arc::new(FaultyStore::new());
        let mut fleet = Fleet::new();
        for id in 1..=3 {
            let seeds = Vec::from_iter(fleet.addresses.get(&1).cloned());
            let configure = |options: &mut NodeOptions| {
                let defaults =
                    ArchiveOptions::new(Arc::clone(&archive) as _, MasterKey::new([7; 32]));
                options.archive = Some(ArchiveOptions { tail_age: Duration::ZERO, ..defaults });
                let place = BucketStorage::Store(Arc::clone(&bucket) as _);
                options.buckets = Buckets::new([("bucket".to_owned(), place)].into(), None);
                let key = Arc::new(MasterKey::new([99; 32]).into());
                let far = Vault { store: Arc::clone(&vault) as _, key, storage_class: None };
                options.vaults = [("far".to_owned(), far)].into();
                options.options.seeds = seeds;
                options.options.engine = EngineKind::Memory;
                options.options.operation_deadline = deadline;
            };
            fleet.try_start(id, configure).await.unwrap();
        }
        answered(async || fleet.node(1).membership.cluster_init(Some(3)).await).await;
        fleet.is_ready().await;
        let node = fleet.node(1);
        make_table(node).await;
        set_recovery(node, Some(1)).await;
        eventually("the archive has begun", async || latest_ms(node).await > 0).await;
        for key in 0..8 {
            put(node, &key.to_string(), "x").await;
        }
        let archived_ms = node.now_ms();
        eventually("it is archived", async || latest_ms(node).await > archived_ms).await;
        Stage { fleet, archive, bucket, vault, archived_ms }
    }

    pub fn node(&self) -> &Arc<Node> {
        self.fleet.node(1)
    }

    pub fn nodes(&self) -> Vec<Arc<Node>> {
        self.fleet.nodes.values().cloned().collect()
    }

    /// Stops a task of the region's leader. A new term ends the work that it had begun.
    pub async fn suspend(&self, task: &'static str) {
        self.fleet.nodes.values().for_each(|node| node.context.tasks.set_suspended(task, true));
        super::change_leader(&self.nodes(), super::REGION).await;
    }

    pub fn resume(&self, task: &'static str) {
        self.fleet.nodes.values().for_each(|node| node.context.tasks.set_suspended(task, false));
    }

    /// Ends all suspensions, faults and cuts.
    pub fn release(&self) {
        SUSPENDABLE.into_iter().for_each(|task| self.resume(task));
        self.fleet.node(3).context.options.switch.set(false);
        self.archive.set(Fault::None);
        self.bucket.set(Fault::None);
        self.vault.set(Fault::None);
    }

    /// Cancels the running operation of a kind, and only then lets it continue. Returns its id.
    pub async fn cancel(&self, kind: Kind) -> String {
        let id = super::cancel(&self.nodes(), super::REGION, kind).await;
        self.release();
        id
    }

    pub async fn assert_no_return(&self, kind: Kind) {
        super::assert_no_return(&self.nodes(), super::REGION, kind).await;
        self.release();
    }

    /// Waits until only table `t` is left, and only the archive retains its change logs.
    pub async fn assert_no_leftovers(&self) {
        answered(async || {
            self.node().context.confirmed_region_state().await.ok_or("no quorum".to_owned())?;
            let tables =
                Vec::from_iter(self.node().context.control.region_state().tables().keys().cloned());
            if tables != ["t"] {
                return Err(format!("{tables:?}"));
            }
            let hosted =
                self.fleet.nodes.values().flat_map(|node| node.context.hosting.partitions());
            let cursors =
                hosted.flat_map(|it| Vec::from_iter(it.replica.marks().cursors.keys().copied()));
            let others = Vec::from_iter(cursors.filter(|it| *it != Consumer::Archive));
            if others.is_empty() { Ok(()) } else { Err(format!("{others:?}")) }
        })
        .await;
    }
}
