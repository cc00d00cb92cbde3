//! The one state of each region, which combines its record, its nodes, its currency and the routers.
//!
//! Tested by `tests.rs`.

use super::SummaryInputs;
use crate::health::report::Finding;
use crate::types::{Condition, CopyCondition, Currency, Figure, Region, RegionState};
use meridian_client::readable;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionCondition {
    /// It takes the traffic of a router, or the writes of a table.
    Serving,
    /// It could take traffic.
    Ready,
    Witness,
    /// None of its nodes responds, whatever its record says.
    Down,
    /// Its nodes run, but it gets no traffic before a failback: it is Lost, or a router has left it.
    AwaitingFailback,
    FailingBack,
    Evacuating,
    Evacuated,
    Degraded,
    CatchingUp,
    /// Other nodes reach it, but it has not reported to this tool.
    Unchecked,
}

impl RegionCondition {
    pub fn label(self) -> &'static str {
        match self {
            RegionCondition::Serving => "serving",
            RegionCondition::Ready => "ready",
            RegionCondition::Witness => "witness",
            RegionCondition::Down => "down",
            RegionCondition::AwaitingFailback => "awaiting failback",
            RegionCondition::FailingBack => "failing back",
            RegionCondition::Evacuating => "being evacuated",
            RegionCondition::Evacuated => "evacuated",
            RegionCondition::Degraded => "degraded",
            RegionCondition::CatchingUp => "catching up",
            RegionCondition::Unchecked => "not checked",
        }
    }

    pub fn is_normal(self) -> bool {
        matches!(self, Self::Serving | Self::Ready | Self::Witness)
    }

    pub(super) fn is_evacuation(self) -> bool {
        matches!(self, Self::Evacuating | Self::Evacuated)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RegionLine {
    pub name: String,
    pub condition: RegionCondition,
    /// The state in the cluster's records, which is Active until a region that is down is marked Lost.
    pub recorded_state: RegionState,
    /// When it went down or left service, since the Unix epoch, if that is known.
    pub since_ms: Option<u64>,
    pub nodes: usize,
    pub nodes_up: usize,
    /// How far its replicas are behind, such as `caught up`. `None` if it is down, or follows no running region.
    pub replication: Option<String>,
}

/// A region that has been removed keeps its record, but has no line.
pub(super) fn lines(inputs: &SummaryInputs<'_>) -> Vec<RegionLine> {
    let status = inputs.status;
    let mut regions = Vec::from_iter(&status.regions);
    regions.retain(|region| !status.members(&region.name).is_empty());
    regions.sort_by_key(|region| record(inputs, &region.name).and_then(|it| it.number));
    regions.into_iter().map(|region| line(inputs, &region.name, &region.state)).collect()
}

fn record<'i>(inputs: &SummaryInputs<'i>, name: &str) -> Option<&'i Region> {
    inputs.records.iter().find(|record| record.name == name)
}

fn line(inputs: &SummaryInputs<'_>, name: &str, state: &RegionState) -> RegionLine {
    let members = inputs.status.members(name);
    let condition = condition(inputs, name, state);
    let is_down = condition == RegionCondition::Down;
    let since_ms = if is_down {
        let silent_ms = members.iter().filter_map(|node| node.silent_ms).min();
        silent_ms.map(|silent_ms| inputs.now_ms.saturating_sub(silent_ms))
    } else if *state == RegionState::Active {
        None
    } else {
        record(inputs, name).filter(|it| it.state == *state).map(|it| it.since_ms)
    };
    RegionLine {
        name: name.to_owned(),
        condition,
        recorded_state: state.clone(),
        since_ms,
        nodes: members.len(),
        nodes_up: members.iter().filter(|node| node.alive).count(),
        replication: if is_down { None } else { replication(inputs, name) },
    }
}

fn condition(inputs: &SummaryInputs<'_>, name: &str, state: &RegionState) -> RegionCondition {
    let SummaryInputs { status, report, .. } = inputs;
    let has_problem = |about: fn(&Finding) -> Option<&str>| {
        report.problems.iter().any(|problem| about(problem) == Some(name))
    };
    if !status.has_live_node(name) {
        return RegionCondition::Down;
    }
    match state {
        RegionState::Active => {}
        RegionState::Draining => return RegionCondition::Evacuating,
        RegionState::Evacuated => return RegionCondition::Evacuated,
        RegionState::Lost => return RegionCondition::AwaitingFailback,
        RegionState::Recovering => return RegionCondition::FailingBack,
        RegionState::Removed | RegionState::Other(_) => return RegionCondition::Unchecked,
    }
    let group = status.groups.iter().find(|group| group.region.as_deref() == Some(name));
    let mut health = status.health.iter().filter(|it| it.region == name);
    let mut tables = inputs.assessments.unwrap_or_default().iter();
    if group.is_some_and(|group| group.leader.is_none())
        || health.any(|it| it.condition == Condition::Degraded)
    {
        RegionCondition::Degraded
    } else if has_problem(Finding::region_out_of_service) {
        RegionCondition::AwaitingFailback
    } else if status.currency.iter().any(|it| it.region == name && it.state != Currency::Current) {
        RegionCondition::CatchingUp
    } else if record(inputs, name).is_some_and(|it| it.is_witness) {
        RegionCondition::Witness
    } else if group.is_none() || has_problem(Finding::silent_region) {
        RegionCondition::Unchecked
    } else if inputs.traffic_to.iter().any(|it| it == name)
        || tables.any(|table| table.served_in.iter().any(|it| it == name))
    {
        RegionCondition::Serving
    } else {
        RegionCondition::Ready
    }
}

/// The lag behind a region that is down only measures the outage, so it is left out.
fn replication(inputs: &SummaryInputs<'_>, name: &str) -> Option<String> {
    let replicated = inputs.assessments?.iter().filter(|table| table.copies.len() > 1);
    let mut lag_ms = None::<u64>;
    for copy in replicated.flat_map(|table| &table.copies).filter(|copy| copy.region == name) {
        if copy.condition == CopyCondition::Unknown {
            return Some("unknown".to_owned());
        }
        if let Figure::Measured { value } = copy.lag_ms {
            lag_ms = lag_ms.max(Some(value));
        }
    }
    lag_ms.map(|ms| readable::lag(ms as f64))
}
