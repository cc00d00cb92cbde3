//! Nodes on disk that are started, bootstrapped, added and removed with the operator's commands.

use crate::cluster_tests::harness::region::closed;
use crate::cluster_tests::harness::testing::{
    answered, await_formed, eventually, listen_again, options,
};
use futures_util::future::join_all;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_base::GroupId;
use meridian_node::Node;
use meridian_node::NodeOptions;
use meridian_node::StartError;
use meridian_node::StoppedNode;
use meridian_placement::planner::passes::global_voters;
use meridian_replica::options::DataDir;
use meridian_storage::EngineKind;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The nodes from this id on are in `region-9`, all others are in `region-1`.
pub const FAR: u64 = 9;

pub struct Fleet {
    folder: tempfile::TempDir,
    pub addresses: BTreeMap<u64, String>,
    pub nodes: BTreeMap<u64, Arc<Node>>,
}

impl Fleet {
    pub fn new() -> Fleet {
        let folder = tempfile::tempdir().unwrap();
        Fleet { folder, addresses: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    /// A cluster of these nodes, which is ready.
    pub async fn bootstrap(ids: &[u64]) -> Fleet {
        let mut fleet = Fleet::new();
        for id in ids {
            fleet.start(*id, if *id == ids[0] { &[] } else { &ids[..1] }).await;
        }
        answered(async || fleet.node(ids[0]).membership.cluster_init(Some(ids.len() as u64)).await)
            .await;
        await_formed(fleet.nodes.values()).await;
        fleet
    }

    pub fn node(&self, id: u64) -> &Arc<Node> {
        &self.nodes[&id]
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.folder.path().join(id.to_string())
    }

    /// Starts a node, for the first time or again, with other nodes as its seeds.
    pub async fn start(&mut self, id: u64, seeds: &[u64]) {
        let seeds = seeds.iter().map(|seed| self.addresses[seed].clone()).collect();
        self.try_start(id, |options| options.options.seeds = seeds).await.unwrap();
    }

    /// The same with `auto_join`.
    pub async fn start_auto(&mut self, id: u64, seeds: &[u64]) {
        self.start_auto_with(id, seeds, Duration::ZERO).await;
    }

    /// The node waits for `silence` before it replaces an earlier process with its id.
    pub async fn start_auto_with(&mut self, id: u64, seeds: &[u64], silence: Duration) {
        let seeds = seeds.iter().map(|seed| self.addresses[seed].clone()).collect();
        let joining = |options: &mut NodeOptions| {
            options.options.auto_join = true;
            options.options.seeds = seeds;
            options.options.predecessor_silence = silence;
        };
        self.try_start(id, joining).await.unwrap();
    }

    pub async fn try_start(
        &mut self,
        id: u64,
        change: impl FnOnce(&mut NodeOptions),
    ) -> Result<(), StartError> {
        let (listener, peer) = listen_again(&mut self.addresses, id).await;
        let mut options = self.options(id, peer);
        change(&mut options);
        self.nodes.insert(id, Node::start(options, listener).await?);
        Ok(())
    }

    fn options(&self, id: u64, peer: String) -> NodeOptions {
        let mut options = options(id, peer);
        options.options.region = format!("region-{}", if id >= FAR { FAR } else { 1 });
        options.options.zone = format!("zone-{id}");
        options.options.data = DataDir::Path(self.data(id));
        options.options.engine = EngineKind::Lsm;
        // These nodes start one at a time, and no check may be skipped on a busy machine.
        options.options.rollback_check_timeout = Duration::from_secs(20);
        options
    }

    /// Opens a node's directory as `meridian recover` does.
    pub fn recover(&self, id: u64) -> Result<StoppedNode, String> {
        StoppedNode::open(self.options(id, String::new()))
    }

    /// Starts a new node and adds it through node 1.
    pub async fn add(&mut self, id: u64) {
        self.start(id, &[1]).await;
        answered(async || self.node(1).call(AdminCall::NodeAdd { node: id }).await).await;
    }

    pub async fn is_ready(&self) {
        for node in self.nodes.values() {
            answered(async || node.ready()).await;
        }
    }

    /// Waits until a node is not ready for a reason that contains `text`.
    pub async fn waits_for(&self, id: u64, text: &str) {
        answered(async || match self.node(id).ready() {
            Err(why) if why.contains(text) => Ok(()),
            other => Err(format!("node {id} does not wait for {text:?}: {other:?}")),
        })
        .await;
    }

    /// Waits until the control groups and all partitions of `region-1` have three voters there, for all its nodes.
    pub async fn has_three_voters(&self) {
        let has_three = |node: &Arc<Node>| {
            let region = node.context.hosting.group(GroupId::Region).map(|group| group.status());
            let state = node.context.control.region_state();
            region.is_some_and(|s| {
                s.is_membership_applied && s.configs.len() == 1 && s.voters.len() == 3
            }) && state.partitions().values().all(|one| one.replicas.voters.len() == 3)
                && global_voters(&node.context).1
        };
        let near = || self.nodes.range(..FAR).map(|(_, node)| node);
        eventually("all groups have three voters", async || near().all(has_three)).await;
    }

    /// Stops a node and waits until its files are closed.
    pub async fn stop_node(&mut self, id: u64) {
        let node = self.nodes.remove(&id).unwrap();
        node.stop().await;
        drop(node);
        closed(&self.data(id)).await;
    }

    /// Stops a node and deletes its data directory.
    pub async fn wipe(&mut self, id: u64) {
        self.stop_node(id).await;
        std::fs::remove_dir_all(self.data(id)).unwrap();
    }

    pub async fn stop(self) {
        join_all(self.nodes.values().map(|node| node.stop())).await;
    }
}
