//! Assessments for the regions `a`, `b` and `c` of `cluster_model::fixtures`.

use super::assess;
use crate::cluster_model::fixtures::Case;
use crate::cluster_model::generated;
use crate::types::TableCondition::{AtRisk, Down, Protected, SingleCopy, Unknown};
use crate::types::*;
use proptest::prelude::*;

fn assessed(case: &Case) -> TableAssessment {
    assess(&case.evidence()).remove(0)
}

#[track_caller]
fn expect(case: &Case, condition: &TableCondition, next_step: &str) {
    let found = assessed(case);
    assert_eq!(found.condition, *condition, "{found:?}");
    assert_eq!(found.next_step.as_deref(), Some(next_step), "{found:?}");
    assert!(found.risk.is_some(), "{found:?}");
}

#[test]
fn current_replicas_protect_a_table() {
    let mut case = Case::global("ab");
    case.copy("b").protections = vec!["point-in-time recovery".to_owned()];
    let found = assessed(&case);
    assert_eq!(found.condition, Protected);
    assert_eq!(found.served_in, ["a"]);
    assert_eq!(found.protections, ["current replicas in a, b", "point-in-time recovery in b"]);
    assert_eq!(found.copies[1].lag_ms, Figure::measured(100));
    assert!(found.risk.is_none() && found.next_step.is_none());
    assert_eq!(assessed(&Case::global("abc").with_routers(&["abc", "cba"])).served_in, ["a", "c"]);
}

#[test]
fn a_single_copy_is_protected_if_another_region_can_take_a_replica() {
    let mut case = Case::regional("a").with_routers(&["acb"]);
    let command = "meridian protect t --regions all";
    expect(&case, &SingleCopy, command);
    case.shared.regions[2].is_witness = true;
    expect(&case, &SingleCopy, command);
    case.shared.regions[1].state = RegionState::Lost;
    expect(&case, &SingleCopy, "return b to service, and add a replica there");

    let mut case = Case::global("ab");
    case.table().replicas[1].state = ReplicaState::Creating;
    expect(&case, &SingleCopy, "wait until its replica in b is complete");
}

#[test]
fn a_table_whose_only_region_is_down_is_listed() {
    let mut case = Case::regional("a");
    case.kill(1);
    case.evidence.routers[0].1.regions[0].healthy = false;
    case.evidence.routers[0].1.regions[0].unreachable_tables = vec!["t".to_owned()];
    expect(&case, &Down, "start the nodes of a");
    let found = assessed(&case);
    assert_eq!(found.copies[0].condition, CopyCondition::Unreachable);
    assert!(found.served_in.is_empty());
    case.evidence.nodes.clear();
    expect(&case, &Down, "start the nodes of a");
}

#[test]
fn an_outage_leaves_a_table_at_risk_or_names_the_command_that_restores_it() {
    let mut case = Case::global("ab");
    case.kill(1);
    expect(&case, &AtRisk, "start the nodes of a");
    assert_eq!(assessed(&case).served_in, ["b"]);
    case.table().write_region = Some("a".to_owned());
    expect(&case, &Down, "meridian admin region fail a");

    let mut returned = Case::global("ab");
    returned.shared.regions[0].state = RegionState::Lost;
    expect(&returned, &AtRisk, "meridian failback a");
}

#[test]
fn a_stale_replica_a_namesake_a_lost_witness_and_a_failing_router_are_risks() {
    let mut case = Case::global("abc");
    case.copy("b").lag_ms.insert("a".to_owned(), 60_000);
    expect(&case, &AtRisk, "meridian admin lag");
    assert!(assessed(&case).risk.unwrap().starts_with("its copy in b is 60 s behind a"));

    let mut case = Case::global("ab");
    case.add_copy("c", 8);
    assert!(assessed(&case).risk.unwrap().contains("unrelated tables"));

    let mut case = Case::global("ab");
    case.table().is_strong = true;
    case.table().witness = Some("c".to_owned());
    assert_eq!(assessed(&case).condition, Protected);
    case.kill(3);
    expect(&case, &AtRisk, "start the nodes of c");

    expect(&Case::global("ab").with_routers(&["abc", "c"]), &AtRisk, "meridian admin status");
}

#[test]
fn a_table_that_would_not_fail_over_is_not_protected() {
    let readiness = "meridian readiness a";
    expect(&Case::global("ac").with_routers(&["ab"]), &AtRisk, readiness);

    let mut case = Case::global("ab");
    case.copy("b").access = Some(TableAccess::default());
    expect(&case, &AtRisk, readiness);
    case.copy("b").access = None;
    expect(&case, &Unknown, readiness);

    let mut case = Case::global("ab");
    case.table().write_region = Some("a".to_owned());
    expect(&case, &AtRisk, readiness);
    assert_eq!(assessed(&case.automatic()).condition, Protected);
}

#[test]
fn a_lost_data_directory_is_not_a_full_disk() {
    for (region, condition) in [("a", Down), ("b", AtRisk)] {
        let mut case = Case::global("ab");
        case.node(region).is_short_of_disk = true;
        case.node(region).disk_condition = Some(DiskCondition::Lost);
        expect(&case, &condition, "meridian admin status");
        assert!(assessed(&case).risk.unwrap().contains("was deleted, replaced or unmounted"));
    }
}

#[test]
fn missing_evidence_is_unknown() {
    let mut case = Case::global("ab");
    case.copy("b").lag_ms.clear();
    expect(&case, &Unknown, "meridian admin lag");
    assert!(matches!(assessed(&case).copies[1].lag_ms, Figure::Unknown { .. }));
    let mut case = Case::global("ab");
    case.node("b").view = None;
    expect(&case, &Unknown, "meridian admin status");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn dropping_evidence_never_protects_a_table(
        full in generated::evidence(),
        gaps in generated::gaps(),
    ) {
        let is_protected = |all: Vec<TableAssessment>| all.iter().any(|it| it.condition == Protected);
        let reduced = generated::without(&full, &gaps);
        prop_assert!(is_protected(assess(&full)) || !is_protected(assess(&reduced)));
    }
}
