//! The summaries of a cluster of the regions `us`, `eu` and `ap`, with three nodes each.

use super::*;
use crate::health::fixtures::{node, with_regions};
use crate::health::routers::RouterCheck;
use crate::health::{Evidence, Observations, judge, merged};
use crate::types::{
    Currency, GroupStatus, RegionCurrency, RegionState, RoutedRegion, RouterStatus, TableCopy,
};

const REGIONS: [&str; 3] = ["us", "eu", "ap"];

#[derive(Default)]
struct Case {
    /// The state of `us`, whose nodes are 1 to 3.
    state: RegionState,
    dead: Vec<u64>,
    /// The votes of `us` in the global group, in which each other region has one.
    votes: usize,
    currency: Vec<RegionCurrency>,
    routers: Vec<RouterCheck>,
    tables: Vec<TableAssessment>,
    is_playground: bool,
}

impl Case {
    fn outage(state: RegionState) -> Case {
        Case { state, dead: vec![1, 2, 3], ..Case::default() }
    }

    fn view(&self, own: u64) -> ClusterStatus {
        let region_of = |id: u64| REGIONS[(id as usize - 1) / 3];
        let region = region_of(own).to_owned();
        let lacks_majority = region == "us" && self.dead.len() > 1;
        let global =
            GroupStatus { leader: Some(4).filter(|_| self.votes < 2), ..Default::default() };
        let regional = GroupStatus {
            region: Some(region.clone()),
            leader: Some(own).filter(|_| !lacks_majority),
            ..GroupStatus::default()
        };
        let mut status = ClusterStatus {
            cluster_id: Some("c".to_owned()),
            node: own,
            region,
            groups: vec![global, regional],
            nodes: (1..=9).map(|id| node(id, region_of(id), !self.dead.contains(&id))).collect(),
            ..with_regions(&REGIONS.map(|name| (name, RegionState::Active)))
        };
        status.regions[0].state = self.state.clone();
        status
    }

    fn summary_with(&self, edit: impl FnOnce(&mut Observations<'_>)) -> ClusterSummary {
        let live = (1..=9).filter(|id| !self.dead.contains(id));
        let views = Vec::from_iter(live.map(|id| self.view(id)));
        let records = REGIONS.map(|name| Region {
            name: name.to_owned(),
            votes: Some(if name == "us" { self.votes } else { 1 }),
            ..Region::default()
        });
        let mut observed = Observations {
            evidence: Evidence::of(&views),
            status: merged(views),
            routers: self.routers.clone(),
            assessments: &self.tables,
            ..Observations::default()
        };
        observed.evidence.set_regions(records.to_vec());
        observed.status.currency.clone_from(&self.currency);
        edit(&mut observed);
        summarize(&SummaryInputs {
            status: &observed.status,
            report: &judge(&observed, Report::default()),
            assessments: observed.assessment_error.is_none().then_some(observed.assessments),
            records: &records,
            traffic_to: &[],
            is_playground: self.is_playground,
            now_ms: 0,
        })
    }

    fn summary(&self) -> ClusterSummary {
        self.summary_with(|_| {})
    }

    /// The command of the next step, followed by that of its alternative.
    fn commands(&self) -> Vec<String> {
        let step = self.summary().next.unwrap();
        let otherwise = step.otherwise.and_then(|it| it.command);
        step.command.into_iter().chain(otherwise).map(|it| it.to_string()).collect()
    }
}

const START: &str = "systemctl start meridian";

fn currency(state: Currency, unconfirmed_losses: &[&str]) -> Vec<RegionCurrency> {
    vec![RegionCurrency {
        region: "eu".to_owned(),
        state,
        unconfirmed_losses: unconfirmed_losses.iter().map(|it| (*it).to_owned()).collect(),
        ..RegionCurrency::default()
    }]
}

#[test]
fn a_cluster_without_tables_is_healthy() {
    let summary = Case::default().summary();
    assert_eq!(summary.headline, "Healthy. There are no tables yet.");
    assert_eq!(summary.next, None);
}

#[test]
fn a_cluster_that_is_not_initialized_has_only_that_step() {
    let summary = Case::default().summary_with(|observed| {
        observed.status.cluster_id = None;
        observed.status.ready = Some("the node belongs to no cluster".to_owned());
    });
    assert_eq!(summary.condition, ClusterCondition::Uninitialized);
    assert_eq!(summary.next.unwrap().command.unwrap().to_string(), "meridian admin cluster init");
}

#[test]
fn missing_evidence_is_not_healthy() {
    let unassessed = Case::default().summary_with(|it| it.assessment_error = Some("x".to_owned()));
    let unreported = Case::default().summary_with(|it| it.status.groups.truncate(2));
    let router =
        RouterCheck { admin: "r".to_owned(), status: Err("refused".to_owned()), is_partial: false };
    let unreachable = Case { routers: vec![router], ..Case::default() }.summary();
    for summary in [unassessed, unreported, unreachable] {
        assert_ne!(summary.condition, ClusterCondition::Healthy, "{summary:?}");
        assert!(summary.next.is_some(), "{summary:?}");
    }
}

#[test]
fn dead_nodes_are_started_first() {
    let mut case = Case { dead: vec![2], ..Case::default() };
    assert_eq!(case.commands(), [START, "meridian admin node remove 2"]);
    case.dead.push(3);
    assert_eq!(case.commands(), [START]);
    assert_eq!(case.summary().regions[0].condition, RegionCondition::Degraded);
    case.is_playground = true;
    assert_eq!(case.commands(), ["meridian admin node start 2"]);
}

#[test]
fn an_outage_is_resolved_in_three_steps() {
    let down = Case::outage(RegionState::Active);
    assert_eq!(down.commands(), ["meridian admin region fail us"]);
    assert_eq!(down.summary().regions[0].condition, RegionCondition::Down);
    assert_eq!(
        Case::outage(RegionState::Lost).commands(),
        [START, "meridian admin region rebuild us"]
    );
    let running = Case { state: RegionState::Lost, ..Case::default() };
    assert_eq!(running.commands(), ["meridian failback us"]);
    assert_eq!(running.summary().regions[0].condition, RegionCondition::AwaitingFailback);
}

#[test]
fn a_router_that_stopped_with_a_region_is_started_between_its_nodes_and_its_failback() {
    const START_ROUTER: &str = "systemctl start meridian-router";
    let admin = "https://r:8100".to_owned();
    let router = RouterCheck { admin, status: Err("refused".to_owned()), is_partial: false };
    let mut case = Case { routers: vec![router], ..Case::outage(RegionState::Lost) };
    assert_eq!(case.commands()[0], START);
    case.dead.clear();
    assert_eq!(case.commands(), [START_ROUTER, "meridian failback us"]);
    case.state = RegionState::Active;
    assert_eq!(case.commands(), [START_ROUTER]);
    assert!(case.summary().next.unwrap().advice.contains("the router at https://r:8100"));
}

#[test]
fn an_automatic_loss_is_confirmed() {
    let mut case = Case::outage(RegionState::Lost);
    case.currency = currency(Currency::Current, &["us"]);
    assert_eq!(case.commands(), ["meridian admin region fail us"]);
}

#[test]
fn overriding_the_majority_is_only_the_alternative() {
    let case = Case { votes: 2, ..Case::outage(RegionState::Active) };
    assert_eq!(case.commands(), [START, "meridian admin region fail us --without-majority"]);
}

#[test]
fn an_evacuation_is_no_failure() {
    let evacuated = Case { state: RegionState::Evacuated, ..Case::default() };
    assert_eq!(evacuated.summary().condition, ClusterCondition::NeedsAttention);
    assert_eq!(evacuated.commands(), ["meridian failback us"]);
    let draining = Case { state: RegionState::Draining, ..Case::default() };
    assert_eq!(draining.commands(), ["meridian evacuate us"]);
    assert_eq!(Case::outage(RegionState::Evacuated).commands()[0], START);
}

#[test]
fn a_region_that_a_router_has_left_awaits_its_failback() {
    let left = RoutedRegion { name: "us".to_owned(), abandoned: true, ..RoutedRegion::default() };
    let status = Ok(RouterStatus { regions: vec![left], ..RouterStatus::default() });
    let router = RouterCheck { admin: "r".to_owned(), status, is_partial: false };
    let case = Case { routers: vec![router], ..Case::default() };
    assert_eq!(case.commands(), ["meridian failback us"]);
    assert_eq!(case.summary().regions[0].condition, RegionCondition::AwaitingFailback);
}

#[test]
fn a_broken_link_is_repaired_before_a_failback() {
    let case = Case { state: RegionState::Evacuated, ..Case::default() };
    let mut views = Vec::from_iter((1..=9).map(|id| case.view(id)));
    for view in views.iter_mut().filter(|view| view.region == "eu") {
        for node in view.nodes.iter_mut().filter(|node| node.region == "us") {
            node.alive = false;
            node.silent_ms = Some(60_000);
        }
    }
    let step = case.summary_with(|it| it.evidence = Evidence::of(&views)).next.unwrap();
    assert!(step.advice.contains("the peer addresses of us and eu"), "{step:?}");
}

#[test]
fn a_region_that_catches_up_only_needs_time() {
    let case = Case { currency: currency(Currency::CatchingUp, &[]), ..Case::default() };
    assert_eq!(case.summary().regions[1].condition, RegionCondition::CatchingUp);
    assert_eq!(case.commands(), ["meridian status"]);
}

#[test]
fn a_table_without_a_second_copy_is_protected_next() {
    let copy = TableCopy {
        region: "us".to_owned(),
        condition: crate::types::CopyCondition::Current,
        lag_ms: crate::types::Figure::measured(0),
    };
    let table = TableAssessment {
        table: "orders".to_owned(),
        condition: TableCondition::SingleCopy,
        copies: vec![copy],
        served_in: vec!["us".to_owned()],
        next_step: Some("meridian protect orders --regions all".to_owned()),
        ..TableAssessment::default()
    };
    let mut case = Case { tables: vec![table], ..Case::default() };
    assert_eq!(case.summary().headline, "us serves orders. orders has no second copy.");
    assert_eq!(case.commands(), ["meridian protect orders --regions all"]);

    let slow = RoutedRegion { name: "eu".to_owned(), slow_path: true, ..RoutedRegion::default() };
    let status = Ok(RouterStatus { regions: vec![slow], ..RouterStatus::default() });
    case.routers.push(RouterCheck { admin: "r".to_owned(), status, is_partial: false });
    assert!(case.summary().findings.iter().any(|it| it.contains("moves no traffic")));
    assert_eq!(case.commands(), ["meridian protect orders --regions all"]);

    case.state = RegionState::Lost;
    assert!(case.summary().headline.contains("it serves only what no other region can."));
}
