//! Opens this node's replicas of the control groups, and rebuilds those whose state was lost.
//!
//! Tested by `cluster_tests/membership` and `cluster_tests/recovery` of `meridian-node`.

use crate::discovery::addresses;
use crate::discovery::members;
use crate::protocols::refuse_older_peers;
use meridian_base::{GroupId, LogIndex, NodeId, boxed};
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_raft::machine::StateMachine;
use meridian_raft::{Group, GroupOptions, Timing};
use meridian_replica::context::NodeContext;
use meridian_replica::control::control_machine::{ControlMachine, Shown};
use meridian_replica::identity::Bootstrap;
use meridian_replica::rebuild::snapshots;
use meridian_replica::tasks::task_board::Report;
use meridian_replication::context::Replication;
use meridian_runtime as rt;
use meridian_transport::ClusterId;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often, and how long after each other, the first leader of a new control group is sought.
const ELECTIONS: u32 = 10;
const ELECTION: Duration = Duration::from_secs(1);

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
struct Behind {
    group: GroupId,
    /// What a peer's snapshot must cover.
    upto: LogIndex,
    machine: Box<dyn StateMachine>,
    timing: Timing,
}

/// This node's place in the region group and in the global group.
pub struct ControlGroups {
    pub replication: Arc<Replication>,
    pub(super) unopened: Mutex<Option<Unopened>>,
    behind: Mutex<Vec<Behind>>,
    /// Publishes the state of the global group, also after that group has been replaced.
    pub global_shown: Shown<GlobalState>,
    /// Held while the node enters another global group.
    pub(super) entering: tokio::sync::Mutex<()>,
    /// Regions that belong to another global group, of which neither replaces the other.
    pub rivals: Mutex<BTreeSet<String>>,
}

impl Deref for ControlGroups {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.replication
    }
}

/// Makes a new group elect its first leader without waiting for the election timeout. The other
/// initial members may not have opened the group yet.
async fn begin(group: Group) {
    for _ in 0..ELECTIONS {
        if group.leader().is_some() || group.elect().await.is_err() {
            return;
        }
        rt::sleep(ELECTION).await;
    }
}

/// Rebuilds the control groups' replicas that wait for it, and opens them.
pub async fn rebuild_control(node: Arc<ControlGroups>, report: Arc<Report>) {
    let behind = std::mem::take(&mut *node.behind.lock().expect("no holder panics"));
    let (near, far) = members::others(&node);
    let all = [near.as_slice(), &far].concat();
    for Behind { group, upto, machine, timing } in behind {
        let peers = || if group == GroupId::Region { near.clone() } else { all.clone() };
        let opened = match snapshots::from_peers(&node, group, &peers, upto, machine).await {
            Ok(machine) => node.open_group(group, machine, timing).await,
            Err(why) => Err(why),
        };
        let _entering = node.entering.lock().await;
        match opened {
            Ok(opened) if node.is_replaced(group) => opened.shutdown().await,
            Ok(opened) => {
                node.hosting.add_group(opened.clone());
                node.shuts_down_if_stopping(&opened).await;
            }
            Err(why) => {
                tracing::error!(%group, %why, "a control group cannot be rebuilt");
                report.fails(why);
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
            replication,
            global_shown: global.shown(),
            unopened: Mutex::new(Some(Unopened { global, region })),
            behind: Mutex::default(),
            entering: tokio::sync::Mutex::default(),
            rivals: Mutex::default(),
        }
    }

    /// Belongs to a cluster from now on.
    #[boxed]
    pub async fn found(&self, founding: &Bootstrap) -> Result<(), String> {
        self.identity_file.found(founding)?;
        self.open_control_groups().await.map_err(|e| e.to_string())
    }

    /// Adopts the cluster's bootstrap record once it is known.
    pub(crate) fn know_cluster(&self) -> Option<Bootstrap> {
        let founding = self.identity_file.founding()?;
        self.peers.identity().set_cluster(ClusterId(founding.cluster));
        self.follow_global_group();
        refuse_older_peers(self.peers.identity(), &self.identity_file);
        addresses::follow_member_list(self);
        Some(founding)
    }

    /// Opens the control groups, once the cluster is known. Those that must be rebuilt first wait
    /// for [`rebuild_control`].
    #[boxed]
    pub async fn open_control_groups(&self) -> Result<(), OpenError> {
        let Some(founding) = self.know_cluster() else { return Ok(()) };
        // A bootstrap record may be delivered again while the node waits to return.
        if self.identity_file.loss().is_some() {
            return Ok(());
        }
        let _entering = self.entering.lock().await;
        let Some(machines) = self.unopened.lock().expect("no holder panics").take() else {
            return Ok(());
        };
        let Unopened { global, region } = machines;
        self.open_global_group(Box::new(global)).await?;
        let voters = founding.region_voters.get(&self.options.region).cloned().unwrap_or_default();
        // Whoever joins, or comes back without a log, waits to be taken in.
        let founds = !founding.joined || founding.founds_region;
        self.open_control(GroupId::Region, Box::new(region), Timing::REGIONAL, (founds, voters))
            .await?;
        self.forget_replaced_groups().await;
        Ok(())
    }

    /// Opens the global group that this node belongs to now.
    pub(crate) async fn open_global_group(
        &self,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), OpenError> {
        let (group, own) = (self.identity_file.global_group(), self.id());
        let founding = self.identity_file.founding();
        let (founds, voters) = match founding.filter(|_| group.is_first()) {
            Some(founding) => (!founding.joined, founding.global_voters),
            None => (group.is_founded_by(own), vec![own.0]),
        };
        // One voter alone waits for nobody.
        let is_alone = group.is_first() && voters.len() == 1;
        let timing = if is_alone { Timing::REGIONAL } else { Timing::GLOBAL };
        self.open_control(group.id(), machine, timing, (founds, voters)).await
    }

    /// Opens a control group. A new group gets these initial voters if this node is one that
    /// bootstraps it.
    async fn open_control(
        &self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        timing: Timing,
        (founds, voters): (bool, Vec<u64>),
    ) -> Result<(), OpenError> {
        let missing = meridian_raft::rebuild::missing_upto(&self.log, group, machine.as_ref());
        let failed = |why: String| OpenError { group, why };
        if let Some(upto) = missing {
            let behind = Behind { group, upto, machine, timing };
            self.behind.lock().expect("no holder panics").push(behind);
            return Ok(());
        }
        let opened = self.open_group(group, machine, timing).await.map_err(failed)?;
        if founds && voters.contains(&self.id().0) && opened.is_pristine() {
            let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
            opened.initialize(&voters).await.map_err(failed)?;
            if voters.first() == Some(&self.id()) {
                rt::spawn(begin(opened.clone()));
            }
        }
        opened.elect_if_alone().await;
        self.hosting.add_group(opened.clone());
        self.shuts_down_if_stopping(&opened).await;
        Ok(())
    }

    async fn open_group(
        &self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        timing: Timing,
    ) -> Result<Group, String> {
        let log = self.log.clone();
        let network = self.network.clone();
        let options = GroupOptions { node: self.id(), group, log, network, machine, timing };
        let opened = Group::open(options).await.map_err(|e| e.to_string())?;
        opened.raise_floor(self.identity_file.floor(group.to_u64()));
        // The global group has another timing.
        if group == GroupId::Region {
            self.heartbeats.add(&opened);
        }
        Ok(opened)
    }
}
