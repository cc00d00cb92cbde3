//! Opens a replica: checks its log against its state machine, and starts its tasks.
//!
//! Tested by `group/tests.rs` and every simulation seed.

use super::follower_reads::Subscription;
use super::resignation::Resignation;
use super::{Group, Raft, Replica};
use crate::election_guard::ElectionGuard;
use crate::floor::Floor;
use crate::group_log::GroupLog;
use crate::heartbeats::{Participant, ReplicaParts};
use crate::leadership;
use crate::log::NodeLog;
use crate::machine::{Machine, StateMachine};
use crate::network::{Links, Network};
use crate::purge::{self, Holds};
use crate::ticks::Ticks;
use crate::timing::Timing;
use crate::wide_area::WideArea;
use meridian_base::{GroupId, NodeId, boxed};
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// What a replica is opened with.
pub struct GroupOptions {
    pub node: NodeId,
    pub group: GroupId,
    pub log: NodeLog,
    /// Carries messages to the other members.
    pub network: Arc<dyn Network>,
    /// What the group replicates.
    pub machine: Box<dyn StateMachine>,
    /// How fast it notices a dead leader.
    pub timing: Timing,
}

/// Why a replica did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its stored log or position cannot be read.
    #[error("the stored state of the group cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    /// The engine is older than the log reaches back: a peer's snapshot is needed.
    #[error(
        "the engine has applied entries up to {applied:?}, but the log begins after {purged:?}"
    )]
    Behind {
        /// What the engine has applied.
        applied: Option<u64>,
        /// What the log no longer holds.
        purged: Option<u64>,
    },
    /// openraft refused to start.
    #[error("cannot start the group: {0}")]
    Raft(String),
}

impl Group {
    /// Opens a replica and starts it.
    ///
    /// # Errors
    ///
    /// [`OpenError::Behind`] when the engine must first be rebuilt from a peer ([`crate::rebuild`]).
    #[boxed]
    pub async fn open(options: GroupOptions) -> Result<Group, OpenError> {
        let GroupOptions { node, group, log, network, machine, timing } = options;
        let found = log.recovered(group.to_u64());
        let node_log = log.clone();
        let log = GroupLog::open(group, log, found)?;
        let machine = Machine::new(group, machine);
        let durable = machine.durable();
        let (position, _) = machine.position()?;
        let (applied, purged) = (position.map(|id| id.index), log.purged().map(|id| id.index));
        if applied < purged {
            return Err(OpenError::Behind { applied, purged });
        }
        let read_lease = Arc::new(node_log.promises.open(group, node, log.vote()));
        log.fit(position).await;
        log.adopt(position, node).await?;
        let config = timing.config(group).validate().map_err(|e| OpenError::Raft(e.to_string()))?;
        let holds = Arc::new(Holds::default());
        let (commit_notices, local_acks, latency) = Default::default();
        let floor = Arc::<Floor>::default();
        let links = Links {
            group,
            floor: Arc::clone(&floor),
            timing,
            network: Arc::clone(&network),
            holds: Arc::clone(&holds),
            commit_notices: Arc::clone(&commit_notices),
            local_acks: Arc::clone(&local_acks),
            read_lease: Arc::clone(&read_lease),
            campaign_delay: Arc::default(),
            latency: Arc::clone(&latency),
            wakeups: Arc::clone(&log.wakeups),
        };
        let raft = Raft::build(node.0, Arc::new(config), links, log.clone(), machine.clone())
            .await
            .map_err(|e| OpenError::Raft(e.to_string()))?;
        // openraft spawns its core last.
        let tasks = rt::TaskGroup::start(|| raft.run());
        node_log.opened(group.to_u64());
        tasks.spawn(Box::pin(purge::follow(raft.clone(), durable.clone(), Arc::clone(&holds))));
        let ticks = Arc::new(Ticks::new(raft.clone(), node));
        let leadership =
            leadership::follow(&raft, &tasks, Arc::clone(&ticks), Arc::clone(&log.wakeups), timing);
        let wide_area = timing.round_trip_ms.map(|_| {
            let (raft, network) = (raft.clone(), Arc::clone(&network));
            Arc::new(WideArea { group, node, raft, network, timing })
        });
        let timer = wide_area.is_none().then(|| Arc::clone(&ticks));
        let election_guard = ElectionGuard::open(raft.clone(), node, timer).await;
        if let Some(wide_area) = &wide_area {
            rt::spawn(Arc::clone(wide_area).campaign(Arc::clone(&election_guard)));
        }
        let participant = Participant::new(ReplicaParts {
            group,
            node,
            raft: raft.clone(),
            tasks: tasks.clone(),
            log: log.clone(),
            floor: Arc::clone(&floor),
            ticks: Arc::clone(&ticks),
            election_guard: Arc::clone(&election_guard),
            timing,
            latency,
            local_acks,
            read_lease: Arc::clone(&read_lease),
            commit_notices: Arc::clone(&commit_notices),
        });
        let opened = Group(Arc::new(Replica {
            id: group,
            node,
            metrics: raft.metrics(),
            server_metrics: raft.server_metrics(),
            raft,
            tasks,
            log,
            durable,
            holds,
            floor,
            machine,
            ticks,
            leadership,
            read_lease,
            election_guard,
            participant,
            resignation: Resignation::default(),
            has_proposed_voters: AtomicBool::new(false),
            commit_notices,
            subscription: Subscription::default(),
            network,
            transfer_timeout: Duration::from_millis(2 * timing.election_ms_max),
            wide_area,
        }));
        opened.end_lease_after_sleep().await;
        Ok(opened)
    }
}
