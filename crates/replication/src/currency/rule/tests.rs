//! Regions of one node each, which exchange reports every 100 ms and can prove a gap at once.

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];
const STEP: Duration = Duration::from_millis(100);
const STALE_WAIT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Region {
    tracker: Option<Tracker>,
    last_write: Option<Duration>,
    received: BTreeMap<usize, Duration>,
    heard: BTreeMap<usize, Duration>,
    reachable_peers: usize,
}

struct Cluster {
    now: Duration,
    regions: Vec<Region>,
    stale_wait: Option<Duration>,
    down: BTreeSet<usize>,
    isolated: BTreeSet<usize>,
    without_majority: BTreeSet<usize>,
    lost: BTreeSet<usize>,
    /// The regions that have not confirmed the global state.
    unconfirmed: BTreeSet<usize>,
    writers: BTreeSet<usize>,
    /// While it is set, no proof succeeds.
    has_backlog: bool,
}

impl Cluster {
    fn new(regions: usize) -> Cluster {
        let mut cluster = Cluster {
            now: Duration::ZERO,
            regions: (0..regions).map(|_| Region::default()).collect(),
            stale_wait: Some(STALE_WAIT),
            down: BTreeSet::new(),
            isolated: BTreeSet::new(),
            without_majority: BTreeSet::new(),
            lost: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            writers: BTreeSet::new(),
            has_backlog: false,
        };
        cluster.run(1);
        assert_eq!(cluster.states(), "C".repeat(regions), "a cold start needs no wait");
        cluster
    }

    fn links(&self, one: usize, other: usize) -> bool {
        one != other
            && [one, other].iter().all(|it| !self.down.contains(it) && !self.isolated.contains(it))
    }

    fn view(&self, at: usize) -> View {
        let region = &self.regions[at];
        let others = || (0..self.regions.len()).filter(|other| *other != at);
        let is_absent = |other: usize| {
            self.now > region.heard.get(&other).copied().unwrap_or_default() + ABSENCE
        };
        let origin = |other: usize| Origin {
            number: other as u16,
            is_absent: is_absent(other),
            is_mostly_absent: is_absent(other) || self.without_majority.contains(&other),
            is_reachable: self.links(at, other),
            is_lost: self.lost.contains(&other),
            is_excused: self.lost.contains(&other) && !self.unconfirmed.contains(&at),
            covered_by: others().filter(|it| *it != other).map(|it| NAMES[it].to_owned()).collect(),
            last_change: region.received.get(&other).copied(),
        };
        View {
            now: self.now,
            name: NAMES[at].to_owned(),
            number: at as u16,
            has_majority: !self.without_majority.contains(&at),
            reachable_peers: region.reachable_peers,
            takes_traffic: !self.lost.contains(&at),
            is_lost: self.lost.contains(&at),
            last_request: region.last_write,
            last_write: region.last_write,
            origins: others().map(|other| (NAMES[other].to_owned(), origin(other))).collect(),
        }
    }

    fn crash(&mut self, at: usize) {
        self.down.insert(at);
        self.regions[at] = Region::default();
    }

    /// Restarts a node beside a peer that keeps running, and that has received no change itself.
    fn restart_beside_peer(&mut self, at: usize) {
        self.regions[at].received.clear();
        self.observe(at);
        let peers = vec![self.tracker(at).report(NAMES[at], self.now)];
        let mut restarted = Tracker::new(self.stale_wait, self.view(at));
        restarted.receive(&Reports { asked_at: self.now, peers, ..Reports::default() });
        self.regions[at].tracker = Some(restarted);
    }

    fn run(&mut self, seconds: u32) -> &mut Self {
        for _ in 0..10 * seconds {
            self.now += STEP;
            let running: Vec<usize> =
                (0..self.regions.len()).filter(|at| !self.down.contains(at)).collect();
            running.iter().for_each(|at| self.observe(*at));
            running.iter().for_each(|at| self.exchange(*at));
        }
        self
    }

    fn observe(&mut self, at: usize) {
        if self.writers.contains(&at) {
            self.regions[at].last_write = Some(self.now);
        }
        for other in 0..self.regions.len() {
            if self.links(at, other) {
                self.regions[at].heard.insert(other, self.now);
                if self.writers.contains(&other) {
                    self.regions[at].received.insert(other, self.now);
                }
            }
        }
        let view = self.view(at);
        match &mut self.regions[at].tracker {
            Some(tracker) => tracker.observe(view),
            none => *none = Some(Tracker::new(self.stale_wait, view)),
        }
    }

    fn exchange(&mut self, at: usize) {
        let mut reports = Reports { asked_at: self.now, ..Reports::default() };
        for other in (0..self.regions.len()).filter(|other| self.links(at, *other)) {
            let report = self.tracker(other).report(NAMES[at], self.now);
            reports.origins.insert(NAMES[other].to_owned(), vec![report]);
        }
        let tracker = self.regions[at].tracker.as_mut().unwrap();
        if tracker.needs_reports() {
            tracker.receive(&reports);
        }
        for proof in tracker.wanted_proofs().iter().filter(|_| !self.has_backlog) {
            tracker.record_proof(proof, self.now);
        }
    }

    /// Completes one proof regardless of the backlog.
    fn prove(&mut self, at: usize, origin: &str) {
        let proof = WantedProof { origin: origin.to_owned(), needs_relays: false };
        self.regions[at].tracker.as_mut().unwrap().record_proof(&proof, self.now);
    }

    fn tracker(&self, at: usize) -> &Tracker {
        self.regions[at].tracker.as_ref().unwrap()
    }

    /// A letter for each region: Current, Stale, Behind, or a dash while it is down.
    fn states(&self) -> String {
        let letter = |region: &Region| match region.tracker.as_ref().map(|it| it.currency) {
            Some(Currency::Current) => 'C',
            Some(Currency::MayBeStale) => 'S',
            Some(Currency::CatchingUp) => 'B',
            None => '-',
        };
        self.regions.iter().map(letter).collect()
    }
}

#[test]
fn a_restarted_region_waits_for_its_backlog_and_the_survivor_never_stops() {
    let mut cluster = Cluster::new(2);
    cluster.crash(0);
    cluster.writers.insert(1);
    assert_eq!(cluster.run(30).states(), "-C");
    cluster.has_backlog = true;
    cluster.down.clear();
    assert_eq!(cluster.run(60).states(), "BC");
    cluster.has_backlog = false;
    assert_eq!(cluster.run(1).states(), "CC");
    assert!(!cluster.tracker(0).needs_reports() && !cluster.tracker(1).needs_reports());
}

#[test]
fn a_paused_region_waits_like_a_restarted_one() {
    let mut cluster = Cluster::new(2);
    cluster.down.insert(0);
    cluster.run(3).has_backlog = true;
    cluster.down.clear();
    assert_eq!(cluster.run(1).states(), "BC");
}

#[test]
fn after_a_partition_only_the_region_without_traffic_stops() {
    for (writers, expected) in
        [(vec![1], "BC"), (vec![0], "CB"), (vec![0, 1], "CC"), (vec![], "CC")]
    {
        let mut cluster = Cluster::new(2);
        cluster.isolated.insert(0);
        cluster.writers.extend(&writers);
        assert_eq!(cluster.run(30).states(), "CC", "either could be the survivor");
        let kept_serving =
            [0, 1].map(|at| cluster.tracker(at).assessment().reported.has_kept_serving);
        assert_eq!(kept_serving, [0, 1].map(|at| writers.contains(&at)));
        cluster.has_backlog = true;
        cluster.isolated.clear();
        assert_eq!(cluster.run(30).states(), expected, "writers {writers:?}");
    }
}

#[test]
fn a_region_stops_if_its_traffic_left_during_the_partition() {
    let mut cluster = Cluster::new(2);
    cluster.isolated.insert(0);
    cluster.writers.insert(0);
    cluster.run(10).writers = [1].into();
    cluster.run(30).has_backlog = true;
    cluster.isolated.clear();
    assert_eq!(cluster.run(1).states(), "BC");
    assert!(!cluster.tracker(0).assessment().reported.has_kept_serving);
}

#[test]
fn a_region_that_starts_alone_serves_after_the_wait_unless_it_needs_an_operator() {
    for (stale_wait, expected) in [(Some(STALE_WAIT), "S-"), (None, "B-")] {
        let mut cluster = Cluster::new(2);
        cluster.stale_wait = stale_wait;
        cluster.crash(0);
        cluster.crash(1);
        cluster.down.remove(&0);
        assert_eq!(cluster.run(9).states(), "B-");
        assert_eq!(cluster.run(2).states(), expected);
        cluster.lost.insert(1);
        assert_eq!(cluster.run(1).states(), "C-");
    }
}

#[test]
fn two_regions_that_cannot_catch_up_do_not_wait_for_each_other() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|at| cluster.crash(at));
    cluster.down = [0].into();
    cluster.has_backlog = true;
    assert_eq!(cluster.run(11).states(), "-SB", "the older region is chosen");
    cluster.has_backlog = false;
    assert_eq!(cluster.run(1).states(), "-SS");
    cluster.down.clear();
    assert_eq!(cluster.run(1).states(), "CCC");
}

#[test]
fn a_current_region_vouches_for_a_third_one_unless_that_wrote_meanwhile() {
    for (writer, expected) in [(1, "CC-"), (2, "BC-")] {
        let mut cluster = Cluster::new(3);
        cluster.crash(0);
        cluster.writers.insert(writer);
        cluster.run(10).crash(2);
        cluster.run(10).down.remove(&0);
        assert_eq!(cluster.run(60).states(), expected, "writer {writer}");
    }
}

#[test]
fn a_survivor_that_lost_its_record_of_a_dead_regions_writes_does_not_vouch_for_it() {
    for case in ["rolling restart", "stopped node", "restart before the death"] {
        let mut cluster = Cluster::new(3);
        cluster.regions[1].reachable_peers = 2;
        cluster.crash(0);
        cluster.writers.insert(2);
        cluster.run(10).writers.clear();
        if case == "restart before the death" {
            cluster.crash(1);
            cluster.down.remove(&1);
        }
        cluster.run(5).crash(2);
        cluster.run(5);
        if case == "rolling restart" {
            for _ in 0..3 {
                cluster.restart_beside_peer(1);
                cluster.run(5);
            }
        } else if case == "stopped node" {
            cluster.regions[1].reachable_peers = 1;
            cluster.regions[1].received.clear();
        }
        assert_eq!(cluster.run(5).states(), "-C-", "{case}");
        cluster.down.remove(&0);
        assert_eq!(cluster.run(60).states(), "BC-", "{case}");
        cluster.lost.insert(2);
        assert_eq!(cluster.run(1).states(), "CC-", "{case}");
    }
}

#[test]
fn a_partitioned_region_awaits_the_writes_that_the_survivor_has_forgotten() {
    for case in ["full restart", "rolling restart", "stopped node"] {
        let mut cluster = Cluster::new(2);
        cluster.regions[1].reachable_peers = 2;
        cluster.isolated.insert(0);
        cluster.writers.insert(1);
        cluster.run(10).writers.clear();
        cluster.regions[1].last_write = None;
        if case == "full restart" {
            cluster.crash(1);
            cluster.down.clear();
        } else if case == "rolling restart" {
            cluster.restart_beside_peer(1);
        } else {
            cluster.regions[1].reachable_peers = 1;
        }
        cluster.run(15).has_backlog = true;
        cluster.isolated.clear();
        let expected = if case == "full restart" { "BS" } else { "BC" };
        assert_eq!(cluster.run(30).states(), expected, "{case}");
        cluster.has_backlog = false;
        assert_eq!(cluster.run(1).states(), "CC", "{case}");
    }
}

#[test]
fn an_idle_region_awaits_the_backlog_of_a_survivor_that_was_down_when_the_partition_ended() {
    for (has_clients, expected) in [(false, "BC"), (true, "CC")] {
        let mut cluster = Cluster::new(2);
        cluster.isolated.insert(0);
        cluster.writers.insert(1);
        cluster.run(30).writers.clear();
        cluster.crash(1);
        cluster.isolated.clear();
        if has_clients {
            cluster.writers.insert(0);
        }
        cluster.run(5).has_backlog = true;
        cluster.down.clear();
        assert_eq!(cluster.run(1).states(), "CB");
        cluster.prove(1, "a");
        assert_eq!(cluster.run(30).states(), expected);
        assert_eq!(cluster.tracker(1).assessment().lagging, ["a".to_owned()].into());
        cluster.has_backlog = false;
        assert_eq!(cluster.run(1).states(), "CC");
        assert!(cluster.tracker(1).assessment().lagging.is_empty());
    }
}

#[test]
fn an_assumed_write_does_not_stop_a_region_that_kept_serving() {
    let mut cluster = Cluster::new(2);
    cluster.isolated.insert(0);
    cluster.writers.insert(0);
    cluster.run(10).restart_beside_peer(1);
    cluster.run(15).has_backlog = true;
    cluster.isolated.clear();
    assert_eq!(cluster.run(5).states(), "CB");
}

#[test]
fn a_restart_in_a_healthy_cluster_stops_no_other_region() {
    let mut cluster = Cluster::new(3);
    cluster.has_backlog = true;
    cluster.restart_beside_peer(1);
    assert_eq!(cluster.run(1).states(), "CCC");
    cluster.crash(1);
    cluster.run(5).down.clear();
    assert_eq!(cluster.run(1).states(), "CBC");
}

#[test]
fn a_survivor_that_started_beside_a_region_that_is_catching_up_does_not_vouch_for_the_writer() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|at| cluster.crash(at));
    cluster.down.clear();
    cluster.has_backlog = true;
    cluster.run(1);
    cluster.prove(1, "a");
    cluster.prove(1, "c");
    cluster.prove(0, "b");
    assert_eq!(cluster.run(1).states(), "BCB");
    cluster.crash(2);
    cluster.has_backlog = false;
    assert_eq!(cluster.run(60).states(), "BC-");
    cluster.lost.insert(2);
    assert_eq!(cluster.run(1).states(), "CC-");
}

#[test]
fn a_restarted_survivor_vouches_for_a_region_that_died_before_the_absence() {
    let mut cluster = Cluster::new(3);
    cluster.writers.insert(2);
    cluster.run(5).crash(2);
    cluster.run(5).crash(0);
    cluster.run(5).restart_beside_peer(1);
    cluster.run(5).down.remove(&0);
    assert_eq!(cluster.run(1).states(), "CC-");
}

#[test]
fn a_staggered_cold_start_beside_a_dead_region_ends_with_both_regions_serving() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|at| cluster.crash(at));
    cluster.run(5).down.remove(&1);
    assert_eq!(cluster.run(15).states(), "-S-");
    cluster.down.remove(&0);
    assert_eq!(cluster.run(1).states(), "SS-");
}

#[test]
fn the_writes_of_a_lost_region_are_awaited_from_the_survivor() {
    let mut cluster = Cluster::new(3);
    cluster.crash(0);
    cluster.writers.insert(2);
    cluster.run(10).crash(2);
    cluster.down.remove(&0);
    cluster.run(5).has_backlog = true;
    cluster.lost.insert(2);
    assert_eq!(cluster.run(5).states(), "BC-");
    let relayed = WantedProof { origin: "b".to_owned(), needs_relays: true };
    assert_eq!(cluster.tracker(0).wanted_proofs(), [relayed]);
    cluster.has_backlog = false;
    assert_eq!(cluster.run(1).states(), "CC-");
}

#[test]
fn after_a_cold_start_the_writes_of_a_lost_region_are_awaited_from_the_survivor() {
    for (stale_wait, waiting) in [(None, "BB-"), (Some(STALE_WAIT), "SS-")] {
        let mut cluster = Cluster::new(3);
        cluster.stale_wait = stale_wait;
        (0..3).for_each(|at| cluster.crash(at));
        cluster.down = [2].into();
        assert_eq!(cluster.run(30).states(), waiting);
        cluster.has_backlog = true;
        cluster.lost.insert(2);
        assert_eq!(cluster.run(5).states(), waiting);
        let relayed = WantedProof { origin: "b".to_owned(), needs_relays: true };
        assert_eq!(cluster.tracker(0).wanted_proofs(), [relayed]);
        cluster.has_backlog = false;
        assert_eq!(cluster.run(1).states(), "CC-");
    }
}

#[test]
fn a_region_that_returns_before_it_has_confirmed_a_loss_still_awaits_the_relay() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|at| cluster.crash(at));
    cluster.lost.insert(2);
    cluster.run(5).down.remove(&1);
    assert_eq!(cluster.run(15).states(), "-S-");
    cluster.lost.insert(0);
    assert_eq!(cluster.run(1).states(), "-C-");
    cluster.lost.remove(&0);
    cluster.unconfirmed.insert(0);
    cluster.down.remove(&0);
    assert_eq!(cluster.run(30).states(), "BC-");
    cluster.has_backlog = true;
    cluster.unconfirmed.clear();
    assert_eq!(cluster.run(5).states(), "BC-");
    cluster.has_backlog = false;
    assert_eq!(cluster.run(1).states(), "CC-");
}

#[test]
fn a_region_awaits_no_relay_for_a_loss_that_it_saw_while_it_was_current() {
    let mut cluster = Cluster::new(3);
    cluster.crash(2);
    cluster.run(5).has_backlog = true;
    cluster.lost.insert(2);
    assert_eq!(cluster.run(1).states(), "CC-");
    assert!(cluster.tracker(0).wanted_proofs().is_empty());
    cluster.down.insert(0);
    cluster.run(3).down.remove(&0);
    let own_writes = WantedProof { origin: "b".to_owned(), needs_relays: false };
    assert_eq!(cluster.run(1).tracker(0).wanted_proofs(), [own_writes]);
}

#[test]
fn a_restarted_node_adopts_the_currency_of_a_peer_that_kept_running() {
    let mut cluster = Cluster::new(2);
    cluster.crash(1);
    cluster.run(30);
    let mut restarted = Tracker::new(Some(STALE_WAIT), cluster.view(0));
    assert_eq!(restarted.currency, Currency::CatchingUp);
    let peers = vec![cluster.tracker(0).report("a", cluster.now)];
    let mut reports = Reports { asked_at: cluster.now - STEP, peers, ..Reports::default() };
    restarted.receive(&reports);
    assert_eq!(restarted.currency, Currency::CatchingUp, "the report precedes the restart");
    reports.asked_at = cluster.now;
    restarted.receive(&reports);
    assert_eq!(restarted.assessment().reported, cluster.tracker(0).assessment().reported);
}

#[test]
fn a_proof_that_began_before_an_interruption_closes_no_gap() {
    let cluster = Cluster::new(2);
    let mut tracker = Tracker::new(Some(STALE_WAIT), cluster.view(0));
    let proof = tracker.wanted_proofs().remove(0);
    tracker.record_proof(&proof, cluster.now - STEP);
    assert_eq!(tracker.wanted_proofs(), [proof]);
}

#[test]
fn a_region_that_lost_only_its_majority_awaits_the_writes_that_a_third_region_has_seen() {
    let mut cluster = Cluster::new(3);
    cluster.without_majority.insert(0);
    cluster.writers.insert(1);
    cluster.run(20).crash(1);
    cluster.run(5).without_majority.clear();
    assert_eq!(cluster.run(30).states(), "B-C");
    cluster.lost.insert(1);
    assert_eq!(cluster.run(1).states(), "C-C");
}

#[test]
fn an_isolated_region_reports_that_it_kept_serving_only_while_it_has_clients() {
    let mut cluster = Cluster::new(2);
    cluster.isolated.insert(0);
    cluster.writers.insert(0);
    assert!(cluster.run(20).tracker(0).assessment().reported.has_kept_serving);
    cluster.writers.clear();
    assert!(!cluster.run(11).tracker(0).assessment().reported.has_kept_serving);
}
