//! The interface through which a node uses its replica of a group.
//!
//! # Invariants
//!
//! - Proposals of one caller through [`Group::propose_in_term`] enter the log in the order of the
//!   calls, and only in that term.
//! - `Unknown` is never turned into `NotLeader`: an entry that may be in some log may be applied.
//!
//! Tested by `group/tests.rs` and every simulation seed.

mod first_entry;
pub(crate) mod follower_reads;
mod group_watch;
mod incoming;
mod leadership;
mod lease;
mod open;
mod regions;
mod resignation;
mod status;
mod stuck_transfer;
pub(crate) mod voter_change;

pub use group_watch::GroupWatch;
pub use open::{GroupOptions, OpenError};
pub use status::GroupStatus;

use crate::election_guard::ElectionGuard;
use crate::error::{LogError, ReplicaError};
use crate::floor::Floor;
use crate::group_log::GroupLog;
use crate::heartbeats::Participant;
use crate::machine::Machine;
use crate::network::{CommitNotices, Network};
use crate::purge::PurgeHolds;
use crate::read_lease::ReadLease;
use crate::ticks::RaftTimer;
use crate::types::{CommittedLeader, Config, LogId, Metrics, Payload, ServerMetrics};
use crate::wide_area::WideArea;
use bytes::Bytes;
use follower_reads::Subscription;
use meridian_base::{GroupId, LogIndex, NodeId, boxed};
use meridian_derive::ThreadSafe;
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{
    ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError,
};
use openraft::impls::{EmptyNode, ProgressResponder};
use openraft::raft::ClientWriteResult;
use openraft::{ChangeMembers, ReadPolicy};
use resignation::Resignation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

type Raft = openraft::Raft<Config, Machine>;
type ProposalReceiver = openraft::alias::OneshotReceiverOf<Config, ClientWriteResult<Config>>;

/// How long [`Group::purge_log`] waits for the engine.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);
/// A larger command would not fit into a message to release 0.6.0. Proposers stay far below this.
const COMMAND_BYTES_MAX: usize = 60 << 20;

/// The reason why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The proposal was refused before it entered any log, so it is safe to send it to the leader.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    },
    /// The proposal may have been applied, may be applied later, or may never be applied.
    #[error("the outcome is unknown")]
    Unknown,
    /// The membership change is not possible now.
    #[error("the members cannot be changed: {0}")]
    Members(String),
}

/// A proposal that was committed, and that this replica has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    pub index: LogIndex,
    /// The state machine's response.
    pub response: Vec<u8>,
}

/// A proposal in progress.
pub struct Proposal {
    done: ProposalReceiver,
    /// Marks the group as busy.
    _token: Arc<()>,
}

impl Proposal {
    /// Waits until this replica has applied the proposal, the proposal is refused, or its outcome is unknown.
    pub async fn wait(self) -> Result<Proposed, ProposeError> {
        match self.done.await {
            Ok(Ok(done)) => {
                Ok(Proposed { index: LogIndex(done.log_id.index), response: done.data.0 })
            }
            Ok(Err(error)) => Err(propose_error(error)),
            Err(_) => Err(ProposeError::Unknown),
        }
    }
}

fn propose_error(error: ClientWriteError<Config>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(f) => {
            ProposeError::NotLeader { hint: f.leader_id.map(NodeId) }
        }
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        ClientWriteError::ChangeMembershipError(e) => ProposeError::Members(e.to_string()),
        ClientWriteError::PreconditionFailed(e) => ProposeError::Members(e.to_string()),
    }
}

fn raft_error(error: RaftError<Config, ClientWriteError<Config>>) -> ProposeError {
    match error {
        RaftError::APIError(error) => propose_error(error),
        RaftError::Fatal(_) => ProposeError::Unknown,
    }
}

/// One replica of one group. Clones share it.
#[derive(Clone)]
pub struct Group(Arc<Replica>);

impl std::ops::Deref for Group {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.0
    }
}

/// What the clones of a [`Group`] share.
#[derive(ThreadSafe)]
pub struct Replica {
    id: GroupId,
    node: NodeId,
    raft: Raft,
    metrics: Metrics,
    server_metrics: ServerMetrics,
    tasks: rt::TaskGroup,
    log: GroupLog,
    /// The receiver of [`Machine::durable`].
    durable: watch::Receiver<Option<LogIndex>>,
    holds: Arc<PurgeHolds>,
    floor: Arc<Floor>,
    machine: Machine,
    ticks: Arc<RaftTimer>,
    leadership: watch::Receiver<()>,
    read_lease: Arc<ReadLease>,
    election_guard: Arc<ElectionGuard>,
    participant: Arc<Participant>,
    resignation: Resignation,
    /// Whether this replica has ever proposed other voters.
    has_proposed_voters: AtomicBool,
    commit_notices: Arc<CommitNotices>,
    subscription: Subscription,
    network: Arc<dyn Network>,
    /// Long enough for the other members to hold an election if the target of a transfer does not.
    transfer_timeout: Duration,
    wide_area: Option<Arc<WideArea>>,
}

impl Group {
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The tasks of the replica. Work that mostly waits for the replica needs fewer wake-ups in this group.
    pub fn tasks(&self) -> &rt::TaskGroup {
        &self.tasks
    }

    pub(crate) fn participant(&self) -> &Arc<Participant> {
        &self.participant
    }

    async fn begin_proposal(&self) -> Result<Arc<()>, ProposeError> {
        self.refuse_if_resigned()?;
        self.participant.begin_proposal().await.ok_or(ProposeError::NotLeader { hint: None })
    }

    /// Sets the first voters of a group that has never had members. The leader then replicates the membership to the
    /// other members. Does nothing if the group has members.
    #[boxed]
    pub async fn initialize(&self, voters: &[NodeId]) -> Result<(), ReplicaError> {
        let members: BTreeMap<u64, EmptyNode> =
            voters.iter().map(|id| (id.0, EmptyNode {})).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(ReplicaError::Initialize(Box::new(error))),
            Err(RaftError::Fatal(error)) => Err(error.into()),
        }
    }

    /// Whether this replica has never stored a vote or an entry.
    pub fn is_pristine(&self) -> bool {
        self.log.is_pristine()
    }

    /// The term in which this replica leads; none if it does not, or has resigned.
    pub fn leader_term(&self) -> Option<u64> {
        self.elected_term().filter(|term| !self.resignation.includes_term(*term))
    }

    /// Reads the channel that [`Group::watch`] follows. openraft updates its other channel later, so a
    /// woken watcher would see the old state there and would not be woken again.
    fn elected_term(&self) -> Option<u64> {
        let vote = self.server_metrics.borrow_watched().vote;
        let leads = vote.committed && vote.leader_id.voted_for == self.node.0;
        leads.then_some(vote.leader_id.term)
    }

    /// Whether this replica is the only voter, and has never proposed other voters.
    pub fn is_only_voter(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        let is_alone = configs.iter().all(|voters| voters.iter().eq([&self.node.0]));
        is_alone && !configs.is_empty() && !self.has_proposed_voters()
    }

    /// Whether this replica has ever proposed other voters.
    pub fn has_proposed_voters(&self) -> bool {
        self.has_proposed_voters.load(Ordering::SeqCst)
    }

    /// The last applied log index.
    pub fn applied(&self) -> Option<LogIndex> {
        let applied = self.metrics.borrow_watched().last_applied;
        applied.map(|id| LogIndex(id.index))
    }

    /// The error that stopped the replica, if it has stopped.
    pub fn stop_reason(&self) -> Option<String> {
        let metrics = self.metrics.borrow_watched();
        metrics.running_state.as_ref().err().map(ToString::to_string)
    }

    /// The leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.server_metrics.borrow_watched().current_leader;
        leader.map(NodeId).filter(|leader| *leader != self.node || !self.has_resigned())
    }

    /// Proposes a command and waits for the state machine's response.
    #[boxed]
    pub async fn propose(&self, command: Bytes) -> Result<Proposed, ProposeError> {
        rt::intercept(rt::Point::Proposal(&command)).await;
        self.check_size(&command)?;
        let _token = self.begin_proposal().await?;
        let done = self.raft.client_write(Payload(command)).await.map_err(raft_error)?;
        Ok(Proposed { index: LogIndex(done.log_id.index), response: done.data.0 })
    }

    /// Proposes a command only if this replica leads in `term`. Returns once the command is queued.
    #[boxed]
    pub async fn propose_in_term(
        &self,
        term: u64,
        command: Bytes,
    ) -> Result<Proposal, ProposeError> {
        rt::preempt().await;
        if !matches!(self.id, GroupId::Partition(_)) {
            rt::intercept(rt::Point::Proposal(&command)).await;
        }
        self.check_size(&command)?;
        let token = self.begin_proposal().await?;
        let (responder, done) = ProgressResponder::complete_only();
        let request = self.raft.write(Payload(command));
        let request = request.with_leader(CommittedLeader::new(term)).responder(responder);
        request.await.map_err(|_: Fatal<Config>| ProposeError::Unknown)?;
        Ok(Proposal { done, _token: token })
    }

    /// An entry that cannot be sent would stall the group, and one that cannot be logged would stop the process.
    fn check_size(&self, command: &[u8]) -> Result<(), ProposeError> {
        let bytes = command.len();
        if bytes > COMMAND_BYTES_MAX {
            tracing::error!(group = ?self.id, bytes, "a command is too large, and is not proposed");
            return Err(ProposeError::Unknown);
        }
        Ok(())
    }

    /// Sets whether another proposal is likely to follow shortly after the last one is applied. If so, the commit
    /// notice of the last one is delayed briefly, so that the next proposal can carry it.
    pub fn expect_proposal(&self, is_expected: bool) {
        self.commit_notices.expect_proposal(is_expected);
    }

    /// Returns when this replica has applied everything that any leader had acknowledged before
    /// the call (one ReadIndex round).
    #[boxed]
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.refuse_if_resigned()?;
        if self.spans_regions() {
            return Box::pin(self.confirm_leadership()).await;
        }
        let _read = self.participant.local_acks().begin_read();
        let read_index = openraft::LinearizerOption::from(ReadPolicy::ReadIndex)
            .with_wait_timeout(self.participant.leader_lease());
        match self.raft.ensure_linearizable(read_index).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(error)) => {
                let hint = match error {
                    LinearizableReadError::ForwardToLeader(f) => f.leader_id.map(NodeId),
                    LinearizableReadError::QuorumNotEnough(_) => None,
                };
                Err(ProposeError::NotLeader { hint })
            }
            Err(RaftError::Fatal(_)) => Err(ProposeError::NotLeader { hint: None }),
        }
    }

    /// As [`Group::read_barrier`], but shares its messages with other groups, which takes a few milliseconds longer.
    /// Returns false if the group is busy, or no quorum confirms.
    #[boxed]
    pub async fn batched_read_barrier(&self) -> bool {
        self.participant.confirm_leadership().await
    }

    /// Adds a member that does not vote; does not wait for it to catch up.
    #[boxed]
    pub async fn add_learner(&self, node: NodeId) -> Result<(), ProposeError> {
        let _token = self.begin_proposal().await?;
        self.raft.add_learner(node.0, EmptyNode {}, false).await.map(|_| ()).map_err(raft_error)
    }

    /// Replaces the voters through joint consensus. With `retain`, the removed voters stay as learners.
    #[boxed]
    pub async fn change_voters(
        &self,
        voters: &BTreeSet<NodeId>,
        retain: bool,
    ) -> Result<(), ProposeError> {
        self.has_proposed_voters.store(true, Ordering::SeqCst);
        let _token = self.begin_proposal().await?;
        let change = ChangeMembers::ReplaceAllVoters(voters.iter().map(|n| n.0).collect());
        self.raft.change_membership(change, retain).await.map(|_| ()).map_err(raft_error)
    }

    #[boxed]
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ProposeError> {
        let _token = self.begin_proposal().await?;
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        self.raft.change_membership(change, false).await.map(|_| ()).map_err(raft_error)
    }

    /// Transfers leadership to another voter. This replica steps down even if the transfer fails.
    #[boxed]
    pub async fn hand_over(&self, to: NodeId) -> Result<(), ReplicaError> {
        if let Some(term) = self.elected_term().filter(|_| to != self.node) {
            self.participant.note_transfer(term);
            rt::spawn(stuck_transfer::end_after(
                self.raft.clone(),
                term,
                to,
                self.transfer_timeout,
            ));
        }
        self.raft.trigger().transfer_leader(to.0).await.map_err(ReplicaError::from)
    }

    /// Transfers leadership to the voter with the longest log, and waits for at most `timeout`.
    /// Returns true if this replica no longer leads.
    pub async fn step_down(&self, timeout: Duration) -> bool {
        let status = self.status();
        if status.leader_term.is_none() {
            return true;
        }
        let best = status
            .voters
            .iter()
            .filter(|n| **n != self.node)
            .max_by_key(|n| status.matched.get(n).copied());
        let Some(best) = best else { return false };
        self.hand_over_and_wait(*best, timeout).await.is_ok()
    }

    /// Asks another voter to take over, and waits until this replica does not lead any more, or
    /// `timeout` has passed.
    pub async fn hand_over_and_wait(
        &self,
        to: NodeId,
        timeout: Duration,
    ) -> Result<(), ReplicaError> {
        self.hand_over(to).await?;
        let mut watch = self.watch();
        let leadership_ended = async {
            while self.leader_term().is_some() {
                if watch.changed().await.is_err() {
                    return;
                }
            }
        };
        rt::timeout(timeout, leadership_ended).await.map_err(ReplicaError::from)
    }

    /// Purges the log up to the applied log index `upto`. Persists the engine first, unless that entry is already
    /// durable in it.
    ///
    /// # Errors
    ///
    /// The replica has stopped, or the engine was not durable within [`PURGE_TIMEOUT`].
    #[boxed]
    pub async fn purge_log(&self, upto: LogIndex) -> Result<(), ReplicaError> {
        let trigger = self.raft.trigger();
        let mut durable = self.durable.clone();
        if *durable.borrow() < Some(upto) {
            trigger.snapshot().await?;
            let reached = durable.wait_for(|durable| *durable >= Some(upto));
            let reached = rt::timeout(PURGE_TIMEOUT, reached).await?;
            reached.map_err(|_| ReplicaError::Closed)?;
        }
        // openraft purges only entries that it knows to be covered by a snapshot.
        let covered =
            |m: &openraft::RaftMetrics<Config>| m.snapshot.is_some_and(|id| id.index >= upto.0);
        let wait = self.raft.wait(Some(PURGE_TIMEOUT));
        wait.metrics(covered, "the log is covered").await?;
        trigger.purge_log(self.holds.purge_limit(upto.0)).await.map_err(ReplicaError::from)
    }

    /// Triggers a persist of the engine, which otherwise happens every few thousand entries.
    #[boxed]
    pub async fn trigger_persist(&self) {
        // A replica that has stopped has nothing to persist.
        let _ = self.raft.trigger().snapshot().await;
    }

    /// Starts an election immediately if this replica is the only voter, instead of waiting for an election timeout.
    pub async fn elect_if_alone(&self) {
        let status = self.status();
        if status.voters == [self.node] && status.leader_term.is_none() {
            let _ = self.elect().await;
        }
    }

    /// Starts an election immediately.
    #[boxed]
    pub async fn elect(&self) -> Result<(), ReplicaError> {
        if !self.election_guard.allows_elections() {
            return Err(ReplicaError::CatchingUp);
        }
        self.raft.trigger().elect(true).await.map_err(ReplicaError::from)
    }

    /// Suspends or resumes this replica's elections and heartbeats. A suspended replica still responds to messages.
    pub fn suspend_timers(&self, is_suspended: bool) {
        self.ticks.suspend_timers(is_suspended);
    }

    /// Persists the engine and purges the log up to `applied`, so that no entry is replayed when the group
    /// is next opened. A member that is not known to have that entry then needs a snapshot.
    ///
    /// # Errors
    ///
    /// As [`Group::purge_log`].
    #[boxed]
    pub async fn persist_and_purge(&self, applied: LogIndex) -> Result<(), ReplicaError> {
        self.purge_log(applied).await?;
        let is_purged =
            |m: &openraft::RaftMetrics<Config>| m.purged.is_some_and(|id| id.index >= applied.0);
        let wait = self.raft.wait(Some(PURGE_TIMEOUT));
        wait.metrics(is_purged, "the log is purged").await.map(drop).map_err(ReplicaError::from)
    }

    /// Stops the replica and retains its log state in memory, so that this process can reopen it.
    ///
    /// # Errors
    ///
    /// Fails if the log can no longer be written, in which case the process exits.
    #[boxed]
    pub async fn close_for_sleep(&self) -> Result<(), LogError> {
        self.shutdown().await;
        self.log.close_for_sleep().await
    }

    /// Stops the replica. Its state does not change afterwards, and its log is kept.
    #[boxed]
    pub async fn shutdown(&self) {
        self.read_lease.close();
        let _ = self.raft.shutdown().await;
        self.machine.close().await;
    }

    /// The purge point and the last entry of the log.
    pub fn log_bounds(&self) -> (Option<LogId>, Option<LogId>) {
        (self.log.purged(), self.log.last())
    }
}

#[cfg(test)]
pub(crate) mod tests;
