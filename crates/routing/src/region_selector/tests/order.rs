//! Routers that observe different parts of the history of a real global state.

use super::*;
use crate::fencing::Tokens;
use meridian_base::LogIndex;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{Command, Completion, GlobalState, RegionStatus};
use std::collections::BTreeMap;

#[derive(Clone)]
struct Cluster {
    state: GlobalState,
    /// The fences in each region's catalog.
    fences: [BTreeMap<String, u64>; 3],
    history: Vec<(&'static str, RegionStatus)>,
    /// Whether the steps include handovers to Active regions, which routers request.
    has_requests: bool,
}

fn position(name: &str) -> usize {
    NAMES.iter().position(|it| *it == name).unwrap()
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Cluster {
            state: GlobalState::new(),
            fences: Default::default(),
            history: Vec::new(),
            has_requests: true,
        };
        let regions = NAMES.map(str::to_owned).into();
        cluster.apply(Command::InitCluster { cluster: "c".to_owned(), regions, at_ms: 1 }).unwrap();
        cluster
            .apply(Command::RaiseFeatureLevel { level: FeatureLevel::FLOOR, confirmed: Vec::new() })
            .unwrap();
        cluster
    }

    fn apply(&mut self, command: Command) -> Option<()> {
        self.state.apply(LogIndex(self.state.applied().0 + 1), &command).ok().map(drop)
    }

    /// The cluster after a change of status, if that is legal. A region becomes or stays Active by a handover.
    fn after(&self, name: &'static str, to: RegionStatus) -> Option<Cluster> {
        let mut next = self.clone();
        let record = &self.state.regions()[name];
        let region = name.to_owned();
        let expected_epoch = record.epoch;
        let at_ms = self.state.applied().0;
        next.history.push((name, to.clone()));
        let command = if to.is_active() {
            let sources = self.state.handover_sources(name);
            let handover_epoch = record.handover.epoch;
            let own = (record.status == RegionStatus::Recovering).then_some(&region);
            for source in sources.iter().chain(own) {
                next.fences[position(source)].insert(region.clone(), handover_epoch);
            }
            let proven = Some(sources);
            Command::CompleteHandover(Completion {
                region,
                expected_epoch,
                handover_epoch,
                proven,
                is_failback: !record.status.is_active(),
                at_ms,
            })
        } else {
            Command::SetRegionState { region, to, expected_epoch, at_ms }
        };
        next.apply(command).map(|()| next)
    }

    fn evacuated(&self, name: &'static str, target: &str) -> Option<Cluster> {
        self.after(name, RegionStatus::Draining { target: target.to_owned() })?
            .after(name, RegionStatus::Evacuated)
    }

    fn failed_back(&self, name: &'static str) -> Option<Cluster> {
        self.after(name, RegionStatus::Recovering)?.after(name, RegionStatus::Active)
    }

    /// The results of every planned step, and of the loss of a region that is already evacuated.
    fn steps(&self) -> Vec<Cluster> {
        let of_region = |name| {
            let status = &self.state.regions()[name].status;
            let lost =
                self.after(name, RegionStatus::Lost).filter(|_| *status == RegionStatus::Evacuated);
            let returns = [RegionStatus::Recovering, RegionStatus::Active].map(|to| {
                self.after(name, to).filter(|_| self.has_requests || !status.is_active())
            });
            NAMES
                .map(|target| self.evacuated(name, target))
                .into_iter()
                .chain(returns)
                .chain([lost])
        };
        NAMES.into_iter().flat_map(of_region).flatten().collect()
    }

    /// The region that evaluates a request which is sent to `index`, unless a fence on its way refuses it.
    fn forwarded(&self, index: usize, tokens: &Tokens) -> Option<usize> {
        let target = &self.state.regions()[NAMES[index]].handover.evacuated_to;
        let last =
            target.as_ref().map_or(Some(index), |target| self.forwarded(position(target), tokens));
        last.filter(|_| !tokens.are_refused_by(&self.fences[index]))
    }
}

impl Script {
    fn read(&mut self, cluster: &Cluster) -> &mut Self {
        for (name, region) in cluster.state.regions() {
            self.selector.apply_record(name, region.into());
            self.selector.apply_handover(name, region.handover.clone());
        }
        self
    }

    fn follow(&mut self, cluster: &Cluster) -> &mut Self {
        let until = self.now + 300;
        self.read(cluster).run(until, "abc")
    }

    fn writes_to(&self, cluster: &Cluster) -> Option<usize> {
        cluster.forwarded(self.selector.current(), &self.selector.tokens())
    }
}

/// Lets a router read the records and request its handovers. It must never write to another region than its group.
fn rejoin(
    mut router: Script,
    mut group: Script,
    mut cluster: Cluster,
    context: &dyn Fn() -> String,
) {
    for round in 0..4 {
        let expected = group.writes_to(&cluster).unwrap();
        let found = router.writes_to(&cluster);
        assert!(found.is_none_or(|index| index == expected), "round {round}: {}", context());
        if let Some((index, _)) =
            router.selector.wanted_handover(ms(router.now)).filter(|_| round > 1)
        {
            cluster = cluster.after(NAMES[index], RegionStatus::Active).unwrap();
            group.follow(&cluster);
        }
        let until = router.now + 100;
        router.read(&cluster).hear(&group).run(until, "abc");
    }
    let place = |it: &Script| (it.selector.current(), it.writes_to(&cluster));
    assert_eq!(place(&router), place(&group), "{}", context());
    assert!(
        router.selector.declined_returns() <= group.selector.declined_returns(),
        "{}",
        context()
    );
}

/// `paused` has a router for each earlier state, which has read nothing since. The group has read every state, but its
/// own requests for handovers are steps like any other. Returns the number of states.
fn explore(cluster: &Cluster, paused: &mut Vec<Script>, depth: usize) -> usize {
    let mut group = paused.last().unwrap().clone();
    // The nodes refuse an evacuation to an abandoned region, unless that is the last resort.
    if cluster
        .forwarded(group.selector.current(), &Tokens::default())
        .is_some_and(|index| group.selector.regions[index].is_abandoned())
    {
        return 0;
    }
    group.follow(cluster);
    // Without a failover, the group is in the region to which the first one forwards.
    if paused[0].selector.current() == 0 {
        let expected = cluster.forwarded(0, &Tokens::default()).unwrap();
        let found =
            (group.selector.current(), group.writes_to(cluster), group.selector.declined_returns());
        assert_eq!(found, (expected, Some(expected), 0), "{:?}", cluster.history);
    }
    for (since, router) in paused.iter().enumerate() {
        for router in [router.clone(), router.restarted()] {
            let context = || format!("paused since step {since} of {:?}", cluster.history);
            rejoin(router, group.clone(), cluster.clone(), &context);
        }
    }
    let Some(depth) = depth.checked_sub(1) else { return 1 };
    paused.push(group);
    let states: usize = cluster.steps().iter().map(|next| explore(next, paused, depth)).sum();
    paused.pop();
    states + 1
}

fn explore_from(mut router: Script, has_requests: bool) {
    let cluster = Cluster { has_requests, ..Cluster::new() };
    router.follow(&cluster);
    let (depth, states_min) = if has_requests { (4, 1_500) } else { (7, 5_000) };
    let states = explore(&cluster, &mut vec![router], depth);
    assert!(states > states_min, "{states}");
}

#[test]
fn a_router_joins_its_group_whichever_planned_moves_it_has_missed() {
    explore_from(Script::settled(true), false);
}

#[test]
fn a_router_joins_its_group_after_a_failover() {
    explore_from(missed_failback().0, true);
}

#[test]
fn a_router_joins_a_group_that_was_waiting_for_a_handover() {
    let (mut router, _) = missed_failback();
    router.selector.readmit("a");
    explore_from(router, true);
}

/// A router in `b`, and the cluster after the failback of `a`, which the router has not observed.
fn missed_failback() -> (Script, Cluster) {
    let mut s = Script::settled(true);
    assert_eq!(s.read(&Cluster::new()).run(7_000, "bc").run(9_000, "abc").moved(), [(6_000, "b")]);
    (s, Cluster::new().after("a", RegionStatus::Lost).unwrap().failed_back("a").unwrap())
}

#[test]
fn a_router_stays_fenced_until_the_target_of_a_missed_evacuation_responds() {
    let (mut s, cluster) = missed_failback();
    let cluster =
        cluster.evacuated("a", "c").unwrap().after("a", RegionStatus::Recovering).unwrap();
    assert_eq!(s.run(11_000, "ab").read(&cluster).run(11_500, "ab").writes_to(&cluster), None);
    assert_eq!(s.clone().run(12_000, "abc").writes_to(&cluster), Some(2));
    assert_eq!(
        s.run(13_000, "ab").abandoned_regions(),
        "c",
        "it fails over, and the group follows"
    );
}

#[test]
fn a_rejoin_without_a_handover_ends_in_time_and_is_reported() {
    let (mut s, _) = missed_failback();
    let cluster = Cluster::new().evacuated("b", "c").unwrap().failed_back("b").unwrap();
    assert_eq!(s.read(&cluster).run(11_500, "abc").writes_to(&cluster), None);
    assert_eq!(s.selector.wanted_handover(ms(s.now)), Some((1, 1)));
    let lost = cluster.after("b", RegionStatus::Lost).unwrap();
    assert_eq!(s.clone().follow(&lost).moved(), [(11_600, "c")], "a failover does not wait");
    assert_eq!(s.run(11_700, "abc").writes_to(&cluster), Some(1));
    assert_eq!(s.selector.moves.back().unwrap().0.reason, Reason::Unproven);
}

#[test]
fn a_rejoin_neither_delays_a_failover_nor_hides_a_declined_return() {
    let (mut s, _) = missed_failback();
    let away = Cluster::new().evacuated("b", "c").unwrap();
    let back = away.failed_back("b").unwrap();
    assert_eq!(s.clone().read(&back).run(10_500, "ac").moved(), [(10_000, "c")]);

    let back = back.after("a", RegionStatus::Lost).unwrap();
    s.follow(&away).run(11_000, "c").read(&back).run(11_100, "c");
    assert_eq!(s.selector.wanted_handover(ms(s.now)), Some((2, 0)));
    s.read(&back.after("c", RegionStatus::Active).unwrap()).run(13_000, "c");
    assert_eq!((s.selector.declined_returns(), s.abandoned_regions().as_str()), (1, "ab"));
}

#[test]
fn a_handover_alone_or_before_a_drain_starts_no_rejoin() {
    let (s, _) = missed_failback();
    let cluster = Cluster::new().after("c", RegionStatus::Active).unwrap();
    let draining = cluster.after("b", RegionStatus::Draining { target: "c".to_owned() }).unwrap();
    for cluster in [cluster, draining] {
        assert_eq!(s.restarted().follow(&cluster).writes_to(&cluster), Some(1));
    }
}

#[test]
fn a_handover_that_the_group_has_declined_does_not_release_a_paused_router() {
    let (paused, _) = missed_failback();
    let mut group = paused.clone();
    let cluster = Cluster::new().after("a", RegionStatus::Active).unwrap();
    group.follow(&cluster).selector.readmit("a");
    group.follow(&cluster);
    for router in [paused.restarted(), paused] {
        rejoin(router, group.clone(), cluster.clone(), &String::new);
    }
}

#[test]
fn a_move_after_a_missed_loss_is_unproven() {
    let mut s = Script::settled(true);
    let cluster = Cluster::new().evacuated("a", "c").unwrap();
    s.follow(&cluster)
        .follow(&cluster.failed_back("a").unwrap().after("a", RegionStatus::Lost).unwrap());
    assert_eq!(
        (s.selector.current(), s.selector.moves.back().unwrap().0.reason),
        (1, Reason::Unproven)
    );
}

#[test]
fn the_evacuation_of_an_abandoned_region_hands_the_traffic_over_to_its_target() {
    let (mut s, _) = missed_failback();
    assert_eq!(s.selector.tokens().to_string(), "a=0,b=0,c=0");
    assert_eq!(s.follow(&Cluster::new().evacuated("a", "c").unwrap()).moved(), []);
    assert_eq!(s.selector.wanted_handover(ms(s.now)), Some((2, 0)));
}

#[test]
fn neither_a_stale_record_nor_a_restart_without_records_moves_the_traffic() {
    let mut s = Script::settled(true);
    s.follow(&Cluster::new().evacuated("a", "c").unwrap()).follow(&Cluster::new());
    assert_eq!((s.selector.current(), s.selector.wanted_handover(ms(s.now))), (2, None));
    assert_eq!(s.restarted().run(5_000, "abc").selector.current(), 2);
}

#[test]
fn a_region_that_is_lost_during_its_drain_keeps_its_target() {
    let draining = Cluster::new().after("a", RegionStatus::Draining { target: "c".to_owned() });
    let lost = draining.unwrap().after("a", RegionStatus::Lost).unwrap();
    assert_eq!(Script::settled(true).follow(&lost).moved(), [(5_100, "c")]);
}

#[test]
fn the_removal_of_a_region_ends_the_preference_for_its_target() {
    let mut cluster =
        Cluster::new().evacuated("a", "c").unwrap().after("a", RegionStatus::Lost).unwrap();
    let mut s = Script::settled(true);
    assert_eq!(s.follow(&cluster).selector.wanted_handover(ms(5_300)), None);
    cluster
        .apply(Command::RetireRegion { region: "a".to_owned(), expected_epoch: 4, at_ms: 9 })
        .unwrap();
    assert_eq!(s.follow(&cluster).selector.wanted_handover(ms(5_600)), Some((1, 0)));
}

#[test]
fn a_region_that_was_silent_serves_missing_tables_again_only_when_it_has_caught_up() {
    let mut s = Script::settled(true);
    let homes = |s: &Script| s.selector.homes(0, ms(s.now));
    assert_eq!(homes(&s), [1, 2]);
    s.run(60_000, "ac");
    assert_eq!(homes(&s), [2]);

    s.report(1).lag_ms.insert("c".to_owned(), 60_000);
    s.run(65_000, "abc");
    assert_eq!(homes(&s), [2, 1]);
    s.report(1).lag_ms.insert("c".to_owned(), 100);
    s.run(65_500, "abc");
    assert_eq!(homes(&s), [1, 2]);

    // Lag alone moves nothing.
    s.report(1).lag_ms.insert("c".to_owned(), 60_000);
    s.run(66_000, "abc");
    assert_eq!(homes(&s), [1, 2]);
}
