//! Three nodes with several groups each, in simulated time.

mod commit_notices;
mod eviction;
mod lazy_wakeups;
mod lease;
mod overload;
mod read_lease;

use super::*;
use crate::codec::{Request, decode_request};
use crate::group::tests::Journal;
use crate::log::{LogOptions, NodeLog};
use crate::network::{Network, SendError, with_timeout};
use crate::snapshot::Chunks;
use crate::{GroupOptions, ProposeError};
use meridian_base::PartitionId;
use meridian_storage::SegmentedLog;
use meridian_storage::sim_disk::SimDisk;
use std::collections::BTreeSet;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const GROUPS: u64 = 4;
const ONE_WAY: Duration = Duration::from_millis(5);

#[derive(Default)]
struct World {
    groups: BTreeMap<(NodeId, GroupId), Group>,
    journals: BTreeMap<(NodeId, GroupId), Journal>,
    heartbeats: BTreeMap<NodeId, Arc<Heartbeats>>,
    /// Requests from the first node to the second are lost.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Messages of single groups, and the votes among them.
    messages: usize,
    votes: usize,
    batches: usize,
    logs: Vec<NodeLog>,
    /// The end of a stall of the first node's log.
    stalled_until: Option<rt::Instant>,
    evicted: Option<NodeId>,
    is_without_leases: bool,
    /// Added to the requests of the first node.
    delay: Duration,
    /// Since when, and at which interval, the nodes get a processor to read their requests.
    bursts: Option<(rt::Instant, Duration)>,
    /// Added to the messages of single groups.
    append_delay: Duration,
    /// Added to the responses of a node to those messages.
    response_delays: BTreeMap<NodeId, Duration>,
}

#[derive(Clone, Default)]
struct Cluster(Arc<Mutex<World>>);

struct Port(NodeId, Cluster);

impl Port {
    async fn travel(&self, to: NodeId) {
        let delay = if self.0 == NODES[0] { self.1.world().delay } else { Duration::ZERO };
        rt::sleep(ONE_WAY + delay).await;
        let bursts = self.1.world().bursts;
        if let Some((since, interval)) = bursts {
            let past = since.elapsed().div_duration_f64(interval).floor();
            rt::sleep_until(since + interval.mul_f64(past + 1.0)).await;
        }
        if self.1.world().cut.contains(&(self.0, to)) {
            std::future::pending::<()>().await;
        }
    }
}

impl Network for Port {
    fn call(
        &self,
        to: NodeId,
        id: GroupId,
        message: Bytes,
        timeout: Duration,
    ) -> NetworkFuture<'_, Bytes> {
        with_timeout(timeout, async move {
            let is_vote = matches!(decode_request(&message), Ok(Request::PreVote(_)));
            self.1.world().messages += 1;
            self.1.world().votes += usize::from(is_vote);
            let delay = self.1.world().append_delay;
            if !delay.is_zero() {
                rt::sleep(delay).await;
            }
            let port = Port(self.0, self.1.clone());
            let delay = self.1.world().response_delays.get(&to).copied();
            let exchange = async move {
                port.travel(to).await;
                let group = port.1.world().groups[&(to, id)].clone();
                let response = group.handle(&message).await;
                rt::sleep(ONE_WAY + delay.unwrap_or_default()).await;
                response.map_err(|error| SendError::NoResponse(error.to_string()))
            };
            match delay {
                // As on a real network, only the response then wakes the caller.
                Some(_) => rt::spawn(exchange).await.unwrap(),
                None => exchange.await,
            }
        })
    }

    fn transfer(&self, _: NodeId, _: GroupId, _: Bytes, _: Chunks) -> NetworkFuture<'_, Bytes> {
        unreachable!("no log is purged")
    }

    fn delays_campaigns(&self) -> bool {
        self.1.world().evicted == Some(self.0)
    }
}

impl HeartbeatNetwork for Port {
    fn send(&self, to: NodeId, batch: Bytes, _: Duration) -> NetworkFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            self.1.world().batches += 1;
            self.travel(to).await;
            let heartbeats = self.1.world().heartbeats.get(&to).cloned();
            let response = heartbeats.map(|heartbeats| heartbeats.handle(self.0, &batch).unwrap());
            rt::sleep(ONE_WAY).await;
            Ok(response)
        })
    }
}

async fn pass(ms: u64) {
    rt::sleep(Duration::from_millis(ms)).await;
}

impl Cluster {
    /// Node 1 leads all groups. Only the first `batching` nodes support batches.
    async fn start(batching: u64) -> Cluster {
        let cluster = Cluster::default();
        for node in NODES {
            let disk = Arc::new(SimDisk::new("log"));
            let (log, found) = SegmentedLog::open(disk, Default::default()).unwrap();
            let fatal = Arc::new(|reason: String| panic!("{reason}"));
            let faulty = cluster.clone();
            let sync = move || {
                let until = faulty.world().stalled_until.filter(|_| node == NODES[0]);
                until.map_or(Duration::ZERO, |until| until.saturating_duration_since(rt::now()))
            };
            let options = LogOptions { fatal, simulated_sync: Some(Arc::new(sync)) };
            let log = NodeLog::start(log, found, options);
            cluster.world().logs.push(log.clone());
            let port = Arc::new(Port(node, cluster.clone()));
            let settings = cluster.clone();
            let uses_leases = Box::new(move || !settings.world().is_without_leases);
            let heartbeats = Heartbeats::new(port, Timing::REGIONAL, Arc::default(), uses_leases);
            for id in (16..16 + GROUPS).map(|id| GroupId::Partition(PartitionId(id))) {
                heartbeats.add(&cluster.open(node, id, log.clone()).await);
            }
            if node.0 <= batching {
                cluster.world().heartbeats.insert(node, heartbeats);
            }
        }
        for group in cluster.groups(1) {
            group.initialize(&NODES).await.unwrap();
        }
        pass(2000).await;
        cluster.assert_first_leaders();
        cluster
    }

    async fn open(&self, node: NodeId, id: GroupId, log: NodeLog) -> Group {
        let machine = Box::new(self.world().journals.entry((node, id)).or_default().clone());
        let network = Arc::new(Port(node, self.clone()));
        let timing = Timing::REGIONAL;
        let options = GroupOptions { node, group: id, log, network, machine, timing };
        let group = Group::open(options).await.unwrap();
        self.world().groups.insert((node, id), group.clone());
        group
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap()
    }

    fn groups(&self, node: u64) -> Vec<Group> {
        let world = self.world();
        let own = world.groups.iter().filter(|((at, _), _)| at.0 == node);
        own.map(|(_, group)| group.clone()).collect()
    }

    fn cut(&self, links: &[(u64, u64)]) {
        self.world().cut = links.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
    }

    fn assert_first_leaders(&self) {
        assert!(self.groups(1).iter().all(|group| group.leader_term() == Some(1)));
    }

    /// The messages of single groups, and the batches, that are sent during `work`.
    async fn traffic(&self, work: impl Future<Output = ()>) -> (usize, usize) {
        let count = || {
            let world = self.world();
            (world.messages, world.batches)
        };
        let before = count();
        work.await;
        (count().0 - before.0, count().1 - before.1)
    }
}

const ISOLATED: [(u64, u64); 4] = [(1, 2), (1, 3), (2, 1), (3, 1)];

fn simulate<F: Future<Output = ()> + Send + 'static>(batching: u64, test: fn(Cluster) -> F) {
    for seed in 0..5 {
        rt::start_simulation(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.spawn(rt::run_scheduler());
        let run = async move { test(Cluster::start(batching).await).await };
        let outcome = runtime.block_on(async { rt::spawn(run).await });
        drop(runtime);
        assert!(rt::stop_simulation().is_empty() && outcome.is_ok(), "seed {seed}");
    }
}

#[test]
fn idle_groups_share_one_message_per_peer_and_a_write_takes_one_round_trip() {
    simulate(3, |cluster| async move {
        for _ in 0..3 {
            assert_eq!(cluster.traffic(pass(3000)).await, (0, 2 * 20));
            let began = rt::now();
            cluster.groups(1)[0].propose(Bytes::from_static(b"write")).await.unwrap();
            assert!(began.elapsed() < 3 * ONE_WAY, "{:?}", began.elapsed());
            pass(600).await;
        }
        cluster.assert_first_leaders();
        assert_eq!(cluster.groups(3)[0].applied(), cluster.groups(1)[0].applied());
    });
}

#[test]
fn a_leader_whose_round_trips_exceed_the_heartbeat_interval_confirms_reads() {
    simulate(3, |cluster| async move {
        cluster.world().delay = Duration::from_millis(190);
        for _ in 0..5 {
            pass(700).await;
            let group = &cluster.groups(1)[0];
            rt::timeout(Duration::from_millis(500), group.read_barrier()).await.unwrap().unwrap();
        }
        cluster.assert_first_leaders();
    });
}

#[test]
fn a_write_does_not_wake_the_watchers_of_a_follower() {
    simulate(3, |cluster| async move {
        let mut watch = cluster.groups(2)[0].watch();
        watch.changed().await.unwrap();
        cluster.groups(1)[0].propose(Bytes::new()).await.unwrap();
        assert!(rt::timeout(Duration::from_secs(1), watch.changed()).await.is_err());
        cluster.groups(1)[0].hand_over(NodeId(3)).await.unwrap();
        rt::timeout(Duration::from_secs(1), watch.changed()).await.unwrap().unwrap();
    });
}

#[test]
fn a_removed_leader_hands_over_and_steps_down_even_if_nobody_takes_over() {
    simulate(3, |cluster| async move {
        let others = BTreeSet::from([NODES[1], NODES[2]]);
        let leaders = |at: usize| {
            (1..=3)
                .filter(|node| cluster.groups(*node)[at].leader_term().is_some())
                .collect::<Vec<_>>()
        };
        cluster.groups(1)[0].change_voters(&others, false).await.unwrap();
        pass(400).await;
        assert!(leaders(0).iter().any(|node| *node != 1), "before any election timeout");

        let removed = &cluster.groups(1)[1];
        removed.change_voters(&others, false).await.unwrap();
        cluster.cut(&ISOLATED);
        pass(400).await;
        assert!(removed.status().matched.is_empty(), "it still replicates");
    });
}

#[test]
fn followers_campaign_after_the_lease_and_an_election_timeout() {
    simulate(3, |cluster| async move {
        let votes = cluster.world().votes;
        cluster.cut(&ISOLATED);
        pass(640).await;
        assert_eq!(cluster.world().votes, votes);
        pass(370).await;
        assert!(cluster.world().votes >= votes + 2 * GROUPS as usize);
        // A split vote takes another timeout.
        pass(2000).await;
        let successors = [2, 3].into_iter().flat_map(|node| cluster.groups(node));
        assert_eq!(successors.filter(|group| group.leader_term().is_some()).count() as u64, GROUPS);
        cluster.cut(&[]);
        pass(2000).await;
        assert!(cluster.groups(1).iter().all(|group| group.leader_term().is_none()));
        assert_eq!(cluster.traffic(pass(2000)).await.0, 0);
    });
}

#[test]
fn an_isolated_leader_confirms_no_read_and_accepts_no_write_after_its_lease() {
    simulate(3, |cluster| async move {
        let groups = cluster.groups(1);
        cluster.cut(&ISOLATED);
        pass(200).await;
        // The first write renews the lease locally, while a read is pending or just before one.
        let read = |group: Group| rt::spawn(async move { group.read_barrier().await });
        let write = async |group: &Group| group.propose_in_term(1, Bytes::new()).await;
        write(&groups[0]).await.unwrap();
        let reads = [read(groups[0].clone()), read(groups[1].clone())];
        let second = groups[1].clone();
        let third = groups[2].clone();
        rt::spawn(async move { second.propose_in_term(1, Bytes::new()).await.map(drop) });
        let batched = rt::spawn(async move { third.batched_read_barrier().await });
        pass(310).await;
        assert_eq!(write(&groups[0]).await.err(), Some(ProposeError::NotLeader { hint: None }));
        let refused = groups[3].propose(Bytes::new()).await;
        assert_eq!(refused, Err(ProposeError::NotLeader { hint: None }));
        for read in reads {
            assert!(read.await.unwrap().is_err());
        }
        assert!(!batched.await.unwrap());
    });
}

#[test]
fn a_member_that_cannot_hear_the_leader_does_not_depose_it() {
    simulate(3, |cluster| async move {
        let votes = cluster.world().votes;
        cluster.cut(&[(1, 3)]);
        pass(5000).await;
        assert!(cluster.world().votes > votes);
        cluster.assert_first_leaders();
        cluster.groups(1)[0].propose(Bytes::new()).await.unwrap();
        cluster.cut(&[]);
        pass(10_000).await;
        cluster.assert_first_leaders();
        assert_eq!(cluster.groups(3)[0].applied(), cluster.groups(1)[0].applied());
        assert_eq!(cluster.traffic(pass(2000)).await.0, 0);
    });
}

#[test]
fn a_member_without_batches_receives_the_heartbeats_of_each_group() {
    simulate(2, |cluster| async move {
        let votes = cluster.world().votes;
        assert!(cluster.traffic(pass(3000)).await.0 >= 15 * GROUPS as usize);
        assert_eq!(cluster.world().votes, votes);
    });
}

#[test]
fn idle_groups_share_the_confirmation_of_their_leadership() {
    simulate(3, |cluster| async move {
        let groups = cluster.groups(1);
        let confirm = async {
            let barriers = groups.iter().map(Group::batched_read_barrier);
            assert_eq!(futures_util::future::join_all(barriers).await, [true; GROUPS as usize]);
        };
        let (messages, batches) = cluster.traffic(confirm).await;
        assert!(messages == 0 && batches <= 4, "{messages}, {batches}");
        assert!(!cluster.groups(2)[0].batched_read_barrier().await);
    });
}

#[test]
fn a_member_that_was_asked_for_its_vote_confirms_no_earlier_term() {
    simulate(3, |cluster| async move {
        cluster.cut(&[(1, 3)]);
        let vote = crate::types::Vote::new(2, 3);
        let last_log_id = None;
        let leadership_transfer_from = Some(crate::types::Vote::new_committed(1, 1));
        let request = openraft::raft::VoteRequest { vote, last_log_id, leadership_transfer_from };
        assert_eq!(
            cluster.groups(2)[0]
                .participant()
                .vote_if_refusing(&request, crate::types::VoteKind::Binding),
            None
        );
        assert!(!cluster.groups(1)[0].batched_read_barrier().await);
        assert!(cluster.groups(1)[1].batched_read_barrier().await);
    });
}

#[test]
fn an_idle_group_transfers_its_leadership_at_once() {
    simulate(3, |cluster| async move {
        cluster.groups(1)[0].hand_over(NodeId(2)).await.unwrap();
        pass(50).await;
        assert_eq!(cluster.groups(2)[0].leader_term(), Some(2));
        pass(1000).await;
        assert_eq!(cluster.traffic(pass(3000)).await.0, 0);
        assert_eq!(cluster.groups(2)[0].leader_term(), Some(2));
    });
}
