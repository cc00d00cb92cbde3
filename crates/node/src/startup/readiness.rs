//! Whether a node reports that it is ready for clients. The router sends no requests to a node that
//! is not ready.
//!
//! Tested by `cluster_tests/recovery/readiness.rs`.

use meridian_base::{GroupId, NodeId};
use meridian_control::region::Stage;
use meridian_control::table::TableStatus;
use meridian_membership::nodes::membership::Membership;
use meridian_raft::Group;
use meridian_replica::context::NodeContext;
use meridian_replica::control::freshness::Freshness;
use meridian_replica::health::observe::planner_limits;
use meridian_replica::partitions::table_keys::TableKeys;
use meridian_runtime as rt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// For this long, an election in the region group does not affect a node that has been ready.
const ELECTION_GRACE: Duration = Duration::from_secs(5);

pub struct Readiness {
    context: Arc<NodeContext>,
    membership: Arc<Membership>,
    table_keys: Arc<TableKeys>,
    has_been_ready: AtomicBool,
    /// When a check last found a leader of the region group.
    region_leader_seen: Mutex<Option<rt::Instant>>,
}

impl Readiness {
    pub fn new(
        context: Arc<NodeContext>,
        membership: Arc<Membership>,
        table_keys: Arc<TableKeys>,
    ) -> Self {
        Readiness {
            context,
            membership,
            table_keys,
            has_been_ready: AtomicBool::new(false),
            region_leader_seen: Mutex::default(),
        }
    }

    /// Returns the reason why the catalog may lack tables, if there is one.
    pub(crate) fn unconfirmed_tables(&self) -> Option<String> {
        (self.context.control.region_freshness.get() < Freshness::Confirmed).then(|| {
            format!(
                "node {} has not caught up with its region's tables since it started",
                self.context.id()
            )
        })
    }

    /// Whether the node has lost its log and cannot rejoin yet. [`Self::ready`] then reports this.
    pub fn is_waiting_to_rejoin(&self) -> bool {
        self.membership.rejoin.obstacle().is_some()
    }

    /// Returns `Ok` if the node is ready for clients, and otherwise the reason why it is not. A starting node also
    /// waits for each of its partitions. Later, a partition without a leader, such as a new table's, delays only its
    /// own requests.
    pub fn ready(&self) -> Result<(), String> {
        if let Some(reason) = self.membership.rejoin.obstacle() {
            return Err(format!("the node's log was lost, and it is waiting to rejoin: {reason}"));
        }
        if let Some(reason) = self.membership.exclusion_reason() {
            return Err(reason);
        }
        if let Some(reason) = self.membership.gate.waiting_reason() {
            return Err(reason);
        }
        if self.context.identity_file.cluster().is_none() {
            return Err(self.membership.not_joined_reason().unwrap_or_default());
        }
        let region =
            self.context.hosting.group(GroupId::Region).ok_or("the region group is not open")?;
        if !self.has_recent_leader(&region) {
            return Err("the region group has no leader".into());
        }
        self.context.check_majority_reachable(&region).map_err(|error| error.to_string())?;
        let state = self.context.control.region_state();
        if !state.nodes().contains_key(&self.context.id()) {
            return Err("the region does not know the node yet".into());
        }
        let initial = self.context.identity_file.initial_members(&self.context.options.region);
        if initial.into_iter().any(|id| !state.nodes().contains_key(&NodeId(id))) {
            return Err("the region does not know all its initial members yet".into());
        }
        if let Some(reason) =
            self.membership.not_joined_reason().or_else(|| self.unconfirmed_tables())
        {
            return Err(reason);
        }
        if let Some((group, lag)) = self.context.replica_health.longest_lagging_replica() {
            let seconds = lag.as_secs();
            return Err(format!(
                "the replica of {group} lacks what its leader had applied {seconds} s ago"
            ));
        }
        if self.has_been_ready.load(Ordering::Relaxed) {
            return Ok(());
        }
        if !self.context.replica_health.has_caught_up() {
            return Err("the node is catching up with its region".into());
        }
        // Until a node that replaced its disk votes again, the loss of another node would cost groups their majority.
        let is_refilling = self.context.peers.identity().incarnation() > 0
            && state
                .nodes()
                .get(&self.context.id())
                .is_some_and(|record| record.state.takes_replicas());
        let replicas = planner_limits(&self.context).replicas;
        let lacks_own_vote = |voters: &[NodeId]| {
            is_refilling && voters.len() < replicas && !voters.contains(&self.context.id())
        };
        if lacks_own_vote(&region.status().voters) {
            return Err("the node has rejoined, and does not vote in the region group yet".into());
        }
        for record in state.partitions().values() {
            let lacks_own_vote = lacks_own_vote(&record.replicas.voters);
            if !lacks_own_vote && !record.replicas.holds(self.context.id()) {
                continue;
            }
            // A named key that is missing on this node, or on most others, must not block the other tables.
            if state
                .table_by_id(record.table)
                .is_some_and(|table| table.status == TableStatus::Creating)
                || record.stage == Stage::Pending
                || state.is_strong(record.id)
                || self.table_keys.refuses_replica(
                    &self.context.log,
                    &self.context.catalog(),
                    record,
                )
            {
                continue;
            }
            if lacks_own_vote {
                let group = self.context.describe_group(GroupId::Partition(record.id));
                return Err(format!("the node has rejoined, and is still copying {group}"));
            }
            let hosted = self.context.hosting.partition(record.id);
            let has_leader = hosted.is_some_and(|hosted| hosted.group.leader().is_some());
            // A sleeping partition elects a leader when it receives a request.
            if !has_leader && self.context.hosting.sleeping_partition(record.id).is_none() {
                return Err(format!(
                    "{} has no leader",
                    self.context.describe_group(GroupId::Partition(record.id))
                ));
            }
        }
        self.has_been_ready.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the region group has a leader, or had one recently. Item requests need no such leader, and an election
    /// affects all nodes simultaneously, so routers would mistake it for an outage of the region.
    fn has_recent_leader(&self, region: &Group) -> bool {
        let mut seen = self.region_leader_seen.lock().expect("the lock is not poisoned");
        if region.leader().is_some() {
            *seen = Some(rt::now());
            return true;
        }
        self.has_been_ready.load(Ordering::Relaxed)
            && seen.is_some_and(|seen_at| seen_at.elapsed() < ELECTION_GRACE)
    }
}
