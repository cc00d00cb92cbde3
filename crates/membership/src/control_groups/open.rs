//! Opens this node's replicas of the control groups, and rebuilds those whose state was lost.
//!
//! Tested by `cluster_tests/membership` and `cluster_tests/recovery` of `meridian-node`.

use crate::discovery::addresses;
use crate::discovery::members;
use crate::legacy;
use crate::protocols::refuse_older_peers;
use meridian_base::{GroupId, LogIndex, NodeId, boxed};
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_raft::machine::StateMachine;
use meridian_raft::{Group, GroupOptions, Timing};
use meridian_replica::context::NodeContext;
use meridian_replica::control::control_machine::{ControlMachine, StateSender};
use meridian_replica::identity::Bootstrap;
use meridian_replica::rebuild::snapshots;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use meridian_transport::ClusterId;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number and the interval of the attempts to elect the first leader of a new control group.
const ELECTION_ATTEMPTS_MAX: u32 = 10;
const ELECTION_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error("cannot open the {group} group: {why}")]
pub struct OpenError {
    pub group: GroupId,
    pub why: String,
}

/// The control groups' state machines until their groups are opened.
pub(super) struct Unopened {
    global: ControlMachine<GlobalState>,
    region: ControlMachine<RegionState>,
}

/// A control group's replica that must be rebuilt before its group can be opened.
struct PendingRebuild {
    group: GroupId,
    /// The log index that a peer's snapshot must cover.
    upto: LogIndex,
    machine: Box<dyn StateMachine>,
    timing: Timing,
}

/// This node's replicas of the region group and of the global group.
pub struct ControlGroups {
    pub node: Arc<NodeContext>,
    pub replication: Arc<Replication>,
    pub(super) unopened: Mutex<Option<Unopened>>,
    pending_rebuilds: Mutex<Vec<PendingRebuild>>,
    /// Publishes the state of the global group, also after that group has been replaced.
    pub global_state_sender: StateSender<GlobalState>,
    /// Held while the node enters another global group.
    pub(super) entering: tokio::sync::Mutex<()>,
    /// The regions that belong to another global group which neither replaces this node's group nor is replaced by it.
    pub rivals: Mutex<BTreeSet<String>>,
}

/// Makes a new group elect its first leader without waiting for the election timeout. The other
/// initial members may not have opened the group yet.
async fn elect_first_leader(group: Group) {
    for _ in 0..ELECTION_ATTEMPTS_MAX {
        if group.leader().is_some() || group.elect().await.is_err() {
            return;
        }
        rt::sleep(ELECTION_INTERVAL).await;
    }
}

/// Rebuilds the replicas of the control groups whose state was lost, and opens them.
pub async fn rebuild_control(groups: Arc<ControlGroups>, report: Arc<TaskReporter>) {
    let node = &groups.node;
    let pending_rebuilds =
        std::mem::take(&mut *groups.pending_rebuilds.lock().expect("the lock is not poisoned"));
    let (region_peers, remote_peers) = members::other_members(node);
    let all = [region_peers.as_slice(), &remote_peers].concat();
    for PendingRebuild { group, upto, machine, timing } in pending_rebuilds {
        let peers = || if group == GroupId::Region { region_peers.clone() } else { all.clone() };
        let opened = match snapshots::from_peers(node, group, &peers, upto, machine).await {
            Ok(machine) => groups.open_group(group, machine, timing).await,
            Err(error) => Err(error.to_string()),
        };
        let _entering = groups.entering.lock().await;
        match opened {
            Ok(opened) if node.is_replaced_global_group(group) => opened.shutdown().await,
            Ok(opened) => {
                node.hosting.add_group(opened.clone());
                node.shut_down_if_stopping(&opened).await;
            }
            Err(why) => {
                tracing::error!(%group, %why, "a control group cannot be rebuilt");
                report.record_failure(why);
            }
        }
    }
}

impl ControlGroups {
    pub fn new(
        replication: Arc<Replication>,
        global: ControlMachine<GlobalState>,
        region: ControlMachine<RegionState>,
    ) -> Self {
        ControlGroups {
            node: Arc::clone(&replication.node),
            replication,
            global_state_sender: global.state_sender(),
            unopened: Mutex::new(Some(Unopened { global, region })),
            pending_rebuilds: Mutex::default(),
            entering: tokio::sync::Mutex::default(),
            rivals: Mutex::default(),
        }
    }

    /// Stores the bootstrap record of a cluster, and opens the control groups.
    #[boxed]
    pub async fn store_bootstrap_and_open(&self, bootstrap: &Bootstrap) -> Result<(), String> {
        legacy::check_bootstrap(&self.node.identity_file, bootstrap)?;
        self.node.identity_file.store_bootstrap(bootstrap).map_err(|error| error.to_string())?;
        self.open_control_groups().await.map_err(|e| e.to_string())
    }

    /// Adopts the cluster's bootstrap record once it is known.
    pub(crate) fn adopt_cluster(&self) -> Option<Bootstrap> {
        let bootstrap = self.node.identity_file.bootstrap_record()?;
        self.node.peers.identity().set_cluster(ClusterId(bootstrap.cluster));
        refuse_older_peers(self.node.peers.identity(), &self.node.identity_file);
        addresses::follow_member_list(&self.node);
        Some(bootstrap)
    }

    /// Opens the control groups, once the cluster is known. Those that must be rebuilt first wait
    /// for [`rebuild_control`].
    #[boxed]
    pub async fn open_control_groups(&self) -> Result<(), OpenError> {
        let Some(bootstrap) = self.adopt_cluster() else { return Ok(()) };
        // A bootstrap record may be delivered again while the node waits to rejoin.
        if self.node.identity_file.log_loss_id().is_some() {
            return Ok(());
        }
        let _entering = self.entering.lock().await;
        let Some(machines) = self.unopened.lock().expect("the lock is not poisoned").take() else {
            return Ok(());
        };
        let Unopened { global, region } = machines;
        self.open_global_group(Box::new(global)).await?;
        let voters =
            bootstrap.region_voters.get(&self.node.options.region).cloned().unwrap_or_default();
        // A node that joins an existing group, or rejoins without a log, waits until the leader adds it.
        let founds = !bootstrap.joined || bootstrap.founds_region;
        let initial_voters = if founds { voters } else { Vec::new() };
        self.open_control(GroupId::Region, Box::new(region), Timing::REGIONAL, &initial_voters)
            .await?;
        self.forget_replaced_groups().await;
        Ok(())
    }

    /// Opens the global group that this node belongs to now.
    pub(crate) async fn open_global_group(
        &self,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), OpenError> {
        let group = self.node.identity_file.global_group();
        let own = self.node.id();
        let bootstrap = self.node.identity_file.bootstrap_record();
        let (founds, voters) = match bootstrap.filter(|_| group.is_first()) {
            Some(bootstrap) => (!bootstrap.joined, bootstrap.global_voters),
            None => (group.is_founded_by(own), vec![own.0]),
        };
        // A single voter needs no timeouts for messages between regions.
        let is_alone = group.is_first() && voters.len() == 1;
        let timing = if is_alone { Timing::REGIONAL } else { Timing::GLOBAL };
        let initial_voters = if founds { voters } else { Vec::new() };
        self.open_control(group.id(), machine, timing, &initial_voters).await
    }

    /// Opens a control group, and bootstraps it if it is new and this node is one of `initial_voters`.
    async fn open_control(
        &self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        timing: Timing,
        initial_voters: &[u64],
    ) -> Result<(), OpenError> {
        let missing = meridian_raft::rebuild::required_snapshot_index(
            &self.node.log,
            group,
            machine.as_ref(),
        );
        let failed = |why: String| OpenError { group, why };
        if let Some(upto) = missing {
            let pending_rebuilds = PendingRebuild { group, upto, machine, timing };
            self.pending_rebuilds.lock().expect("the lock is not poisoned").push(pending_rebuilds);
            return Ok(());
        }
        let opened = self.open_group(group, machine, timing).await.map_err(failed)?;
        if initial_voters.contains(&self.node.id().0) && opened.is_pristine() {
            let voters: Vec<NodeId> = initial_voters.iter().copied().map(NodeId).collect();
            opened.initialize(&voters).await.map_err(|e| failed(e.to_string()))?;
            if voters.first() == Some(&self.node.id()) {
                rt::spawn(elect_first_leader(opened.clone()));
            }
        }
        opened.elect_if_alone().await;
        self.node.hosting.add_group(opened.clone());
        self.node.shut_down_if_stopping(&opened).await;
        Ok(())
    }

    async fn open_group(
        &self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        timing: Timing,
    ) -> Result<Group, String> {
        let log = self.node.log.clone();
        let network = self.node.network.clone();
        let options = GroupOptions { node: self.node.id(), group, log, network, machine, timing };
        let opened = Group::open(options).await.map_err(|e| e.to_string())?;
        let (term, index) = self.node.identity_file.floor(group.to_u64());
        opened.raise_floor(meridian_raft::EntryId { term, index });
        // The heartbeats of the global group have a different interval, and are not batched.
        if group == GroupId::Region {
            self.node.heartbeats.add(&opened);
        }
        Ok(opened)
    }
}
