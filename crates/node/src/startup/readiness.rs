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
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// For this long, an election in the region group does not affect a node that has been ready.
const ELECTION_GRACE: Duration = Duration::from_secs(5);

pub struct Readiness {
    membership: Arc<Membership>,
    table_keys: Arc<TableKeys>,
    /// True once the node has been ready.
    served: AtomicBool,
    /// When a check last found a leader of the region group.
    region_leader_seen: Mutex<Option<rt::Instant>>,
}

impl Deref for Readiness {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.membership
    }
}

impl Readiness {
    pub fn new(membership: Arc<Membership>, table_keys: Arc<TableKeys>) -> Self {
        let (served, region_leader_seen) = Default::default();
        Readiness { membership, table_keys, served, region_leader_seen }
    }

    /// Why the catalog may lack tables.
    pub(crate) fn unconfirmed_tables(&self) -> Option<String> {
        (self.control.region_freshness.get() < Freshness::Confirmed).then(|| {
            format!(
                "node {} has not caught up with its region's tables since it started",
                self.id()
            )
        })
    }

    /// Whether the node has lost its log and cannot rejoin yet, which [`Self::ready`] then gives as its reason.
    pub fn is_waiting_to_rejoin(&self) -> bool {
        self.membership.rejoin.obstacle().is_some()
    }

    /// `Ok` when the node serves clients; otherwise what it waits for. After its start that is also each
    /// of its partitions; later one that has no leader, as a new table's, holds up only its own requests.
    pub fn ready(&self) -> Result<(), String> {
        if let Some(why) = self.membership.rejoin.obstacle() {
            return Err(format!("the node's log was lost, and it is waiting to rejoin: {why}"));
        }
        if let Some(why) = self.membership.excluded() {
            return Err(why);
        }
        if self.identity_file.cluster().is_none() {
            return Err(self.membership.not_joined().unwrap_or_default());
        }
        let region = self.hosting.group(GroupId::Region).ok_or("the region group is not open")?;
        if !self.has_recent_leader(&region) {
            return Err("the region group has no leader".into());
        }
        self.reaches_majority(&region)?;
        let state = self.control.region_state();
        if !state.nodes().contains_key(&self.id()) {
            return Err("the region does not know the node yet".into());
        }
        let initial = self.identity_file.initial_members(&self.options.region);
        if initial.into_iter().any(|id| !state.nodes().contains_key(&NodeId(id))) {
            return Err("the region does not know all its initial members yet".into());
        }
        if let Some(why) = self.membership.not_joined().or_else(|| self.unconfirmed_tables()) {
            return Err(why);
        }
        if let Some((group, since)) = self.replica_health.worst() {
            let (s, applied) = (since.as_secs(), "its leader had applied");
            return Err(format!("the replica of {group} lacks what {applied} {s} s ago"));
        }
        if self.served.load(Ordering::Relaxed) {
            return Ok(());
        }
        if !self.replica_health.has_caught_up() {
            return Err("the node is catching up with its region".into());
        }
        // Until a node that replaced its disk votes again, the loss of another node would cost groups their majority.
        let is_refilling = self.peers.identity().incarnation() > 0
            && state.nodes().get(&self.id()).is_some_and(|own| own.state.takes_replicas());
        let replicas = planner_limits(self).replicas;
        let is_missed = |voters: &[NodeId]| {
            is_refilling && voters.len() < replicas && !voters.contains(&self.id())
        };
        if is_missed(&region.status().voters) {
            return Err("the node has rejoined, and does not vote in the region group yet".into());
        }
        for record in state.partitions().values() {
            let is_missed = is_missed(&record.replicas.voters);
            if !is_missed && !record.replicas.holds(self.id()) {
                continue;
            }
            // A key that this node lacks, or most others, must not keep it from serving other tables.
            if state
                .table_by_id(record.table)
                .is_some_and(|table| table.status == TableStatus::Creating)
                || record.stage == Stage::Pending
                || state.is_strong(record.id)
                || self.table_keys.refuses(&self.log, &self.catalog(), record)
            {
                continue;
            }
            if is_missed {
                let group = self.describe_group(GroupId::Partition(record.id));
                return Err(format!("the node has rejoined, and is still copying {group}"));
            }
            let hosted = self.hosting.partition(record.id);
            let has_leader = hosted.is_some_and(|hosted| hosted.group.leader().is_some());
            // One that sleeps elects a leader when it is asked for.
            if !has_leader && self.hosting.sleeping_partition(record.id).is_none() {
                return Err(format!(
                    "{} has no leader",
                    self.describe_group(GroupId::Partition(record.id))
                ));
            }
        }
        self.served.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Item requests need no leader of the region group. An election concerns all nodes at once, so routers would
    /// take it for an outage of the region.
    fn has_recent_leader(&self, region: &Group) -> bool {
        let mut seen = self.region_leader_seen.lock().expect("no holder panics");
        if region.leader().is_some() {
            *seen = Some(rt::now());
            return true;
        }
        self.served.load(Ordering::Relaxed) && seen.is_some_and(|at| at.elapsed() < ELECTION_GRACE)
    }
}
