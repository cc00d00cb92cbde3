//! Chooses the one next step: for the most urgent problem, or else for a concern, or else for the worst table.
//! A concern that clears by itself comes last.
//!
//! Tested by `tests.rs`.

use super::{ClusterCondition, RegionCondition, RegionLine, SummaryInputs};
use crate::health::outage::host_addresses;
use crate::health::report::{Command, Finding, NextStep, Runbook};
use crate::types::{NodeStatus, RegionState, TableAssessment};
use meridian_client::readable::list;
use serde::Serialize;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    /// It begins in lower case, and leads up to the command if there is one.
    pub advice: String,
    pub command: Option<Command>,
    /// What to do if the step is impossible. Its advice states the condition.
    pub otherwise: Option<NextStep>,
    #[serde(skip)]
    pub runbook: Option<Runbook>,
}

impl Step {
    pub fn new(advice: impl Into<String>, command: Option<Command>) -> Step {
        Step { advice: advice.into(), command, otherwise: None, runbook: None }
    }

    /// The step for a table that is not protected.
    pub fn for_table(table: &TableAssessment) -> Option<Step> {
        let name = &table.table;
        let next = table.next_step.as_deref()?;
        let protect = Command::Protect { table: name.clone() };
        if next == protect.to_string() {
            let advice = format!("give {name} a copy in the other regions");
            return Some(Step::new(advice, Some(protect)));
        }
        let risk = table.risk.as_deref().unwrap_or(table.condition.as_str());
        Some(match next.strip_prefix("meridian ") {
            Some(arguments) => Step::new(
                format!("attend to {name} ({risk})"),
                Some(Command::Meridian(arguments.to_owned())),
            ),
            None => Step::new(format!("for {name} ({risk}), {next}"), None),
        })
    }

    fn of(finding: &Finding) -> Step {
        let mut command = finding.next.command.clone();
        // The tool has checked these routers, so the same selection of the cluster finds them again.
        if let Some(Command::Failback { routers, .. }) = &mut command {
            routers.clear();
        }
        Step { runbook: Some(finding.runbook), ..Step::new(finding.next.advice.as_str(), command) }
    }
}

pub(super) fn next(
    inputs: &SummaryInputs<'_>,
    condition: ClusterCondition,
    regions: &[RegionLine],
) -> Option<Step> {
    let report = inputs.report;
    if condition == ClusterCondition::Uninitialized {
        return report.problems.last().map(Step::of);
    }
    if let Some(problem) = report.problems.iter().min_by_key(|it| urgency_rank(it, regions)) {
        return Some(for_problem(inputs, problem, regions));
    }
    if let Some(concern) = report.concerns.iter().find(|it| !it.is_transient) {
        return Some(Step::of(concern));
    }
    let has = |condition| regions.iter().any(|it| it.condition == condition);
    if has(RegionCondition::CatchingUp) {
        let command = Command::Meridian("status".to_owned());
        return Some(Step::new("wait a few seconds, and check again", Some(command)));
    }
    if has(RegionCondition::Unchecked) {
        let advice = "select the cluster with a file that lists all its regions; to print one";
        return Some(Step::new(advice, Some(Command::Admin("cluster-file".to_owned()))));
    }
    let Some(tables) = inputs.assessments else {
        let command = Command::Admin("tables".to_owned());
        return Some(Step::new("find out why the tables were not checked", Some(command)));
    };
    let worst = tables.iter().min_by_key(|table| table.condition.urgency_rank());
    worst.and_then(Step::for_table).or_else(|| report.concerns.first().map(Step::of))
}

/// A failback needs a running region, so it follows the causes that would make it fail. It precedes the other
/// problems, many of which it ends.
fn urgency_rank(problem: &Finding, regions: &[RegionLine]) -> u8 {
    if problem.runbook == Runbook::Drills {
        return 0;
    }
    if let Some(name) = problem.silent_region() {
        // Once its loss is recorded, a region that stays down must not keep the others out of service.
        let is_lost = |it: &RegionLine| it.name == name && it.recorded_state == RegionState::Lost;
        return if regions.iter().any(is_lost) { 4 } else { 1 };
    }
    let Some(name) = problem.region_out_of_service() else {
        return if problem.silent_node().is_some() || problem.is_broken_link() { 2 } else { 5 };
    };
    let has_majority = |it: &RegionLine| it.name == name && it.nodes_up * 2 > it.nodes;
    if regions.iter().any(has_majority) { 3 } else { 6 }
}

fn for_problem(inputs: &SummaryInputs<'_>, problem: &Finding, regions: &[RegionLine]) -> Step {
    let step = Step::of(problem);
    let status = inputs.status;
    let region = |name: Option<&str>| regions.iter().find(|it| Some(it.name.as_str()) == name);
    if problem.runbook == Runbook::Drills {
        return step;
    }
    if let Some(down) = region(problem.silent_region()).filter(|it| it.nodes_up == 0) {
        return for_outage(inputs, down, step);
    }
    if let Some(node) = status.nodes.iter().find(|it| Some(it.id) == problem.silent_node()) {
        let can_remove = step.command == Some(Command::Admin(format!("node remove {}", node.id)));
        let remedy = if can_remove { "remove it" } else { "start a new node, and add that" };
        let advice = format!("if it is permanently lost, {remedy}");
        let otherwise = Some(NextStep { advice, command: step.command });
        return Step { otherwise, runbook: step.runbook, ..start_nodes(inputs, &[node], "") };
    }
    // The region has lost the majority of its nodes, and `region fail` is refused while the others respond.
    if let Some(Command::Fail { region, .. }) = &step.command
        && status.has_live_node(region)
    {
        let mut down = status.members(region);
        down.retain(|node| !node.alive);
        if !down.is_empty() {
            return Step { runbook: step.runbook, ..start_nodes(inputs, &down, "") };
        }
    }
    match region(problem.region_out_of_service()) {
        Some(region) => for_return(inputs, region, step),
        None => start_router(problem).unwrap_or(step),
    }
}

/// `step` is that of the finding that the region is out of service.
fn for_return(inputs: &SummaryInputs<'_>, region: &RegionLine, step: Step) -> Step {
    let name = &region.name;
    if region.condition == RegionCondition::Evacuating {
        let command = Some(Command::Evacuate { region: name.clone() });
        return Step { advice: format!("wait until {name} is evacuated"), command, ..step };
    }
    // A region's router usually stops with it, and a failback is not complete until every router has confirmed it.
    if let Some(start) = inputs.report.problems.iter().find_map(start_router) {
        let advice =
            format!("if the router will not return soon, return {name} to service without it");
        return Step { otherwise: Some(NextStep { advice, command: step.command }), ..start };
    }
    let advice = match region.condition {
        RegionCondition::Evacuated => format!("when {name} should take traffic again, fail back"),
        _ => format!("return {name} to service"),
    };
    Step { advice, ..step }
}

/// `None` unless the problem is that a router does not report its status.
fn start_router(problem: &Finding) -> Option<Step> {
    let url = problem.silent_router()?;
    let advice = format!("start the router at {url}, unless that URL is wrong. On its host");
    Some(Step { advice, ..Step::of(problem) })
}

/// `step` is that of the region's finding, which knows what the cluster would accept.
fn for_outage(inputs: &SummaryInputs<'_>, region: &RegionLine, step: Step) -> Step {
    let name = &region.name;
    let start = start_nodes(inputs, &inputs.status.members(name), ", and check the status again");
    let otherwise = match step.command {
        Some(Command::Fail { is_without_majority: false, is_forced: false, .. })
            if region.recorded_state != RegionState::Evacuated =>
        {
            return step;
        }
        Some(Command::Fail { is_without_majority: true, .. }) => NextStep {
            advice: format!(
                "the other regions have no majority without {name}. Only if it is permanently lost and all its nodes \
                 are stopped, continue without it"
            ),
            command: step.command,
        },
        Some(Command::Fail { is_forced: true, .. }) => NextStep {
            advice: format!(
                "if {name} will not return soon, reactivate a Lost region in its place, which may lack many writes"
            ),
            command: step.command,
        },
        Some(Command::Fail { .. }) => NextStep {
            advice: format!("if {name} will not return soon, mark it Lost"),
            command: step.command,
        },
        _ if region.recorded_state == RegionState::Lost => NextStep::admin(
            format!("if {name} is permanently lost, start new nodes, and rebuild it"),
            format!("region rebuild {name}"),
        ),
        _ => return Step { runbook: step.runbook, ..start },
    };
    Step { otherwise: Some(otherwise), runbook: step.runbook, ..start }
}

/// `nodes` belong to one region. `then` continues the advice.
fn start_nodes(inputs: &SummaryInputs<'_>, nodes: &[&NodeStatus], then: &str) -> Step {
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id.to_string()));
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    let region = nodes.first().map(|node| node.region.as_str()).unwrap_or_default();
    let advice = format!("start {noun} {} of {region}{then}", list(&ids));
    match ids.first() {
        Some(id) if inputs.is_playground => {
            Step::new(advice, Some(Command::Admin(format!("node start {id}"))))
        }
        _ => {
            let hosts = if nodes.len() == 1 { "its host" } else { "each host" };
            let command = Command::Host("systemctl start meridian".to_owned());
            Step::new(format!("{advice}. On {hosts}{}", host_addresses(nodes)), Some(command))
        }
    }
}
