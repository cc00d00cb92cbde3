//! The plans for clusters with the data regions `a`, `b` and `c`, and the witness `w`.

use super::*;
use crate::types::{
    CopyProtections, Objective, Region, RegionProtections, RegionState, ReplicaState,
    RestorableWindow, TableObjective, TableReplica,
};
use std::time::Duration;

fn table(name: &str) -> CopyProtections {
    CopyProtections { name: name.into(), id: 1, is_complete: true, ..Default::default() }
}

/// A cluster in which these regions have a copy of the table.
fn cluster(copy: &CopyProtections, regions: &[&str]) -> Survey {
    let replica =
        |region: &&str| TableReplica { region: (*region).into(), status: ReplicaState::Active };
    let copy = CopyProtections { replicas: regions.iter().map(replica).collect(), ..copy.clone() };
    let mut survey = Survey::default();
    for name in ["a", "b", "c", "w"] {
        survey.regions.push(Region {
            name: name.into(),
            is_witness: name == "w",
            ..Region::default()
        });
        let protections = RegionProtections {
            region: name.into(),
            feature_level: 5,
            has_archive: true,
            requires_keys: true,
            tables: if regions.contains(&name) { vec![copy.clone()] } else { Vec::new() },
        };
        survey.protections.insert(name.into(), protections);
    }
    survey
}

fn region<'s>(survey: &'s mut Survey, name: &str) -> &'s mut RegionProtections {
    survey.protections.get_mut(name).unwrap()
}

fn request(regions: &str) -> Request {
    Request {
        tables: vec!["orders".into()],
        regions: regions.parse().unwrap(),
        rto: Some(Duration::from_secs(10)),
        rpo: Some(Duration::from_secs(2)),
        recovery_days: None,
    }
}

fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(Step::to_string).collect()
}

fn refusal(survey: &Survey, request: &Request) -> String {
    Plan::new(survey, request).unwrap_err().to_string()
}

#[test]
fn all_means_the_data_regions_and_each_replica_gets_the_protections() {
    let copy = CopyProtections { has_policy: true, deletion_protection: true, ..table("orders") };
    let plan = Plan::new(&cluster(&copy, &["b"]), &request("all")).unwrap();
    let settings =
        "the resource policy of b, deletion protection and 35 days of point-in-time recovery";
    assert_eq!(
        steps(&plan),
        [
            "Keep 35 days of point-in-time recovery for orders in b".to_owned(),
            format!("Add a replica of orders in a, with {settings}"),
            format!("Add a replica of orders in c, with {settings}"),
            "Set an objective of RTO 10s and RPO 2s for orders".to_owned(),
        ]
    );
    assert!(plan.notes.is_empty() && plan.omissions.is_empty(), "{plan:?}");
}

#[test]
fn a_weaker_request_changes_nothing_and_says_what_stays() {
    let copy = CopyProtections { recovery_days: Some(30), ..table("orders") };
    let mut survey = cluster(&copy, &["a", "b"]);
    let limits = TableObjective { rto_ms_max: Some(5000), rpo_ms_max: Some(2000) };
    survey.objectives.tables.insert("orders".into(), limits);
    let plan = Plan::new(&survey, &Request { recovery_days: Some(7), ..request("a") }).unwrap();
    assert!(plan.steps.is_empty(), "{plan:?}");
    for kept in ["30 days of recovery in a", "copy in b", "stricter objective of RTO 5s;"] {
        assert!(plan.notes.iter().any(|note| note.contains(kept)), "{kept}: {plan:?}");
    }
    assert_eq!(
        plan.tables[0].to_string(),
        "orders is in a and b, with 30 days of point-in-time recovery in each. Its objective is RTO 5s and RPO 2s."
    );
}

#[test]
fn the_source_is_a_copy_with_a_policy() {
    let mut survey = cluster(&table("orders"), &["a", "b"]);
    region(&mut survey, "a").tables[0].deletion_protection = true;
    region(&mut survey, "b").tables[0].has_policy = true;
    let plan = Plan::new(&survey, &request("all")).unwrap();
    assert!(steps(&plan)[2].contains("in c, with the resource policy of b, deletion protection"));
    assert_eq!(plan.notes.len(), 2, "{plan:?}");
}

#[test]
fn an_interrupted_run_is_continued() {
    let copy = CopyProtections { recovery_days: Some(7), ..table("orders") };
    let mut survey = cluster(&copy, &["a", "b"]);
    region(&mut survey, "a").tables[0].replicas[1].status = ReplicaState::Creating;
    region(&mut survey, "b").tables.clear();
    let plan = Plan::new(&survey, &Request { rto: None, rpo: None, ..request("a,b") }).unwrap();
    assert_eq!(
        steps(&plan),
        ["Wait for the replica of orders in b, and keep 7 days of point-in-time recovery there"]
    );
}

#[test]
fn what_cannot_be_done_is_named() {
    let mut survey = cluster(&table("orders"), &["a"]);
    region(&mut survey, "a").has_archive = false;
    region(&mut survey, "b").has_archive = false;
    survey.regions[2].state = RegionState::Evacuated;
    let plan = Plan::new(&survey, &request("all")).unwrap();
    assert_eq!(steps(&plan)[0], "Add a replica of orders in b");
    assert!(plan.omissions[0].contains("in c, because the region is out of service"));
    assert!(
        plan.omissions[1].contains("stays off in a and b, because the nodes there have no archive")
    );
}

#[test]
fn no_replica_is_added_while_the_policy_of_a_copy_is_unknown() {
    let mut survey = cluster(&table("orders"), &["a", "b"]);
    survey.protections.remove("b");
    let plan = Plan::new(&survey, &request("all")).unwrap();
    assert!(!plan.steps.iter().any(|step| matches!(step, Step::AddReplica { .. })));
    assert_eq!(plan.omissions.len(), 2, "{plan:?}");
}

#[test]
fn wrong_requests_are_refused_with_the_remedy() {
    let mut survey = cluster(&table("orders"), &["a", "b"]);
    assert!(refusal(&survey, &request("a,w")).contains("w is a witness"));
    assert!(refusal(&survey, &request("x")).contains("the data regions are a, b and c"));
    assert!(
        refusal(&survey, &Request { rpo: Some(Duration::ZERO), ..request("a") })
            .contains("strong table")
    );
    assert!(
        refusal(&survey, &Request { tables: vec!["x*".into()], ..request("a") })
            .contains("no table x*")
    );
    region(&mut survey, "b").tables[0].id = 2;
    assert!(refusal(&survey, &request("all")).contains("different tables"));
}

fn zero_rpo(regions: &str) -> Request {
    Request { rto: None, rpo: Some(Duration::ZERO), ..request(regions) }
}

#[test]
fn a_cluster_of_two_regions_is_not_advised_to_remove_a_replica() {
    let mut survey = cluster(&table("orders"), &["a", "b"]);
    survey.regions.truncate(2);
    assert!(refusal(&survey, &zero_rpo("all")).contains("the cluster has 2; add a region"));
}

#[test]
fn an_rpo_of_zero_converts_the_tables_and_states_the_consequences() {
    let mut survey = cluster(&table("orders"), &["a"]);
    region(&mut survey, "a").tables.extend([table("carts"), table("logs")]);
    let round_trips = [("b", 80.0), ("c", 60.0), ("w", 20.0)];
    survey.round_trips_ms.insert("a".into(), round_trips.map(|(to, ms)| (to.into(), ms)).into());
    let both = Request { tables: vec!["orders".into(), "carts".into()], ..zero_rpo("all") };
    let plan = Plan::new(&survey, &both).unwrap();
    assert_eq!(steps(&plan)[0], "Make carts and orders strong in a, b and c");
    assert!(steps(&plan)[2].starts_with("Wait for the replica of carts in b, and keep 35 days"));
    assert!(!plan.steps.iter().any(|step| matches!(step, Step::AddReplica { .. })));
    assert!(plan.notes[0].contains("about 60 ms longer than now in a"), "{plan:?}");
    assert!(plan.notes[0].contains("140 ms in b and 120 ms in c"), "{plan:?}");
    assert!(plan.notes[1].contains("will be refused: logs."), "{plan:?}");

    let plan = Plan::new(&survey, &zero_rpo("a,b")).unwrap();
    assert_eq!(steps(&plan)[0], "Make orders strong in a and b, with the witness w");
    assert!(plan.notes[0].contains("about 20 ms longer"), "{plan:?}");
    assert!(refusal(&survey, &zero_rpo("a")).contains("exactly three regions"));
    survey.protections.remove("c");
    assert!(refusal(&survey, &zero_rpo("all")).contains("while c is out of service"));
}

#[test]
fn an_rpo_of_zero_is_claimed_only_after_the_conversion() {
    let strong = CopyProtections { is_strong: true, recovery_days: Some(7), ..table("orders") };
    let mut survey = cluster(&strong, &["a", "b", "c"]);
    let plan = Plan::new(&survey, &zero_rpo("all")).unwrap();
    assert_eq!(steps(&plan), ["Set an objective of RPO 0s for orders"]);
    assert!(plan.tables[0].has_zero_rpo);
    region(&mut survey, "b").tables[0].is_changing_regions = true;
    let plan = Plan::new(&survey, &zero_rpo("all")).unwrap();
    assert_eq!(steps(&plan)[0], "Wait for the conversion of orders");
    assert!(!plan.tables[0].has_zero_rpo);

    let error = refusal(&cluster(&table("orders"), &["a", "b"]), &zero_rpo("all"));
    assert!(error.contains("3. Remove each other replica") && error.contains("only one copy"));
}

#[test]
fn many_tables_share_few_objectives_and_another_objective_is_left_alone() {
    let mut survey = cluster(&table("orders"), &[]);
    let copy = |number| CopyProtections { recovery_days: Some(1), ..table(&format!("t{number}")) };
    region(&mut survey, "a").tables = (0..2500).map(copy).collect();
    let other =
        Objective { name: "rto-10s-rpo-2s".into(), rto_ms_max: Some(1), ..Default::default() };
    survey.objectives.objectives.push(other);
    let plan = Plan::new(&survey, &Request { tables: vec!["t*".into()], ..request("a") }).unwrap();
    let sizes = plan.steps.iter().map(|step| match step {
        Step::ExtendObjective(it) => format!("{} {}", it.name, it.tables.len()),
        other => other.to_string(),
    });
    assert_eq!(
        Vec::from_iter(sizes),
        ["rto-10s-rpo-2s-2 1000", "rto-10s-rpo-2s-3 1000", "rto-10s-rpo-2s-4 500"]
    );
}

#[test]
fn a_rewind_uses_a_region_that_has_the_history_or_names_the_earliest_time() {
    let mut survey = cluster(&table("orders"), &["a", "b", "c"]);
    let error = history::regions_with_history(&survey, "orders", 1).unwrap_err();
    assert!(error.to_string().contains("meridian protect orders"), "{error}");
    for (name, earliest_ms) in [("b", 9000), ("c", 4500)] {
        let copy = &mut region(&mut survey, name).tables[0];
        copy.recovery_days = Some(1);
        copy.window = Some(RestorableWindow { earliest_ms, latest_ms: 20_000 });
    }
    let unarchived = &mut region(&mut survey, "a").tables[0];
    unarchived.recovery_days = Some(1);
    unarchived.recovery_since_ms = Some(10_000);
    assert_eq!(history::regions_with_history(&survey, "orders", 9000).unwrap(), ["b", "c"]);
    assert_eq!(history::regions_with_history(&survey, "orders", 5000).unwrap(), ["c"]);
    let error = history::regions_with_history(&survey, "orders", 1).unwrap_err();
    assert!(error.to_string().contains("--to '1970-01-01 00:00:05 UTC'"), "{error}");
}
