//! Predictions for the regions `a`, `b` and `c` of `cluster_model::fixtures`.

use super::*;
use crate::cluster_model::fixtures::{Case, names, router};
use crate::cluster_model::{commit, evidence, world};
use crate::types::Outlook::{FailsOver, NeedsOperator, Unaffected, Unavailable};
use crate::types::*;

impl Case {
    pub(super) fn loss(&self, region: &str) -> RegionReadiness {
        predict(&self.evidence()).regions.into_iter().find(|it| it.region == region).unwrap()
    }

    /// The regions that receive and commit a write while no region is lost.
    fn present_path(&self) -> Option<[String; 2]> {
        let evidence = self.evidence();
        let cluster = evidence::Cluster::of(&evidence).unwrap();
        let world = world::World::without(&cluster, None);
        let path = world.write(&evidence.routers[0].1, &cluster.tables["t"]).ok()?;
        Some([path.entry, path.region].map(String::from))
    }

    pub(super) fn row(&self, lost: &str) -> TableOutlook {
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

/// A table in three regions whose RPO limit stops the writes of `a` once `b` is lost.
fn refused_in_a() -> Case {
    let mut case = Case::global("abc");
    case.table().rpo_limit_ms = Some(5_000);
    case.copy("c").lag_ms.insert("a".to_owned(), 60_000);
    case
}

#[test]
fn an_unknown_lag_does_not_pass_for_one_within_the_rpo_limit() {
    let mut case = refused_in_a();
    case.copy("c").lag_ms.remove("a");
    let loss = case.loss("b");
    let is_named = loss.problems.iter().any(|it| it.contains("RPO limit may stop the writes in a"));
    assert!(!loss.is_ready && is_named, "{loss:?}");
}

#[test]
fn a_refused_write_is_not_resent_to_an_abandoned_region_or_one_that_is_catching_up() {
    refused_in_a().expect("b", FailsOver, "c", "");
    let mut case = refused_in_a();
    case.evidence.routers[0].1.regions[2].abandoned = true;
    case.expect("b", Unavailable, "", "");
    let mut case = refused_in_a();
    case.evidence.routers[0].1.regions[2].currency = Some(Currency::CatchingUp);
    case.expect("b", Unavailable, "", "");
}

#[test]
fn a_refused_write_is_resent_in_the_configured_order_until_another_error() {
    let mut case = refused_in_a();
    case.copy("b").lag_ms.insert("a".to_owned(), 60_000);
    case.evidence.routers[0].1.failover_order = Some(names("cb"));
    assert_eq!(case.present_path().unwrap(), ["b", "b"]);
    case.copy("b").lacks_policy = true;
    assert_eq!(case.present_path(), None);
}

#[test]
fn a_region_that_is_catching_up_does_not_replace_a_degraded_one() {
    let mut case = Case::global("abc");
    let router = &mut case.evidence.routers[0].1;
    router.leave_degraded = true;
    router.regions[1].degraded = true;
    case.expect("a", FailsOver, "c", "");
    case.evidence.routers[0].1.regions[2].currency = Some(Currency::CatchingUp);
    case.expect("a", FailsOver, "b", "");
}

#[test]
fn a_home_that_is_catching_up_comes_last() {
    let mut case = Case::global("bc");
    assert_eq!(case.present_path().unwrap(), ["b", "b"]);
    case.evidence.routers[0].1.regions[1].currency = Some(Currency::CatchingUp);
    assert_eq!(case.present_path().unwrap(), ["c", "c"]);
}

#[test]
fn an_incomplete_replica_prefers_the_source_that_was_evacuated_to_its_region() {
    let mut case = Case::global("abc");
    case.table().replicas[0].state = ReplicaState::Creating;
    assert_eq!(case.present_path().unwrap(), ["a", "b"]);
    case.shared.regions[2].state = RegionState::Evacuated;
    case.shared.regions[2].evacuated_to = Some("a".to_owned());
    assert_eq!(case.present_path().unwrap(), ["a", "c"]);
}

#[test]
fn a_replica_that_is_being_removed_stays_the_source_of_an_incomplete_one() {
    let mut case = Case::global("abc");
    case.table().replicas[0].state = ReplicaState::Creating;
    case.table().replicas[1].state = ReplicaState::Deleting;
    assert_eq!(case.present_path().unwrap(), ["a", "b"]);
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
fn a_table_that_is_becoming_strong_has_one_copy() {
    let mut case = Case::global("abc");
    case.table().is_strong = true;
    case.table().replicas[1].state = ReplicaState::Creating;
    case.table().replicas[2].state = ReplicaState::Creating;
    let row = case.row("a");
    assert!(row.is_only_copy && row.rpo_ms != Some(0), "{row:?}");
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
    let case = backfilling("abc");
    case.expect("a", FailsOver, "c", "");
}

/// The table is in `a` and `b`, and `a` is Evacuated and current. The router does not list `c`.
fn evacuated() -> Case {
    let mut case = Case::global("ab").with_routers(&["b"]);
    case.evidence.routers[0].1.regions.extend(router("a").regions);
    case.shared.regions[0].state = RegionState::Evacuated;
    case.table().replicas[0].heir = Some("b".to_owned());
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
fn a_standby_is_reactivated_if_every_node_can_do_that() {
    let mut case = evacuated().automatic();
    case.expect("b", FailsOver, "a", "");
    case.node("c").reactivates_standbys = false;
    case.expect("b", NeedsOperator, "a", "meridian admin region fail b");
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
fn a_current_standby_is_preferred_to_an_older_one_that_is_behind() {
    let mut case = Case::global("abc").with_routers(&["bac"]).automatic();
    for index in [0, 2] {
        case.shared.regions[index].state = RegionState::Evacuated;
        case.table().replicas[index].heir = Some("b".to_owned());
    }
    case.evidence.routers[0].1.failover_order = Some(Vec::new());
    case.copy("a").lag_ms.insert("b".to_owned(), 600_000);
    case.copy("c").lag_ms.insert("b".to_owned(), 100);
    case.expect("b", FailsOver, "c", "");
    case.copy("c").lag_ms.clear();
    case.expect("b", NeedsOperator, "a", "meridian admin region fail b --force");
}

#[test]
fn a_reactivated_standby_ends_the_waiver_of_an_rpo_limit() {
    // `b` is the last region that serves `u`, and its standby `a` is Lost and far behind `c` in `t`.
    let mut case = Case::global("ac");
    let mut other = Case::global("ab").shared.global_tables.remove(0);
    other.name = "u".to_owned();
    other.id = 8;
    case.shared.global_tables.push(other);
    case.shared.regions[0].state = RegionState::Lost;
    case.table().rpo_limit_ms = Some(5_000);
    case.table().replicas[0].confirms_writes = false;
    case.table().replicas[0].is_awaited = false;
    case.copy("a").lag_ms.insert("c".to_owned(), 60_000);
    let evidence = case.evidence();
    let cluster = evidence::Cluster::of(&evidence).unwrap();
    let table = &cluster.tables["t"];
    let world = world::World::without(&cluster, Some("b"));
    assert_eq!(world.accept(table, "c"), Ok("c"));
    let marked = world.with_silent_regions_lost();
    assert_eq!(marked.accept(table, "c"), Err(commit::Obstacle::RpoLimit("c")));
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
    case.copy("a").unconfirmed_changes_by.insert("b".to_owned(), 12);
    case.copy("b").lag_ms.insert("a".to_owned(), 300);
    case.copy("c").lag_ms.insert("a".to_owned(), 900);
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
        (5_000, 200, "its RPO is up to 300 ms"),
        (5_000, 0, "an RPO of 0"),
        (2_000, 500, "its RTO was 4 s"),
        (3_990, 500, "its RTO was 4000 ms"),
        (500, 500, "a router waits 1 s"),
    ] {
        let objective = TableObjective { rto_ms_max: Some(rto_ms), rpo_ms_max: Some(rpo_ms) };
        case.evidence.objectives.insert("t".to_owned(), objective);
        let row = case.row("a");
        assert_eq!(row.prevents_readiness, !expected.is_empty(), "{row:?}");
        assert!(row.objective_missed.unwrap_or_default().starts_with(expected), "{expected}");
    }
}

#[test]
fn a_wait_that_packet_loss_has_extended_counts_against_the_objective() {
    let mut case = Case::global("abc");
    let objective = TableObjective { rto_ms_max: Some(3_000), rpo_ms_max: None };
    case.evidence.objectives.insert("t".to_owned(), objective);
    case.evidence.routers[0].1.regions[1].leave_after_ms = Some(7_000);
    assert_eq!(case.row("a").objective_missed, None);
    case.evidence.routers[0].1.regions[0].leave_after_ms = Some(7_000);
    let missed = case.row("a").objective_missed.unwrap();
    assert!(missed.starts_with("a router waits 7 s"), "{missed}");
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

    let region = "b".to_owned();
    let protection = "recovery".to_owned();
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
    case.table().replicas[1].state = ReplicaState::Creating;
    assert_eq!(found(case, 9_000), [(false, None)]);
}

#[test]
fn a_region_that_awaits_its_failback_is_not_plainly_ready() {
    let mut case = Case::global("abc");
    case.evidence.routers[0].1.regions[2].abandoned = true;
    let summary = summary::summarize(&predict(&case.evidence()));
    assert_ne!(summary.verdict, summary::ReadinessVerdict::Ready);
    assert!(summary.headline.ends_with("c awaits its failback."), "{summary:?}");
    assert_eq!(summary.next.unwrap().command.unwrap().to_string(), "meridian failback c");
}
