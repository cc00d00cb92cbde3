//! The context that all parts of a node share: its groups, peers, engine and log, and its view of
//! the cluster.

use crate::clock::NodeClock;

use crate::control::control_client::{
    ControlClient, ProposalError, RegionsCallError, confirms_leadership,
};
use crate::health::disk_space::DiskSpace;
use crate::health::performance::Performance;
use crate::health::replica_health::ReplicaHealth;
use crate::health::request_rates::RequestRates;
use crate::identity::{BootstrapNode, IdentityFile};
use crate::items::Items;
use crate::messages::regions::{RegionsRequest, RegionsResponse};
use crate::network::{PeerNetwork, is_alive};
use crate::notices::NoticeStore;
use crate::options::Options;
use crate::partitions::hosting::{HostedPartition, Hosting};
use crate::partitions::pipeline::InternalRequest;
use crate::sleep::closed_replicas::LivenessRound;
use crate::tasks::task_board::TaskBoard;
use meridian_admin::backend::AdminError;
use meridian_base::{GroupId, NodeId, PartitionId, RegionId, TableId, boxed};
use meridian_control::region::TableRecord;
use meridian_control::region::{Catalog, Command, RegionState};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_derive::ThreadSafe;
use meridian_partition::Consumer;
use meridian_raft::Group;
use meridian_raft::heartbeats::Heartbeats;
use meridian_raft::log::NodeLog;
use meridian_runtime as rt;
use meridian_storage::Engine;
use meridian_transport::Peers;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long an operator's command waits for the region group to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
#[error("no such group on this node")]
pub struct NoSuchGroup;

#[derive(Debug, thiserror::Error)]
#[error("no majority of the region's nodes is reachable: no link to {}", format_node_list(.unreachable))]
pub struct NoMajority {
    pub unreachable: Vec<NodeId>,
}

fn format_node_list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// The components that all parts of a node share.
#[derive(ThreadSafe)]
pub struct NodeContext {
    /// Whether an archive is configured, which point-in-time recovery needs.
    pub has_archive: bool,
    /// The startup options. Their clock is the same as `clock`.
    pub options: Options,
    /// The clock from which the node takes its timestamps.
    pub clock: Arc<NodeClock>,
    pub hosting: Arc<Hosting>,
    pub peers: Peers,
    pub network: Arc<PeerNetwork>,
    /// The batched heartbeats of the node's partitions and of the region group.
    pub heartbeats: Arc<Heartbeats>,
    pub items: Items,
    pub notices: Arc<NoticeStore>,
    pub control: ControlClient,
    /// The storage engine, which all replicas of the node share.
    pub engine: Arc<dyn Engine>,
    /// The Raft log, which all replicas of the node share.
    pub log: NodeLog,
    pub disk_space: Arc<DiskSpace>,
    pub performance: Arc<Performance>,
    pub replica_health: Arc<ReplicaHealth>,
    pub request_rates: RequestRates,
    pub identity_file: Arc<IdentityFile>,
    /// The result of the last liveness round for sleeping partitions.
    pub liveness_round: watch::Sender<Arc<LivenessRound>>,
    /// The background tasks that belong to no single partition.
    pub tasks: Arc<TaskBoard>,
    /// What the client listener has run out of, while it refuses all new work. The process that runs the node sets it.
    pub exhausted_resource: watch::Sender<Option<&'static str>>,
    /// The term in which this node leads the region group, once it has applied everything from earlier terms.
    pub confirmed_term: watch::Sender<Option<u64>>,
    /// True once the node has begun to stop.
    pub stop: watch::Sender<bool>,
}

impl NodeContext {
    pub fn id(&self) -> NodeId {
        self.options.node
    }

    /// The id under which this region originates writes, once it is known.
    pub fn region_id(&self) -> Option<RegionId> {
        self.control.region_state().region()
    }

    /// How this node describes itself when a cluster is bootstrapped.
    pub fn bootstrap_node(&self) -> BootstrapNode {
        BootstrapNode::of(&self.options)
    }

    /// Whether this node leads a control group, and has applied everything that was committed before the call.
    pub async fn confirms_leadership_of(&self, group: Option<Group>) -> Result<bool, NoSuchGroup> {
        let group = group.ok_or(NoSuchGroup)?;
        Ok(confirms_leadership(&group).await)
    }

    /// The term in which this node leads the region group.
    pub fn region_term(&self) -> Option<u64> {
        self.hosting.group(GroupId::Region)?.leader_term()
    }

    /// The region's state including everything that was committed before this call. Returns `None` if the leader cannot
    /// confirm it, or the local replica does not catch up in time.
    #[boxed]
    pub async fn confirmed_region_state(&self) -> Option<Arc<RegionState>> {
        self.control.await_region_index(self.control.region_index().await?).await
    }

    /// As [`NodeContext::confirmed_region_state`], but waits for an election, because nothing retries an operator's command.
    #[boxed]
    pub async fn await_region_quorum(&self) -> Result<Arc<RegionState>, AdminError> {
        let began = rt::now();
        loop {
            match self.confirmed_region_state().await {
                Some(state) => return Ok(state),
                None if began.elapsed() < ELECTION_TIMEOUT => rt::sleep(POLL_INTERVAL).await,
                None => {
                    return Err(AdminError::Unavailable("the region group has no quorum".into()));
                }
            }
        }
    }

    /// Shuts a group down if the node is stopping, and returns whether it is. Call this after registering a group,
    /// because a stopping node shuts down only the groups that were registered earlier.
    pub async fn shut_down_if_stopping(&self, group: &Group) -> bool {
        let is_stopping = *self.stop.borrow();
        if is_stopping {
            group.shutdown().await;
        }
        is_stopping
    }

    /// Whether a group is a global group that was replaced.
    pub fn is_replaced_global_group(&self, group: GroupId) -> bool {
        self.identity_file.global_group().replaces(group)
    }

    /// Checks that this node is connected to a majority of a group's voters. The group's status cannot show this,
    /// because a replica reports its last leader until another is elected, even if too few voters remain for an
    /// election.
    pub fn check_majority_reachable(&self, group: &Group) -> Result<(), NoMajority> {
        let reached = |id: &NodeId| *id == self.id() || self.peers.link(*id).connected;
        for voters in group.status().configs {
            let unreachable: Vec<NodeId> =
                voters.iter().copied().filter(|id| !reached(id)).collect();
            if unreachable.len() * 2 >= voters.len() {
                return Err(NoMajority { unreachable });
            }
        }
        Ok(())
    }

    /// Requests that a sleeping partition be woken. `group` is the encoded id of its group.
    pub fn request_wake(&self, group: u64) {
        if let GroupId::Partition(id) = GroupId::from_u64(group) {
            self.hosting.request_wake(id, true);
        }
    }

    /// A table as clients see it. A replica that is being removed stays until the other regions have its writes.
    pub fn visible_table(&self, name: &str) -> Option<Arc<TableRecord>> {
        let table = self.catalog().table(name).filter(|table| table.is_visible()).cloned()?;
        if table.replica_status(&self.options.region) != Some(ReplicaStatus::Deleting) {
            return Some(table);
        }
        Some(Arc::new(TableRecord { status: TableStatus::Deleting, ..TableRecord::clone(&table) }))
    }

    /// Drops the cursor of a consumer that is no longer wanted, and returns whether the cursor is gone. The decision
    /// uses the confirmed state of the region, because this node may have become the leader before it learned of the
    /// consumer.
    pub async fn drop_consumer(
        &self,
        hosted: &HostedPartition,
        consumer: Consumer,
        is_wanted: impl Fn(&RegionState) -> bool,
    ) -> bool {
        if hosted.cursor(consumer).is_none() {
            return true;
        }
        let state = self.confirmed_region_state().await;
        state.is_some_and(|state| !is_wanted(&state))
            && hosted.execute_internal(InternalRequest::DropConsumer(consumer)).await.is_ok()
    }

    /// A receiver that becomes true when the node stops.
    pub(crate) fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// The catalog as this node knows it.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.items.catalog()
    }

    /// The names of a table and a region, for metrics and messages.
    pub fn table_and_region_names(&self, table: TableId, region: u16) -> (String, String) {
        (self.table_name(table), self.region_name(region))
    }

    /// The name of a table of this region or of a global table; its id if it is neither.
    pub fn table_name(&self, table: TableId) -> String {
        if let Some(record) = self.catalog().table_by_id(table) {
            return record.name.clone();
        }
        let global = self.control.global_state();
        let found = global.tables().iter().find(|(_, known)| known.table == table);
        found.map_or_else(|| table.to_string(), |(name, _)| name.clone())
    }

    /// The name of a region; its number if it is unknown.
    pub fn region_name(&self, number: u16) -> String {
        let global = self.control.global_state();
        global.region_numbered(number).map_or_else(|| number.to_string(), |(name, _)| name.clone())
    }

    /// The name of the table of a partition of this region, for logs; none once it is deleted.
    pub fn table_name_of(&self, partition: PartitionId) -> Option<String> {
        Some(self.table_name(self.catalog().partition(partition)?.table))
    }

    /// A group of this region, as messages to operators name it.
    pub fn describe_group(&self, group: GroupId) -> String {
        let GroupId::Partition(partition) = group else { return format!("the {group} group") };
        let table = self.table_name_of(partition).map(|name| format!(" of table {name}"));
        format!("partition {partition}{}", table.unwrap_or_default())
    }

    /// Proposes a command to the region group once.
    pub async fn propose_to_region(&self, command: &Command) -> Result<(), ProposalError> {
        ProposalError::flatten(self.control.region(command).await)
    }

    /// As [`NodeContext::propose_to_region`], but applied only while this node leads the group in `term`.
    pub async fn propose_in_term(&self, term: u64, command: &Command) -> Result<(), ProposalError> {
        ProposalError::flatten(self.control.propose_region_in_term(term, command).await)
    }

    /// Sends a request about regions to another node.
    pub async fn call_regions(
        &self,
        to: NodeId,
        request: &RegionsRequest,
    ) -> Result<RegionsResponse, RegionsCallError> {
        self.control.call_regions(to, request).await
    }

    /// An encoded key of a table, in DynamoDB's JSON.
    pub fn key_json(&self, table: TableId, key: &[u8]) -> Value {
        let catalog = self.catalog();
        let schema = catalog.table_by_id(table).map(|record| &record.definition.key);
        let item = schema.and_then(|schema| Some(schema.decode_key(key).ok()?.to_item(schema)));
        item.as_ref().map_or(Value::Null, Self::item_json)
    }

    /// An item in DynamoDB's JSON.
    pub fn item_json(item: &meridian_model::Item) -> Value {
        let mut out = Vec::new();
        meridian_wire::write_item(&mut out, item);
        serde_json::from_slice(&out).unwrap_or(Value::Null)
    }

    /// Whether this node has recently heard from any node of a region.
    pub fn is_region_alive(&self, region: &str) -> bool {
        self.control.global_state().nodes_of(region).any(|(id, _)| self.is_alive(id))
    }

    /// Whether this node has recently heard from enough voters of a group to elect a leader.
    pub fn is_majority_alive(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|id| self.is_alive(**id)).count() * 2 > voters.len()
    }

    /// Whether `node` is this node, or has recently been heard from.
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.id() || is_alive(&self.peers, node)
    }
}
