//! Predictions for three regions `a`, `b` and `c` of one node each, whose ids are 1 to 3.

use super::*;
use crate::types::Outlook::{FailsOver, NeedsOperator, Unaffected, Unavailable};
use crate::types::*;

const REGIONS: [&str; 3] = ["a", "b", "c"];

fn names(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// A router with this order of regions, which is in the first.
fn router(order: &str) -> RouterStatus {
    let regions = names(order).into_iter().map(|name| RoutedRegion {
        name,
        healthy: true,
        knows_tables: Some(true),
        ..RoutedRegion::default()
    });
    RouterStatus {
        region: order[..1].to_owned(),
        group: Some(names(order)),
        failover_order: Some(names(&order[1..])),
        regions: regions.collect(),
        leave_after_ms: Some(1_000),
        follow_routers: true,
        ..RouterStatus::default()
    }
}

/// A cluster with the manual policy and one router, whose table is named `t`.
#[derive(Clone)]
struct Case {
    evidence: Evidence,
    /// What all views have in common.
    shared: RegionEvidence,
}

impl Case {
    fn empty() -> Case {
        let nodes = (1..).zip(REGIONS).map(|(node, region)| NodeEvidence {
            node,
            region: region.to_owned(),
            live_nodes: vec![1, 2, 3],
            disk_room_bytes: Some(1 << 40),
            cores: 4,
            cores_used: Some(0.1),
            view: Some(RegionEvidence::default()),
            ..NodeEvidence::default()
        });
        let regions = (1..).zip(REGIONS).map(|(node, name)| RegionFacts {
            name: name.to_owned(),
            nodes: vec![node],
            ..RegionFacts::default()
        });
        let routers = vec![("r0".to_owned(), router("abc"))];
        Case {
            evidence: Evidence { nodes: nodes.collect(), routers, ..Evidence::default() },
            shared: RegionEvidence {
                has_takeovers: true,
                global_voters: vec![1, 2, 3],
                regions: regions.collect(),
                ..RegionEvidence::default()
            },
        }
    }

    fn regional(region: &str) -> Case {
        let mut case = Case::empty();
        case.add_copy(region, 7);
        case
    }

    fn global(regions: &str) -> Case {
        let mut case = Case::empty();
        let replicas = names(regions).into_iter().map(|region| ReplicaFacts {
            region,
            state: ReplicaState::Active,
            confirms_writes: true,
            is_awaited: true,
            heir: None,
        });
        case.shared.global_tables.push(GlobalTableFacts {
            name: "t".to_owned(),
            id: 7,
            replicas: replicas.collect(),
            successors: names(regions),
            ..GlobalTableFacts::default()
        });
        for region in names(regions) {
            case.add_copy(&region, 7);
        }
        case
    }

    fn node(&mut self, region: &str) -> &mut NodeEvidence {
        self.evidence.nodes.iter_mut().find(|node| node.region == region).unwrap()
    }

    fn add_copy(&mut self, region: &str, id: u64) {
        let copy = LocalTableFacts { name: "t".to_owned(), id, ..LocalTableFacts::default() };
        self.node(region).view.as_mut().unwrap().tables.push(copy);
    }

    fn copy(&mut self, region: &str) -> &mut LocalTableFacts {
        &mut self.node(region).view.as_mut().unwrap().tables[0]
    }

    fn table(&mut self) -> &mut GlobalTableFacts {
        &mut self.shared.global_tables[0]
    }

    fn with_routers(mut self, orders: &[&str]) -> Case {
        let routers =
            orders.iter().enumerate().map(|(at, order)| (format!("r{at}"), router(order)));
        self.evidence.routers = routers.collect();
        self
    }

    fn automatic(mut self) -> Case {
        self.evidence.nodes.iter_mut().for_each(|node| node.has_auto_policy = true);
        self
    }

    fn kill(&mut self, id: u64) {
        self.evidence.nodes.retain(|node| node.node != id);
        self.evidence.nodes.iter_mut().for_each(|node| node.live_nodes.retain(|it| *it != id));
    }

    fn evidence(&self) -> Evidence {
        let mut evidence = self.evidence.clone();
        for view in evidence.nodes.iter_mut().filter_map(|node| node.view.as_mut()) {
            *view = RegionEvidence { tables: view.tables.clone(), ..self.shared.clone() };
        }
        evidence
    }

    fn loss(&self, region: &str) -> RegionReadiness {
        predict(&self.evidence()).regions.into_iter().find(|it| it.region == region).unwrap()
    }

    fn row(&self, lost: &str) -> TableOutlook {
        self.loss(lost).tables.remove(0)
    }

    /// `served_in` is empty for no region, and `command` for none.
    #[track_caller]
    fn expect(&self, lost: &str, outlook: Outlook, served_in: &str, command: &str) {
        let row = self.row(lost);
        let found = [&row.served_in, &row.command].map(|it| it.as_deref().unwrap_or_default());
        assert_eq!((&row.outlook, found), (&outlook, [served_in, command]), "{row:?}");
    }
}

#[test]
fn a_global_table_follows_the_router() {
    let case = Case::global("abc");
    case.expect("a", FailsOver, "b", "");
    case.expect("b", Unaffected, "a", "");
    assert!(predict(&case.evidence()).regions.iter().all(RegionReadiness::is_strictly_ready));
    Case::global("ac").expect("a", FailsOver, "c", "");
    Case::global("bc").expect("b", FailsOver, "c", "");
    case.with_routers(&[]).expect("b", FailsOver, "a", "");
}

#[test]
fn a_regional_table_prevents_readiness_only_under_an_objective() {
    let mut case = Case::regional("a");
    case.expect("a", Unavailable, "", "");
    let loss = case.loss("a");
    assert!(loss.tables[0].is_only_copy && loss.is_ready && !loss.is_strictly_ready());
    case.evidence.objectives.insert("t".to_owned(), TableObjective::default());
    assert!(!case.loss("a").is_ready && case.loss("b").is_ready);
    Case::regional("c").expect("a", FailsOver, "c", "");
}

#[test]
fn a_namesake_does_not_stand_in_for_a_table() {
    let mut case = Case::regional("a");
    case.add_copy("b", 8);
    case.expect("a", Unavailable, "", "");
    case.expect("b", Unaffected, "a", "");
}

#[test]
fn a_write_region_moves_when_it_is_marked_lost() {
    let mut case = Case::global("abc");
    case.table().write_region = Some("b".to_owned());
    case.expect("a", Unaffected, "b", "");
    case.expect("b", NeedsOperator, "a", "meridian admin region fail b");
    assert!(!case.loss("b").is_ready && case.loss("b").problems.is_empty());

    let mut case = case.automatic();
    case.expect("b", FailsOver, "a", "");
    case.shared.global_voters = vec![1, 2];
    case.expect("b", NeedsOperator, "a", "meridian admin region fail b --without-majority");
}

#[test]
fn an_rpo_limit_needs_a_surviving_peer() {
    let bounded = |regions: &str| {
        let mut case = Case::global(regions);
        case.table().rpo_limit_ms = Some(5_000);
        case
    };
    bounded("ab").expect("b", NeedsOperator, "a", "meridian admin region fail b");
    bounded("ab").automatic().expect("b", FailsOver, "a", "");
    let mut case = bounded("abc");
    case.expect("b", Unaffected, "a", "");
    // `c` confirms nothing of `a`, but the router resends the writes to `c`.
    case.copy("c").lag_ms.insert("a".to_owned(), 60_000);
    case.expect("b", FailsOver, "c", "");
    case.copy("a").lag_ms.insert("c".to_owned(), 60_000);
    case.expect("b", Unavailable, "", "");
}

#[test]
fn a_strong_table_needs_a_majority_of_its_voters() {
    let mut case = Case::global("ab");
    case.table().is_strong = true;
    case.table().witness = Some("c".to_owned());
    case.expect("a", FailsOver, "b", "");
    case.expect("b", FailsOver, "a", "");
    case.expect("c", Unaffected, "a", "");
    assert_eq!(case.row("a").rpo_ms, Some(0));
    let mut without_witness = case.clone();
    without_witness.kill(3);
    without_witness.expect("a", Unavailable, "", "");
    case.node("b").strong_voters.insert("t".to_owned(), vec![vec![1, 2, 3], vec![1, 2]]);
    case.expect("a", Unavailable, "", "");
}

#[test]
fn an_incomplete_replica_serves_only_through_a_complete_one() {
    let backfilling = |regions: &str| {
        let mut case = Case::global(regions);
        case.table().replicas[1].state = ReplicaState::Creating;
        case
    };
    let promote = "meridian admin region fail a && meridian admin table promote t";
    backfilling("ab").expect("a", NeedsOperator, "b", promote);
    assert!(backfilling("ab").row("a").is_only_copy);
    let mut case = backfilling("abc");
    case.expect("a", FailsOver, "c", "");
    case.shared.has_takeovers = false;
    case.expect("a", Unavailable, "", "");
}

/// The table is in `a` and `b`, and `a` is Evacuated and current. The router does not list `c`.
fn evacuated() -> Case {
    let mut case = Case::global("ab").with_routers(&["b"]);
    case.evidence.routers[0].1.regions.extend(router("a").regions);
    case.shared.regions[0].state = RegionState::Evacuated;
    case.table().replicas[0].heir = Some("b".to_owned());
    case.table().successors = names("b");
    case.copy("a").lag_ms.insert("b".to_owned(), 100);
    case
}

#[test]
fn a_current_evacuated_region_replaces_the_last_serving_one() {
    for is_witness in [false, true] {
        let mut case = evacuated();
        case.shared.regions[2].is_witness = is_witness;
        case.table().write_region = Some("b".to_owned());
        case.expect("b", NeedsOperator, "a", "meridian admin region fail b");
        let mut case = case.automatic();
        case.expect("b", FailsOver, "a", "");
        assert!(case.loss("b").is_ready, "{:?}", case.loss("b").problems);
        case.shared.global_voters = vec![2];
        case.expect("b", NeedsOperator, "a", "meridian admin region fail b --without-majority");
    }
}

#[test]
fn a_standby_that_is_behind_or_lost_needs_an_operator() {
    let mut case = evacuated().automatic();
    case.copy("a").lag_ms.clear();
    case.expect("b", NeedsOperator, "a", "meridian admin region fail b --force");
    let mut case = evacuated().automatic();
    case.shared.regions[0].state = RegionState::Lost;
    case.expect("b", NeedsOperator, "a", "meridian admin region fail b --force");
}

#[test]
fn an_outage_of_the_last_serving_region_names_its_standby() {
    let mut case = evacuated();
    case.shared.regions[2].is_witness = true;
    case.kill(2);
    let row = unavailable_tables(&case.evidence(), "a", 9_000).remove(0);
    assert_eq!((row.resumes_if_lost, row.standby.as_deref()), (true, Some("a")));
}

#[test]
fn a_witness_need_not_report_its_tables() {
    let mut case = Case::global("ab").with_routers(&["ab"]);
    case.shared.regions[2].is_witness = true;
    case.node("c").view = None;
    assert!(case.loss("a").is_ready, "{:?}", case.loss("a").problems);
}

#[test]
fn the_survivor_must_be_able_to_commit() {
    let mut case = Case::global("ab");
    case.copy("b").lacks_policy = true;
    case.expect("a", NeedsOperator, "b", "meridian admin table waive t --in b");
    let mut case = Case::global("ab");
    case.copy("b").lacks_quorum = true;
    case.expect("a", Unavailable, "", "");
    let mut case = Case::global("ab");
    case.node("b").is_short_of_disk = true;
    case.expect("a", Unavailable, "", "");
}

#[test]
fn each_router_is_judged_and_they_must_agree() {
    let loss = Case::global("abc").with_routers(&["abc", "acb"]).loss("a");
    assert!(loss.problems[0].contains("they would send r0 to b, r1 to c"), "{loss:?}");
    assert!(Case::global("abc").with_routers(&["abc", "cba"]).loss("a").is_ready);

    let loss = Case::global("abc").with_routers(&["abc", "a"]).loss("a");
    assert_eq!(loss.tables[0].failing_routers, ["r1"]);
    assert!(loss.problems[0].starts_with("the router at r1 has no region"), "{loss:?}");

    let mut case = Case::global("ac").with_routers(&["abc", "abc"]);
    let blind = &mut case.evidence.routers[1].1;
    blind.follow_routers = false;
    blind.regions.iter_mut().for_each(|region| region.knows_tables = Some(false));
    let loss = case.loss("a");
    assert_eq!(loss.tables[0].failing_routers, ["r1"]);
    assert!(loss.concerns[0].ends_with("set follow_routers"), "{loss:?}");
}

#[test]
fn a_router_of_an_earlier_release_skips_the_regions_that_it_has_left() {
    let mut case = Case::global("abc");
    let router = &mut case.evidence.routers[0].1;
    (router.failover_order, router.regions[1].abandoned) = (None, true);
    case.expect("a", FailsOver, "c", "");
}

#[test]
fn an_objective_is_judged_by_the_lag_the_routers_and_the_last_run() {
    let mut case = Case::global("abc");
    case.copy("a").unconfirmed_changes = Some(12);
    case.copy("b").lag_ms.insert("a".to_owned(), 900);
    case.copy("c").lag_ms.insert("a".to_owned(), 300);
    case.evidence.measurements =
        Vec::from([("a", 9, 4_000), ("a", 5, 100), ("b", 20, 1)].map(|(region, at_ms, rto_ms)| {
            Measurement {
                region: region.to_owned(),
                table: "t".to_owned(),
                rto_ms: Some(rto_ms),
                at_ms,
                ..Measurement::default()
            }
        }));
    let row = case.row("a");
    assert_eq!((row.rpo_ms, row.writes_at_risk_max), (Some(300), Some(12)));
    for (rto_ms, rpo_ms, expected) in [
        (5_000, 500, ""),
        (5_000, 200, "its RPO is 300 ms"),
        (5_000, 0, "an RPO of 0"),
        (2_000, 500, "its RTO was 4000 ms"),
        (500, 500, "a router waits 1000 ms"),
    ] {
        let objective = TableObjective { rto_ms_max: Some(rto_ms), rpo_ms_max: Some(rpo_ms) };
        case.evidence.objectives.insert("t".to_owned(), objective);
        let row = case.row("a");
        assert_eq!(row.prevents_readiness, !expected.is_empty(), "{row:?}");
        assert!(row.objective_missed.unwrap_or_default().starts_with(expected), "{expected}");
    }
}

#[test]
fn work_that_stops_and_missing_protections_are_listed() {
    let mut case = Case::global("ab");
    let trigger = |name: &str, region: Option<&str>| TriggerDescription {
        name: name.to_owned(),
        table: "t".to_owned(),
        region: region.map(str::to_owned),
        ..TriggerDescription::default()
    };
    case.shared.triggers =
        vec![trigger("here", Some("a")), trigger("origin", None), trigger("there", Some("b"))];
    case.copy("a").plans = vec!["daily".to_owned()];
    case.copy("a").protections = vec!["recovery".to_owned(), "policy".to_owned()];
    case.copy("b").protections = vec!["policy".to_owned()];
    let stopping = |case: &Case| {
        Vec::from_iter(
            case.loss("a").stopping.into_iter().map(|it| (it.name, it.continues_elsewhere)),
        )
    };
    let expected = [("here", false), ("origin", true), ("daily", false)];
    assert_eq!(stopping(&case), expected.map(|(name, continues)| (name.to_owned(), continues)));
    let mut case = case.automatic();
    assert!(stopping(&case)[2].1);
    case.shared.unable_plans = vec!["daily".to_owned()];
    assert!(!stopping(&case)[2].1);

    let (region, protection) = ("b".to_owned(), "recovery".to_owned());
    let missing = MissingProtection { region, protection, tables: names("t") };
    assert_eq!(case.loss("a").missing_protections, [missing]);
}

#[test]
fn the_load_is_added_to_the_region_that_takes_it_over() {
    let mut case = Case::global("abc");
    let load = |is_write, requests_per_s| TableLoad {
        table: "t".to_owned(),
        is_write,
        requests_per_s,
        units_per_s: None,
        item_bytes: Some(900),
    };
    case.node("a").load = vec![load(true, 100.0), load(false, 400.0)];
    case.node("a").cores_used = Some(3.0);
    case.node("b").load = vec![load(false, 200.0)];
    case.node("b").cores_used = Some(0.5);
    case.copy("b").limits =
        vec![ThroughputLimitFacts { table: "t".to_owned(), is_write: false, units_per_s: 250 }];
    // The writes take 100 kB a second.
    case.node("c").disk_room_bytes = Some(1_000_000_000);
    let loss = case.loss("a");
    let found =
        loss.estimates.iter().map(|it| (it.region.as_str(), it.headroom.as_str(), it.needed));
    assert_eq!(
        Vec::from_iter(found),
        [
            ("b", "tight", Some(3.5)),
            ("b", "sufficient", Some(8.64e9)),
            ("b", "insufficient", Some(300.0)),
            ("c", "sufficient", Some(0.1)),
            ("c", "tight", Some(8.64e9)),
        ]
    );
    assert!(loss.estimates.iter().all(|it| it.summary.contains("an estimated")));
    assert_eq!((loss.is_ready, loss.problems.len(), loss.concerns.len()), (false, 1, 2));
}

#[test]
fn missing_evidence_is_not_readiness() {
    let mut case = Case::global("abc");
    case.node("c").view = None;
    assert!(case.loss("a").problems[0].starts_with("the tables of c were not checked"));
    let mut case = Case::global("abc");
    case.node("c").has_auto_policy = true;
    assert!(case.loss("a").problems[0].contains("region_failure_policy"));
    let mut case = Case::global("abc");
    case.kill(3);
    assert!(case.loss("a").problems[0].starts_with("c is down already"));
}

#[test]
fn the_tables_of_drills_and_monitors_are_left_out() {
    let mut case = Case::regional("a");
    for (name, rows) in [
        ("drill-00000000000000aa", 0),
        ("drill-00000000000000aa-pair-1", 0),
        ("meridian-monitor", 0),
        ("drill-bits", 1),
    ] {
        case.copy("a").name = name.to_owned();
        assert_eq!(case.loss("a").tables.len(), rows, "{name}");
    }
}

#[test]
fn an_outage_names_the_tables_that_are_down_or_soon_will_be() {
    let found = |mut case: Case, silent_ms| {
        case.kill(1);
        let rows = unavailable_tables(&case.evidence(), "b", silent_ms);
        Vec::from_iter(rows.into_iter().map(|it| (it.resumes_if_lost, it.stops_in_ms)))
    };
    let mut case = Case::global("ab");
    assert!(found(case.clone(), 9_000).is_empty());
    case.table().rpo_limit_ms = Some(10_000);
    assert_eq!(found(case.clone(), 9_000), [(true, Some(1_000))]);
    assert_eq!(found(case.clone(), 11_000), [(true, None)]);
    case.table().write_region = Some("a".to_owned());
    assert_eq!(found(case.clone(), 9_000), [(true, None)]);
    case.table().successors.clear();
    assert_eq!(found(case, 9_000), [(false, None)]);
}
