//! Three replicas over real log files and an in-process network.

use super::*;
use crate::codec::Request;
use crate::log::LogOptions as WriterOptions;
use crate::log::NodeLog;
use crate::machine::StateMachine;
use crate::machine::{Applied as Position, Committed, Content, MachineError};
use crate::network::{NetworkFuture, SendError};
use crate::snapshot::Chunks;
use crate::timing::Timing;
use crate::types::{Entry, Membership, Vote, log_id};
use meridian_storage::{RealDisk, SegmentedLog};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

/// Keeps the applied commands in order.
#[derive(Clone, Default)]
pub(crate) struct Journal {
    shared: Arc<Mutex<(Vec<Bytes>, Position)>>,
}

impl StateMachine for Journal {
    fn applied(&self) -> Position {
        self.shared.lock().unwrap().1.clone()
    }

    fn apply(&mut self, entries: &[Committed]) -> Result<Vec<Vec<u8>>, MachineError> {
        let mut shared = self.shared.lock().unwrap();
        for entry in entries {
            shared.1.advance(entry);
            if let Content::Command(command) = &entry.content {
                shared.0.push(command.clone());
            }
        }
        Ok(entries.iter().map(|entry| entry.index.0.to_be_bytes().to_vec()).collect())
    }

    fn persist(&self) -> Box<dyn FnOnce() -> Result<(), MachineError> + Send> {
        Box::new(|| Ok(()))
    }

    fn chunks(&self) -> Result<Chunks, MachineError> {
        Ok(Box::new(self.shared.lock().unwrap().0.clone().into_iter().map(Ok)))
    }

    fn install(&mut self, chunks: Chunks, applied: &Position) -> Result<(), MachineError> {
        let commands = chunks.collect::<Result<_, _>>().map_err(|e| MachineError(e.to_string()))?;
        *self.shared.lock().unwrap() = (commands, applied.clone());
        Ok(())
    }
}

#[derive(Default)]
struct Wires {
    groups: Mutex<BTreeMap<NodeId, Group>>,
    /// How long a message of [`LARGE`] bytes and more is on its way.
    slow: Mutex<Duration>,
    /// Whether the logs that are opened from now on take [`SLOW_SYNC`] for each sync.
    has_slow_syncs: Mutex<bool>,
    /// How long the receivers of snapshots took to respond.
    installs: Mutex<Vec<Duration>>,
}

const SLOW_SYNC: Duration = Duration::from_millis(200);

const LARGE: usize = 64 * 1024;

impl Wires {
    fn target(&self, to: NodeId) -> Result<Group, SendError> {
        let group = self.groups.lock().unwrap().get(&to).cloned();
        group.ok_or_else(|| SendError::Unreachable(format!("node {to} is down")))
    }
}

impl Network for Wires {
    fn call(
        &self,
        to: NodeId,
        _group: GroupId,
        message: Bytes,
        timeout: Duration,
    ) -> NetworkFuture<'_, Bytes> {
        let slow = if message.len() < LARGE { Duration::ZERO } else { *self.slow.lock().unwrap() };
        crate::network::with_timeout(timeout, async move {
            // Dropped meanwhile, it never arrives.
            meridian_runtime::sleep(slow).await;
            self.target(to)?
                .handle(&message)
                .await
                .map_err(|error| SendError::NoResponse(error.to_string()))
        })
    }

    fn transfer(
        &self,
        to: NodeId,
        _group: GroupId,
        header: Bytes,
        chunks: Chunks,
    ) -> NetworkFuture<'_, Bytes> {
        Box::pin(async move {
            let began = meridian_runtime::now();
            let response = self.target(to)?.handle_snapshot(&header, chunks).await;
            self.installs.lock().unwrap().push(began.elapsed());
            response.map_err(|error| SendError::NoResponse(error.to_string()))
        })
    }
}

type Applied = Arc<Mutex<(Vec<Bytes>, Position)>>;

async fn open(node: u64, dir: &Path, wires: &Arc<Wires>) -> (Group, Applied) {
    let disk = RealDisk::open(&dir.join(node.to_string())).unwrap();
    let (log, found) = SegmentedLog::open(Arc::new(disk), Default::default()).unwrap();
    let slow_sync: Arc<dyn Fn() -> Duration + Send + Sync> = Arc::new(|| SLOW_SYNC);
    let simulated_sync = wires.has_slow_syncs.lock().unwrap().then_some(slow_sync);
    let options = WriterOptions { fatal: Arc::new(|reason| panic!("{reason}")), simulated_sync };
    let machine = Journal::default();
    let shared = Arc::clone(&machine.shared);
    let group = Group::open(GroupOptions {
        node: NodeId(node),
        group: GroupId::Region,
        log: NodeLog::start(log, found, options),
        network: Arc::clone(wires) as Arc<dyn Network>,
        machine: Box::new(machine),
        timing: Timing::REGIONAL,
    })
    .await
    .unwrap();
    wires.groups.lock().unwrap().insert(NodeId(node), group.clone());
    (group, shared)
}

/// The replicas of a new group.
async fn three(dir: &Path, wires: &Arc<Wires>) -> Vec<(Group, Applied)> {
    let mut replicas = Vec::new();
    for node in 1..=3 {
        replicas.push(open(node, dir, wires).await);
    }
    replicas[0].0.initialize(&[NodeId(1), NodeId(2), NodeId(3)]).await.unwrap();
    replicas
}

async fn leader_of(groups: &[&Group]) -> usize {
    let deadline = meridian_runtime::now() + Duration::from_secs(20);
    loop {
        if let Some(at) = groups.iter().position(|g| g.leader_term().is_some()) {
            return at;
        }
        assert!(meridian_runtime::now() < deadline, "no leader");
        meridian_runtime::sleep(Duration::from_millis(20)).await;
    }
}

/// A new leader refuses until a quorum has answered it: ask until it takes the command. `None` when
/// it was replaced before.
async fn accepted(group: &Group, command: &'static [u8]) -> Option<()> {
    let deadline = meridian_runtime::now() + Duration::from_secs(20);
    while let Some(term) = group.leader_term() {
        let done = group.propose(Bytes::from_static(command)).await;
        if !matches!(done, Err(ProposeError::NotLeader { .. })) {
            return taken(group, term, done).await;
        }
        assert!(meridian_runtime::now() < deadline, "never accepted");
        meridian_runtime::sleep(Duration::from_millis(20)).await;
    }
    None
}

/// `None` when a proposal was refused, or its outcome is unknown, which it may be only after an
/// election.
async fn taken(group: &Group, term: u64, done: Result<Proposed, ProposeError>) -> Option<()> {
    match done {
        Ok(_) => return Some(()),
        Err(ProposeError::NotLeader { .. }) => {}
        Err(ProposeError::Unknown) => {
            until("the term has ended", || group.status().term != term).await;
        }
        Err(error) => panic!("{error}"),
    }
    None
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = meridian_runtime::now() + Duration::from_secs(20);
    while !holds() {
        assert!(meridian_runtime::now() < deadline, "never: {what}");
        meridian_runtime::sleep(Duration::from_millis(20)).await;
    }
}

fn commands(applied: &Applied) -> Vec<Bytes> {
    applied.lock().unwrap().0.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_survives_its_leader_and_a_restart() {
    // A machine that stands still makes a leader refuse or a group elect: then another is tried.
    for _ in 0..20 {
        let dir = tempfile::tempdir().unwrap();
        let wires = Arc::new(Wires::default());
        if survives(dir.path(), &wires).await.is_some() {
            return;
        }
        let groups = std::mem::take(&mut *wires.groups.lock().unwrap());
        for group in groups.values() {
            group.shutdown().await;
        }
    }
    panic!("no leader led for long enough");
}

/// `None` when a leader did not lead for long enough, through no doing of the test.
async fn survives(dir: &Path, wires: &Arc<Wires>) -> Option<()> {
    let mut replicas = three(dir, wires).await;
    let groups: Vec<&Group> = replicas.iter().map(|r| &r.0).collect();
    let leader = leader_of(&groups).await;
    accepted(&replicas[leader].0, b"first").await?;
    let term = replicas[leader].0.leader_term()?;
    let mut proposals = Vec::new();
    for n in 0..100u8 {
        let command = Bytes::from(vec![n]);
        proposals.push(replicas[leader].0.propose_in_term(term, command).await.unwrap());
    }
    for proposal in proposals {
        taken(&replicas[leader].0, term, proposal.wait().await).await?;
    }
    let mut sent = vec![Bytes::from_static(b"first")];
    sent.extend((0..100u8).map(|n| Bytes::from(vec![n])));
    assert_eq!(commands(&replicas[leader].1), sent, "in the order of the calls");

    let old = NodeId(leader as u64 + 1);
    wires.groups.lock().unwrap().remove(&old);
    replicas[leader].0.shutdown().await;
    let rest: Vec<&(Group, Applied)> =
        replicas.iter().enumerate().filter(|(i, _)| *i != leader).map(|(_, r)| r).collect();
    let next = leader_of(&[&rest[0].0, &rest[1].0]).await;
    accepted(&rest[next].0, b"after").await?;
    rest[next].0.read_barrier().await.ok()?;
    assert_eq!(commands(&rest[next].1).len(), 102);
    drop(rest);

    let (again, applied) = open_again(replicas.remove(leader).0, old, dir, wires).await;
    until("the old leader catches up", || commands(&applied).len() == 102).await;
    assert!(again.status().running);
    Some(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_control_group_knows_its_last_command_again_without_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let mut replicas = three(dir.path(), &wires).await;
    let groups: Vec<&Group> = replicas.iter().map(|r| &r.0).collect();
    until_accepted(&groups, b"last").await;
    until("all have it", || {
        replicas.iter().all(|one| commands(&one.1).contains(&b"last"[..].into()))
    })
    .await;
    wires.groups.lock().unwrap().clear();
    for (group, _) in &replicas {
        group.shutdown().await;
    }
    let (_alone, applied) = open_again(replicas.remove(1).0, NodeId(2), dir.path(), &wires).await;
    until("it is there again", || commands(&applied).contains(&b"last"[..].into())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_the_log_cannot_hold_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let replicas = three(dir.path(), &wires).await;
    let groups: Vec<&Group> = replicas.iter().map(|replica| &replica.0).collect();
    let leader = groups[leader_of(&groups).await];
    let command = Bytes::from(vec![0; 100 << 20]);
    assert_eq!(leader.propose(command).await, Err(ProposeError::Unknown));
    until_accepted(&groups, b"next").await;
}

/// Appends membership entries, each with its term, as node 2 does that leads in term 5.
async fn append_voters(group: &Group, from: u64, memberships: &[(u64, &[u64])]) {
    let entry = |(index, (term, voters)): (u64, &(u64, &[u64]))| {
        let nodes = BTreeMap::from([(1, EmptyNode {}), (2, EmptyNode {})]);
        let members = Membership::new(vec![voters.iter().copied().collect()], nodes).unwrap();
        Entry { log_id: log_id(*term, index), payload: openraft::EntryPayload::Membership(members) }
    };
    let append = openraft::raft::AppendEntriesRequest {
        vote: Vote::new_committed(5, 2),
        prev_log_id: group.log_bounds().1,
        entries: (from..).zip(memberships).map(entry).collect(),
        leader_commit: None,
    };
    group.handle(&crate::codec::encode_request(&Request::Append(append))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_only_voter_does_not_elect_itself_while_it_catches_up() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let stays_follower = async |group: &Group| {
        group.elect_if_alone().await;
        meridian_runtime::sleep(Duration::from_millis(700)).await;
        let status = group.status();
        assert_eq!((status.voters, status.term, status.leader_term), (vec![NodeId(1)], 5, None));
    };
    let replica = open(1, dir.path(), &wires).await;
    append_voters(&replica.0, 0, &[(0, &[1])]).await;
    until("it has the entry", || replica.0.status().voters == [NodeId(1)]).await;
    stays_follower(&replica.0).await;
    wires.groups.lock().unwrap().clear();
    replica.0.shutdown().await;
    let (group, _) = open_again(replica.0, NodeId(1), dir.path(), &wires).await;
    stays_follower(&group).await;

    // The leader of the current term leaves the group to it.
    append_voters(&group, 1, &[(1, &[1, 2]), (5, &[1])]).await;
    until("it leads", || group.leader_term().is_some()).await;
}

/// Opens a node's replica again once its old process state is gone.
async fn open_again(old: Group, node: NodeId, dir: &Path, wires: &Arc<Wires>) -> (Group, Applied) {
    drop(old);
    until("the old log is let go", || RealDisk::open(&dir.join(node.to_string())).is_ok()).await;
    open(node.0, dir, wires).await
}

/// A leader refuses for a moment while a new voter has not answered yet.
async fn change_voters(group: &Group, voters: &BTreeSet<NodeId>) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(why) = group.change_voters(voters, false).await {
        assert!(Instant::now() < deadline, "{why}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_gets_a_snapshot_and_an_old_one_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let (one, applied) = open(1, dir.path(), &wires).await;
    one.initialize(&[NodeId(1)]).await.unwrap();
    leader_of(&[&one]).await;
    for n in 0..50u8 {
        one.propose(Bytes::from(vec![n])).await.unwrap();
    }
    let upto = one.status().applied.unwrap();
    one.purge_log(upto).await.unwrap();
    until("the log is purged", || one.log_bounds().0.is_some_and(|id| id.index == upto.0)).await;

    let (two, copied) = open(2, dir.path(), &wires).await;
    let both = BTreeSet::from([NodeId(1), NodeId(2)]);
    one.add_learner(NodeId(2)).await.unwrap();
    change_voters(&one, &both).await;
    until("the copy is equal", || commands(&copied) == commands(&applied)).await;

    assert!(one.step_down(Duration::from_secs(5)).await);
    let leader = leader_of(&[&two]).await;
    assert_eq!(leader, 0);
    change_voters(&two, &BTreeSet::from([NodeId(2)])).await;
    accepted(&two, b"alone").await.unwrap();
    assert_eq!(two.status().voters, [NodeId(2)]);
    assert!(two.status().learners.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_acknowledged_only_when_the_log_has_recorded_it() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let (one, _) = open(1, dir.path(), &wires).await;
    one.initialize(&[NodeId(1)]).await.unwrap();
    leader_of(&[&one]).await;
    one.propose(Bytes::from_static(b"x")).await.unwrap();
    one.persist_and_purge(one.status().applied.unwrap()).await.unwrap();

    *wires.has_slow_syncs.lock().unwrap() = true;
    let (two, _) = open(2, dir.path(), &wires).await;
    // The receiver already has the leader's vote, whose sync would delay its response too.
    let vote = crate::types::Vote::new_committed(one.status().term, 1);
    let heartbeat = openraft::raft::AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    two.raft.append_entries(heartbeat).await.unwrap().unwrap();
    one.add_learner(NodeId(2)).await.unwrap();
    until("a snapshot is installed", || !wires.installs.lock().unwrap().is_empty()).await;
    assert!(wires.installs.lock().unwrap()[0] >= SLOW_SYNC);
}

/// The log of a follower in term 4 that ends at log index 2, with uncommitted entries of term 3. Its syncs are slow.
async fn log_with_tail_of_term_3(dir: &Path) -> (NodeLog, GroupLog) {
    let disk = RealDisk::open(dir).unwrap();
    let (log, found) = SegmentedLog::open(Arc::new(disk), Default::default()).unwrap();
    let fatal = Arc::new(|reason: String| panic!("{reason}"));
    let slow_sync: Arc<dyn Fn() -> Duration + Send + Sync> = Arc::new(|| SLOW_SYNC);
    let options = WriterOptions { fatal, simulated_sync: Some(slow_sync) };
    let node_log = NodeLog::start(log, found, options);
    let recovered = node_log.recovered_state(GroupId::Region.to_u64());
    let mut log = GroupLog::open(GroupId::Region, node_log.clone(), recovered).unwrap();
    log.save_vote(&Vote::new_committed(4, 2)).await.unwrap();
    let ids = [log_id(1, 0), log_id(3, 1), log_id(3, 2)];
    let entries = ids.map(|log_id| Entry { log_id, payload: openraft::EntryPayload::Blank });
    log.blocking_append(entries).await.unwrap();
    (node_log, log)
}

/// The replica crashed after it had installed the snapshot, and before it had purged its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_tail_of_a_higher_term_is_discarded_when_the_replica_opens() {
    let dir = tempfile::tempdir().unwrap();
    let (node_log, log) = log_with_tail_of_term_3(dir.path()).await;
    log.close_for_sleep().await.unwrap();
    let machine = Journal::default();
    machine.shared.lock().unwrap().1.at = Some((2, meridian_base::LogIndex(10)));
    let options = GroupOptions {
        node: NodeId(1),
        group: GroupId::Region,
        log: node_log,
        network: Arc::new(Wires::default()),
        machine: Box::new(machine),
        timing: Timing::REGIONAL,
    };
    let group = Group::open(options).await.unwrap();
    assert_eq!(group.log_bounds(), (Some(log_id(2, 10)), Some(log_id(2, 10))));

    append_voters(&group, 11, &[(5, &[1, 2])]).await;
    assert_eq!(group.log_bounds().1, Some(log_id(5, 11)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_tail_of_a_higher_term_is_purged_durably() {
    let dir = tempfile::tempdir().unwrap();
    let (_node_log, mut log) = log_with_tail_of_term_3(dir.path()).await;
    let began = meridian_runtime::now();
    log.purge(log_id(2, 10)).await.unwrap();
    assert!(began.elapsed() >= SLOW_SYNC, "the purge did not wait for a sync");
    assert_eq!(log.last(), Some(log_id(2, 10)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_of_a_higher_term_after_the_applied_entry_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let (_node_log, mut log) = log_with_tail_of_term_3(dir.path()).await;
    log.discard_conflicting(Some(log_id(1, 0))).await;
    log.purge(log_id(1, 0)).await.unwrap();
    log.discard_conflicting(Some(log_id(1, 0))).await;
    assert_eq!(log.last(), Some(log_id(3, 2)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_on_a_slow_link_stop_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    // Five heartbeats, and more than an election timeout.
    *wires.slow.lock().unwrap() = Duration::from_millis(750);
    let replicas = three(dir.path(), &wires).await;
    let groups: Vec<&Group> = replicas.iter().map(|r| &r.0).collect();
    let holds = |applied: &Applied, wanted: &[u8]| commands(applied).iter().any(|c| c == wanted);
    for command in [&[7; LARGE][..], b"after"] {
        until_accepted(&groups, command).await;
        until("all replicas have it", || replicas.iter().all(|r| holds(&r.1, command))).await;
    }
}

/// Proposes to whoever leads until it is known to be applied.
async fn until_accepted(groups: &[&Group], command: &'static [u8]) {
    for _ in 0..20 {
        let leader = groups[leader_of(groups).await];
        if accepted(leader, command).await.is_some() {
            return;
        }
    }
    panic!("no leader led for long enough");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_for_another_term_is_refused_before_it_enters_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let (one, applied) = open(1, dir.path(), &wires).await;
    one.initialize(&[NodeId(1)]).await.unwrap();
    leader_of(&[&one]).await;
    let term = one.leader_term().unwrap();
    let proposal = one.propose_in_term(term + 1, Bytes::from_static(b"no")).await.unwrap();
    assert!(matches!(proposal.wait().await, Err(ProposeError::NotLeader { .. })));
    one.propose(Bytes::from_static(b"yes")).await.unwrap();
    assert_eq!(commands(&applied), [Bytes::from_static(b"yes")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_recovers_from_a_transfer_to_a_member_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let replicas = three(dir.path(), &wires).await;
    let [leader, asleep, down] = [0, 1, 2].map(|at| &replicas[at].0);
    asleep.suspend_timers(true);
    wires.groups.lock().unwrap().remove(&NodeId(3));
    down.shutdown().await;
    until("the only member that campaigns leads", || leader.leader_term().is_some()).await;

    let term = leader.leader_term();
    leader.hand_over(NodeId(3)).await.unwrap();
    until("it leads in a later term", || leader.leader_term() > term).await;
    assert!(accepted(leader, b"afterwards").await.is_some());
}

#[tokio::test]
async fn an_empty_replica_supports_no_leader_or_candidate_below_its_floor() {
    use openraft::raft::{AppendEntriesRequest, VoteRequest};
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let (group, _) = open(1, dir.path(), &wires).await;
    group.raise_floor(crate::EntryId { term: 3, index: 20 });
    let accepts =
        async |request| group.handle(&crate::codec::encode_request(&request)).await.is_ok();
    let append = |term| {
        let vote = Vote::new_committed(term, 2);
        let entries = Vec::new();
        Request::Append(AppendEntriesRequest {
            vote,
            prev_log_id: None,
            leader_commit: None,
            entries,
        })
    };
    let ballot = |term, index| VoteRequest::new(Vote::new(9, 2), Some(log_id(term, index)));

    assert!(!accepts(append(2)).await);
    for (term, index) in [(2, 50), (3, 19)] {
        assert!(!accepts(Request::PreVote(ballot(term, index))).await);
        assert!(!accepts(Request::Vote(ballot(term, index))).await);
    }
    let header =
        crate::codec::encode_snapshot_header(&Vote::new_committed(2, 2), &Default::default());
    let refusal = group.handle_snapshot(&header, Box::new(std::iter::empty())).await.unwrap_err();
    assert!(matches!(refusal, crate::ReplicaError::StaleLeader), "{refusal}");
    assert_eq!(group.status().term, 0);
    assert!(accepts(append(3)).await);
    assert!(accepts(Request::Vote(ballot(3, 20))).await);
}

#[tokio::test]
async fn a_replica_below_its_floor_asks_for_no_votes() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let (candidate, _) = open(1, dir.path(), &wires).await;
    let (voter, _) = open(2, dir.path(), &wires).await;
    candidate.raise_floor(crate::EntryId { term: 3, index: 20 });
    candidate.initialize(&[NodeId(1), NodeId(2)]).await.unwrap();
    rt::sleep(Duration::from_secs(1)).await;
    assert_eq!((voter.status().term, candidate.leader_term()), (0, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_voted_for_a_first_leader_without_a_log_can_start_the_group() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Arc::new(Wires::default());
    let voters = [1, 2, 3].map(NodeId);
    let request = openraft::raft::VoteRequest::new(Vote::new(1, 1), Some(log_id(0, 0)));
    let request = crate::codec::encode_request(&Request::Vote(request));
    let mut groups = Vec::new();
    for node in [2, 3] {
        let disk = RealDisk::open(&dir.path().join(node.to_string())).unwrap();
        let (log, found) = SegmentedLog::open(Arc::new(disk), Default::default()).unwrap();
        let fatal = Arc::new(|reason: String| panic!("{reason}"));
        let log = NodeLog::start(log, found, WriterOptions { fatal, simulated_sync: None });
        let open = || {
            Group::open(GroupOptions {
                node: NodeId(node),
                group: GroupId::Region,
                log: log.clone(),
                network: Arc::clone(&wires) as Arc<dyn Network>,
                machine: Box::new(Journal::default()),
                timing: Timing::REGIONAL,
            })
        };
        let group = open().await.unwrap();
        group.handle(&request).await.unwrap();
        group.initialize(&voters).await.unwrap();
        assert!(!group.is_pristine() && !group.has_entries(), "openraft has initialized it");
        group.close_with_first_entry(&voters).await.unwrap();
        let group = open().await.unwrap();
        wires.groups.lock().unwrap().insert(NodeId(node), group.clone());
        groups.push(group);
    }
    let leader = leader_of(&[&groups[0], &groups[1]]).await;
    assert_eq!(groups[leader].status().voters.len(), 3);
}
