//! Opens a replica: checks its log against its state machine, and starts its tasks.
//!
//! Tested by `group/tests.rs` and every simulation seed.

use super::follower_reads::Subscription;
use super::leadership;
use super::resignation::Resignation;
use super::{Group, Raft, Replica};
use crate::election_guard::ElectionGuard;
use crate::floor::Floor;
use crate::group_log::GroupLog;
use crate::heartbeats::{Participant, ReplicaParts};
use crate::log::NodeLog;
use crate::machine::{Machine, StateMachine};
use crate::network::{Links, Network};
use crate::purge::{self, PurgeHolds};
use crate::ticks::RaftTimer;
use crate::timing::Timing;
use crate::types::Config;
use crate::wide_area::WideArea;
use meridian_base::{GroupId, NodeId, boxed};
use meridian_runtime as rt;
use openraft::ConfigError;
use openraft::errors::RaftError;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub struct GroupOptions {
    pub node: NodeId,
    pub group: GroupId,
    pub log: NodeLog,
    /// Carries messages to the other members.
    pub network: Arc<dyn Network>,
    /// The state machine that the group replicates.
    pub machine: Box<dyn StateMachine>,
    pub timing: Timing,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The stored log or applied position cannot be read.
    #[error("the stored state of the group cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    /// The log was purged beyond the engine's applied position, so a peer's snapshot is needed.
    #[error(
        "the engine has applied entries up to {applied:?}, but the log begins after {purged:?}"
    )]
    Behind {
        /// The last log index that the engine has applied.
        applied: Option<u64>,
        /// The last purged log index.
        purged: Option<u64>,
    },
    /// openraft rejected the group's timing.
    #[error("cannot start the group: {0}")]
    Config(Box<ConfigError>),
    /// openraft failed to load the group's state.
    #[error("cannot start the group: {0}")]
    Start(Box<RaftError<Config, ConfigError>>),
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
        let recovered = log.recovered_state(group.to_u64());
        let node_log = log.clone();
        let log = GroupLog::open(group, log, recovered)?;
        let machine = Machine::new(group, log.clone(), machine);
        let durable = machine.durable();
        let (position, _) = machine.position()?;
        let applied = position.map(|id| id.index);
        let purged = log.purged().map(|id| id.index);
        if applied < purged {
            return Err(OpenError::Behind { applied, purged });
        }
        let read_lease = Arc::new(node_log.promises.open(group, node, log.vote()));
        log.discard_conflicting(position).await;
        log.start_from_inherited_state(position, node).await?;
        let config = timing.config(group).validate().map_err(|e| OpenError::Config(Box::new(e)))?;
        let holds = Arc::new(PurgeHolds::default());
        let commit_notices = Arc::default();
        let local_acks = Arc::default();
        let latency = Arc::default();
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
            .map_err(|e| OpenError::Start(Box::new(e)))?;
        // openraft spawns its core last.
        let tasks = rt::TaskGroup::start(|| raft.run());
        node_log.record_opened(group.to_u64());
        tasks.spawn(Box::pin(purge::run_purger(raft.clone(), durable.clone(), Arc::clone(&holds))));
        let ticks = Arc::new(RaftTimer::new(raft.clone(), node));
        let leadership = leadership::spawn_watcher(
            &raft,
            &tasks,
            Arc::clone(&ticks),
            Arc::clone(&log.wakeups),
            timing,
        );
        let wide_area = timing.round_trip_ms.map(|_| {
            let raft = raft.clone();
            let network = Arc::clone(&network);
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
