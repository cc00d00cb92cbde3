//! Whole verdicts for a cluster of the regions `us`, `eu` and `ap`, with the nodes 1, 2 and 3.

use super::*;
use crate::fault::{Fault, FaultKind, Target};
use crate::health::fixtures::{node, with_regions};
use crate::health::merged;
use crate::health::nodes::NodeOutcome;
use crate::types::{
    Condition, Currency, GroupStatus, IdentitiesStatus, RegionCurrency, RegionHealth, RegionState,
    RoutedRegion, RouterStatus, TableCondition, UnavailableTable,
};
use proptest::prelude::*;

const REGIONS: [&str; 3] = ["us", "eu", "ap"];

/// The responses of all sources. `None` stands for a call that failed.
#[derive(Debug, Clone)]
struct Responses {
    statuses: Vec<Option<ClusterStatus>>,
    lags: Vec<Option<Lag>>,
    nodes: Vec<NodeOutcome>,
    router: Option<RouterStatus>,
    faults: Vec<ActiveFault>,
    assessments: Option<Vec<TableAssessment>>,
}

fn status_of(index: usize) -> ClusterStatus {
    let region = REGIONS[index].to_owned();
    let group = |region| GroupStatus { region, leader: Some(2), ..GroupStatus::default() };
    let health = RegionHealth {
        region: region.clone(),
        condition: Condition::Healthy,
        ..Default::default()
    };
    ClusterStatus {
        cluster_id: Some("c".into()),
        feature_level: 5,
        node: index as u64 + 1,
        groups: vec![group(None), group(Some(region.clone()))],
        nodes: (1..).zip(REGIONS).map(|(id, region)| node(id, region, true)).collect(),
        health: vec![health],
        identities: vec![IdentitiesStatus { age_ms: Some(1), ..Default::default() }],
        region,
        ..with_regions(&REGIONS.map(|name| (name, RegionState::Active)))
    }
}

fn assessment(table: &str, condition: TableCondition, served_in: &[&str]) -> TableAssessment {
    let served_in = served_in.iter().map(|it| (*it).to_owned()).collect();
    TableAssessment { table: table.into(), condition, served_in, ..Default::default() }
}

fn crash_of(target: Target) -> ActiveFault {
    let fault = Fault { id: "f1".into(), kind: FaultKind::Crash, target };
    ActiveFault { fault, remaining_ms: None }
}

impl Responses {
    fn healthy() -> Responses {
        let lag = |index: usize| Lag {
            table: "music".into(),
            origin: REGIONS[(index + 1) % 3].into(),
            target: REGIONS[index].into(),
            lag_ms: Some(40),
        };
        let routed =
            |name: &str| RoutedRegion { name: name.into(), healthy: true, ..Default::default() };
        let regions = REGIONS.map(routed).to_vec();
        Responses {
            statuses: (0..3).map(status_of).map(Some).collect(),
            lags: (0..3).map(lag).map(Some).collect(),
            nodes: vec![NodeOutcome::Ready; 3],
            router: Some(RouterStatus { region: "eu".into(), regions, ..Default::default() }),
            faults: Vec::new(),
            assessments: Some(vec![assessment("music", TableCondition::SingleCopy, &["eu"])]),
        }
    }

    fn without_us(state: &RegionState) -> Responses {
        let mut responses = Responses::healthy();
        responses.statuses[0] = None;
        responses.nodes[0] = NodeOutcome::Unchecked("refused".into());
        responses.router.as_mut().unwrap().regions[0].abandoned = true;
        for status in responses.statuses.iter_mut().flatten() {
            status.nodes[0].alive = false;
            status.regions[0].state = state.clone();
            status.unavailable_tables = vec![UnavailableTable {
                table: "sessions".into(),
                silent_regions: vec!["us".into()],
                ..Default::default()
            }];
            status.currency = vec![RegionCurrency {
                region: status.region.clone(),
                state: Currency::Current,
                lacks: vec!["us".into()],
                lacks_for_ms: 9_000,
                unreachable: vec!["us".into()],
                unconfirmed_losses: Vec::new(),
                paused_tables: vec!["music".into()],
            }];
        }
        responses
    }

    fn break_part(&mut self, part: u8, index: usize) {
        let status = self.statuses[index].as_mut().unwrap();
        match part {
            0 => status.health[0].condition = Condition::Degraded,
            1 => status.health[0].condition = Condition::Overloaded,
            2 => status.nodes[index].short_of_disk = true,
            3 => status.groups[1].leader = None,
            4 => status.identities[0].age_ms = Some(60_000),
            5 => self.lags[index].as_mut().unwrap().lag_ms = Some(60_000),
            6 => self.nodes[index] = NodeOutcome::NotReady("loading".into()),
            7 => self.router.as_mut().unwrap().regions[index].abandoned = true,
            8 => self.router.as_mut().unwrap().regions[index].slow_path = true,
            9 => self.faults.push(crash_of(Target::Node { node: index as u64 + 1 })),
            _ => self.assessments = Some(vec![assessment("music", TableCondition::Down, &[])]),
        }
    }

    fn drop_part(&mut self, part: u8, index: usize) {
        match part {
            0 => self.statuses[index] = None,
            1 => self.statuses[index].iter_mut().for_each(|it| it.health.clear()),
            2 => self.statuses[index].iter_mut().for_each(|it| it.identities[0].age_ms = None),
            3 => self.lags[index] = None,
            4 => {
                self.nodes[index] = NodeOutcome::Unchecked("timed out".into());
                self.faults.retain(|it| it.fault.target != Target::Node { node: index as u64 + 1 });
            }
            5 => self.router = None,
            _ => self.assessments = None,
        }
    }

    fn judge(&self) -> Report {
        let statuses = Vec::from_iter(self.statuses.iter().flatten().cloned());
        let regions_where = |is_missing: &dyn Fn(usize) -> bool| {
            Vec::from_iter((0..3).filter(|it| is_missing(*it)).map(|it| REGIONS[it].to_owned()))
        };
        let nodes = (1..).zip(&self.nodes).map(|(id, outcome)| NodeCheck {
            node: Some(id),
            admin: format!("http://n{id}"),
            outcome: outcome.clone(),
        });
        let router = RouterCheck {
            admin: "http://r".into(),
            status: self.router.clone().ok_or_else(|| "refused".to_owned()),
            is_partial: false,
        };
        let observed = Observations {
            evidence: Evidence::of(&statuses),
            status: merged(statuses),
            silent_regions: regions_where(&|it: usize| self.statuses[it].is_none()),
            skipped_regions: Vec::new(),
            lags: self.lags.iter().flatten().cloned().collect(),
            regions_without_lag: regions_where(&|it: usize| self.lags[it].is_none()),
            nodes: nodes.collect(),
            routers: vec![router],
            faults: self.faults.clone(),
            assessments: self.assessments.as_deref().unwrap_or_default(),
            assessment_error: self.assessments.is_none().then(|| "timed out".to_owned()),
        };
        judge(&observed, Report::default())
    }
}

proptest! {
    #[test]
    fn dropping_evidence_never_makes_a_check_pass(
        broken in prop::collection::vec((0..11_u8, 0..3_usize), 1..3),
        dropped in prop::collection::vec((0..7_u8, 0..3_usize), 1..4),
    ) {
        let mut responses = Responses::healthy();
        for (part, index) in broken {
            responses.break_part(part, index);
        }
        let before = responses.judge();
        prop_assert!(!before.passes_strictly(), "{:?}", before);
        for (part, index) in dropped {
            responses.drop_part(part, index);
            let after = responses.judge();
            prop_assert!(before.passes() || !after.passes(), "{:?}", after);
            prop_assert!(!after.passes_strictly(), "{:?}", after);
        }
    }
}

#[test]
fn a_table_whose_condition_is_unknown_fails_the_strict_check() {
    let mut responses = Responses::healthy();
    responses.assessments = Some(vec![assessment("music", TableCondition::Unknown, &["eu"])]);
    let report = responses.judge();
    assert!(report.passes() && !report.passes_strictly(), "{report:?}");
    assert!(report.concerns[0].what.contains("music"), "{report:?}");
}

#[test]
fn a_single_copy_passes_but_no_missing_response_does() {
    assert!(Responses::healthy().judge().passes_strictly());
    for part in 0..7 {
        let mut responses = Responses::healthy();
        responses.drop_part(part, 1);
        assert!(!responses.judge().passes_strictly(), "{part}");
    }
    let mut responses = Responses::healthy();
    responses.lags[0].as_mut().unwrap().lag_ms = None;
    assert!(!responses.judge().passes_strictly());
}

#[test]
fn a_dead_region_is_one_finding_with_one_command() {
    for (state, command) in [(RegionState::Active, "fail us"), (RegionState::Lost, "rebuild us")] {
        let report = Responses::without_us(&state).judge();
        let [outage] = &report.problems[..] else { panic!("{report:?}") };
        assert!(report.concerns.is_empty(), "{report:?}");
        let line = outage.to_string();
        for words in [
            "no node of region us responds",
            "node 1 of us does not answer",
            "writes to table sessions fail",
            "eu serves table music",
        ] {
            assert!(line.contains(words), "{line}");
        }
        assert!(line.ends_with(command) && !line.contains("which is Active"), "{line}");
        assert_eq!(line.matches("meridian admin").count(), 1, "{line}");
    }
}

#[test]
fn a_region_that_a_fault_has_stopped_is_not_given_up() {
    let mut responses = Responses::without_us(&RegionState::Active);
    responses.faults.push(crash_of(Target::Region { region: "us".into() }));
    let report = responses.judge();
    assert!(
        report.problems.iter().all(|it| it.to_string().ends_with("fault stop f1")),
        "{report:?}"
    );
}

#[test]
fn a_cluster_that_is_not_initialized_is_one_finding() {
    let mut responses = Responses::healthy();
    for status in responses.statuses.iter_mut().flatten() {
        status.cluster_id = None;
        status.ready = Some("the node belongs to no cluster".into());
        status.groups.iter_mut().for_each(|group| group.leader = None);
    }
    let report = responses.judge();
    let [problem] = &report.problems[..] else { panic!("{report:?}") };
    assert!(problem.to_string().ends_with("meridian admin cluster init"), "{problem}");
}
