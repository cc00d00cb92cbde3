//! Tests of the observations that a router builds, on virtual time.

use super::tracker::Tracker;
use super::watch::RegionFacts;
use meridian_admin::outages::messages::{HeardRouter, HeardRouters, RouterHeartbeat};
use meridian_admin::types::{Interruption, RouterTraffic, TableTraffic};
use meridian_control::outages::{Downtime, Impact, Observation};
use meridian_routing::region_selector::{Record, Status};

const TABLE: &str = "orders";
const TICK_MS: u64 = 250;

/// A router that watches the region `a`, and the node to which it reports.
struct World {
    tracker: Tracker,
    region: RegionFacts,
    others: Vec<RegionFacts>,
    traffic: RouterTraffic,
    /// The requests that succeed in each tick.
    requests: u64,
    /// When another router with 12 requests a second stopped, if there is one.
    other_stopped_ms: Option<u64>,
    listening_ms: u64,
    has_majority: bool,
    stored: Vec<Observation>,
}

impl World {
    fn new() -> Self {
        let record = Record {
            status: Status::Active,
            epoch: 1,
            restored_ms: 0,
            incarnation: 0,
            target: None,
            is_automatic: false,
        };
        let table = TableTraffic { table: TABLE.to_owned(), ..TableTraffic::default() };
        World {
            tracker: Tracker::new(Vec::new()),
            region: RegionFacts {
                name: "a".to_owned(),
                record,
                responds: true,
                last_response_ms: None,
                departure: None,
                is_removed: false,
            },
            traffic: RouterTraffic { now_ms: 1_000_000, tables: vec![table], ..Default::default() },
            others: Vec::new(),
            requests: 0,
            other_stopped_ms: None,
            listening_ms: 600_000,
            has_majority: true,
            stored: Vec::new(),
        }
    }

    /// A router that has run for a while with this many requests in each tick.
    fn serving(requests: u64) -> Self {
        let mut world = World { requests, ..World::new() };
        world.add_region("b");
        world.run(15_000);
        world
    }

    fn run(&mut self, duration_ms: u64) {
        (0..duration_ms / TICK_MS).for_each(|_| self.tick());
    }

    fn tick(&mut self) {
        self.traffic.now_ms += TICK_MS;
        let now_ms = self.traffic.now_ms;
        if self.region.responds {
            self.region.last_response_ms = Some(now_ms);
        }
        if self.requests > 0 {
            self.traffic.tables[0].succeeded += self.requests;
            self.traffic.tables[0].last_request_ms = now_ms;
        }
        for other in self.others.iter_mut().filter(|it| it.responds) {
            other.last_response_ms = Some(now_ms);
        }
        let mut regions = vec![self.region.clone()];
        regions.extend(self.others.iter().cloned());
        self.tracker.update(&regions, &self.traffic, |_| [TABLE.to_owned()].into());
        if self.tracker.heartbeat(&self.traffic).is_some_and(|it| it.wants_routers) {
            let other = self.other_stopped_ms.map(|stopped_ms| HeardRouter {
                silent_ms: now_ms.saturating_sub(stopped_ms),
                heartbeat: RouterHeartbeat {
                    process_id: "other".to_owned(),
                    tables: [(TABLE.to_owned(), 36)].into(),
                    ..RouterHeartbeat::default()
                },
            });
            let routers = Vec::from_iter(other);
            self.tracker
                .record_heard(now_ms, &HeardRouters { listening_ms: self.listening_ms, routers });
        }
        for observation in self.tracker.take_due(now_ms) {
            self.tracker.record_posted(&observation.id, observation.version, self.has_majority);
            if self.has_majority && !self.stored.contains(&observation) {
                self.stored.push(observation);
            }
        }
    }

    fn add_region(&mut self, name: &str) {
        self.others.push(RegionFacts { name: name.to_owned(), ..self.region.clone() });
        self.tick();
    }

    fn fail_over(&mut self) {
        self.region.responds = false;
        self.region.departure = Some("refused".to_owned());
    }

    fn fail_back(&mut self) {
        self.region.responds = true;
        self.region.departure = None;
        self.region.record.restored_ms = self.traffic.now_ms;
    }

    fn interrupt(&mut self, region: &str, duration_ms: Option<u64>) {
        let began_ms = self.traffic.now_ms;
        self.traffic.tables[0].interruptions.push(Interruption {
            region: region.to_owned(),
            began_ms,
            ended_ms: duration_ms.map(|ms| began_ms + ms),
            failed: 2,
            ..Interruption::default()
        });
    }

    fn last(&self) -> &Observation {
        self.stored.last().unwrap()
    }

    fn impact(&self) -> &Impact {
        &self.last().tables[TABLE]
    }
}

fn closed(ms: u64) -> Option<Downtime> {
    Some(Downtime { ms, is_open: false })
}

#[test]
fn a_failover_and_its_failback_are_measured_separately() {
    let mut world = World::serving(3);
    world.other_stopped_ms = Some(u64::MAX);
    world.fail_over();
    world.interrupt("a", Some(900));
    world.run(20_000);
    world.interrupt("b", Some(150));
    world.run(500);
    world.fail_back();
    world.run(5_000);
    let expected = Impact {
        had_copy: true,
        downtime: closed(900),
        failed: 2,
        failback: closed(150),
        ..Impact::default()
    };
    assert_eq!(world.impact(), &expected);
    assert!(world.last().is_settled && world.last().ended_ms.is_some());
    assert_eq!(world.last().lost_routers.len(), 0);
    world.run(700_000);
    assert_eq!(world.tracker.published(), []);
}

#[test]
fn only_a_table_that_was_served_has_a_downtime_of_zero() {
    let mut world = World::serving(3);
    world.requests = 0;
    world.region.record.status = Status::Evacuated;
    world.run(5_000);
    assert_eq!(world.impact().downtime, None);
    world.requests = 1;
    world.run(1_000);
    assert_eq!(world.impact().downtime, closed(0));
}

#[test]
fn a_doubt_leaves_only_its_own_outage_without_an_upper_bound() {
    for age_ms in [0, 300_000] {
        let mut world = World::serving(3);
        world.fail_over();
        let began_ms = world.traffic.now_ms + TICK_MS - age_ms;
        world.traffic.tables[0].interruptions.push(Interruption {
            region: "a".to_owned(),
            began_ms,
            last_failed_ms: Some(began_ms),
            ..Interruption::default()
        });
        world.interrupt("a", Some(200));
        world.run(10_000);
        assert_eq!(world.impact().downtime, Some(Downtime { ms: 200, is_open: age_ms == 0 }));
    }
}

#[test]
fn a_table_that_stays_down_causes_few_versions() {
    let mut world = World::serving(0);
    world.fail_over();
    world.interrupt("a", None);
    for _ in 0..3600 {
        world.traffic.tables[0].interruptions[0].last_failed_ms = Some(world.traffic.now_ms);
        world.run(1_000);
    }
    let downtime = world.impact().downtime.unwrap();
    assert!(downtime.is_open && downtime.ms > 2_800_000, "{downtime:?}");
    assert!(world.stored.len() < 60, "{} versions", world.stored.len());
}

#[test]
fn an_idle_router_and_a_harmless_silence_cause_no_report() {
    let mut world = World::serving(0);
    assert_eq!(world.tracker.heartbeat(&world.traffic), None);
    world.requests = 3;
    world.region.responds = false;
    world.run(10_000);
    world.region.responds = true;
    world.run(10_000);
    assert_eq!(world.stored, []);
}

/// The impact after another router died with the region, and 2 s later this one got `arriving` more requests in each tick.
fn takeover(own: u64, arriving: u64) -> Impact {
    let mut world = World::serving(own);
    world.other_stopped_ms = Some(world.traffic.now_ms - 250);
    world.region.responds = false;
    world.run(2_000);
    world.requests += arriving;
    world.run(10_000);
    assert_eq!(world.last().lost_routers.len(), 1);
    assert!(world.impact().has_lost_router);
    world.impact().clone()
}

#[test]
fn the_clients_of_a_dead_router_give_a_bound_only_when_they_visibly_arrive() {
    for own in [0, 3] {
        let bound_ms = takeover(own, 3).takeover_ms.unwrap();
        assert!((2_250..4_000).contains(&bound_ms), "{bound_ms} ms with {own} own requests");
        assert_eq!(takeover(own, 0).takeover_ms, None);
    }
    assert_eq!(takeover(100, 3).takeover_ms, None);
}

#[test]
fn a_node_that_has_restarted_cannot_show_that_no_router_died() {
    let mut world = World::serving(3);
    world.listening_ms = 500;
    world.fail_over();
    world.run(10_000);
    assert!(!world.last().is_settled);
}

#[test]
fn an_observation_outlasts_the_majority_and_the_process() {
    let mut world = World::serving(3);
    world.has_majority = false;
    world.fail_over();
    world.interrupt("a", Some(900));
    world.run(700_000);
    world.tracker = Tracker::new(world.tracker.published());
    world.traffic.process_id = "next".to_owned();
    world.traffic.tables[0].interruptions.clear();
    world.run(5_000);
    world.has_majority = true;
    world.run(1_000);
    let [saved, late] = world.stored.as_slice() else { panic!("{:?}", world.stored) };
    assert_eq!(saved.tables[TABLE].downtime, closed(900));
    assert!(late.is_late && late.departure.is_some() && late.ended_ms.is_none());
    world.fail_back();
    world.run(5_000);
    let first = world.stored.iter().rfind(|it| !it.is_late).unwrap();
    assert!(first.ended_ms.is_some());
}

#[test]
fn a_long_absence_does_not_absorb_the_interruptions_of_other_regions() {
    let mut world = World::serving(3);
    world.fail_over();
    world.interrupt("a", Some(300));
    world.run(20_000);
    world.others[0].responds = false;
    world.interrupt("b", Some(40_000));
    world.run(40_000);
    world.others[0].responds = true;
    world.run(100_000);
    world.interrupt("b", Some(2_000));
    world.run(100_000);
    let downtime = |region: &str| {
        world.stored.iter().rfind(|it| it.region == region).unwrap().tables[TABLE].downtime
    };
    assert_eq!(downtime("a"), closed(300));
    assert_eq!(downtime("b"), closed(40_000));
}

#[test]
fn a_router_that_is_cut_off_reports_other_routers_only_if_they_stay_silent() {
    for has_survived in [true, false] {
        let mut world = World::serving(3);
        world.add_region("c");
        world.other_stopped_ms = Some(world.traffic.now_ms);
        world.region.responds = false;
        world.others[0].responds = false;
        world.run(90_000);
        world.region.responds = true;
        world.others[0].responds = true;
        world.run(2_000);
        if has_survived {
            world.other_stopped_ms = Some(u64::MAX);
        }
        world.run(90_000);
        assert_eq!(world.stored.is_empty(), has_survived);
    }
}
