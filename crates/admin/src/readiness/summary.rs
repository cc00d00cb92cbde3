//! Readiness as people want to see it: a verdict, a line for each loss, the reasons, and the one next step.
//!
//! # Invariants
//!
//! - Only a loss that passes the strict check is plainly ready.
//!
//! Tested by the snapshots of `meridian readiness`.

use super::predict::failback_concern;
use crate::health::summary::Step;
use crate::health::{Command, format_table_names};
use crate::types::{Outlook, Readiness, RegionReadiness, TableCondition, TableOutlook};
use meridian_client::readable::{self, list, plural};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Ordered from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadinessVerdict {
    Ready,
    /// It passes `--check`, but not `--check --strict`.
    PartlyReady,
    NotReady,
}

impl ReadinessVerdict {
    fn of(loss: &RegionReadiness) -> ReadinessVerdict {
        if loss.is_strictly_ready() {
            ReadinessVerdict::Ready
        } else if loss.is_ready {
            ReadinessVerdict::PartlyReady
        } else {
            ReadinessVerdict::NotReady
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            ReadinessVerdict::Ready => "ready",
            ReadinessVerdict::PartlyReady => "partly ready",
            ReadinessVerdict::NotReady => "not ready",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReadinessSummary {
    pub verdict: ReadinessVerdict,
    pub headline: String,
    pub losses: Vec<LossLine>,
    /// The findings that apply to the loss of every region. The lines do not repeat them.
    pub findings: Vec<String>,
    pub next: Option<Step>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LossLine {
    pub region: String,
    pub verdict: ReadinessVerdict,
    /// The regions that would have the routers' traffic.
    pub traffic_to: Vec<String>,
    /// Such as `2 fail over, 1 down`.
    pub tables: String,
    /// Such as `none` or `last 46 ms`.
    pub writes_at_risk: String,
    /// The most urgent first.
    pub findings: Vec<String>,
}

pub fn summarize(readiness: &Readiness) -> ReadinessSummary {
    let mut losses = Vec::from_iter(readiness.regions.iter().map(line));
    let mut shared = Vec::new();
    if let [first, _, ..] = losses.as_slice() {
        shared.clone_from(&first.findings);
        shared.retain(|finding| losses.iter().all(|loss| loss.findings.contains(finding)));
    }
    for loss in &mut losses {
        loss.findings.retain(|finding| !shared.contains(finding));
    }
    let verdict = losses.iter().map(|it| it.verdict).max().unwrap_or(ReadinessVerdict::NotReady);
    ReadinessSummary {
        verdict,
        headline: headline(readiness, verdict, &losses),
        next: next_step(readiness),
        findings: shared,
        losses,
    }
}

fn headline(readiness: &Readiness, verdict: ReadinessVerdict, losses: &[LossLine]) -> String {
    let worst = losses.iter().filter(|loss| loss.verdict == verdict);
    let worst = Vec::from_iter(worst.map(|loss| loss.region.as_str()));
    let regions = if worst.len() > 1 && worst.len() == losses.len() {
        "any one region"
    } else {
        &worst.join(" or ")
    };
    let mut text = readable::sentence(&format!("{} for the loss of {regions}", verdict.label()));
    let only_copies = BTreeSet::from_iter(only_copies(readiness).map(|it| it.table.as_str()));
    if readiness.regions.iter().all(|loss| loss.tables.is_empty()) {
        text += " There are no tables yet.";
    } else if !only_copies.is_empty() {
        let verb = if only_copies.len() == 1 { "has" } else { "have" };
        text += &format!(" {} {verb} no second copy.", plural(only_copies.len(), "table"));
    }
    if let Some(region) = awaiting_failback(readiness) {
        text += &format!(" {region} awaits its failback.");
    }
    text
}

fn awaiting_failback(readiness: &Readiness) -> Option<&str> {
    let concerns = &readiness.regions.first()?.concerns;
    let mut regions = readiness.regions.iter().map(|loss| loss.region.as_str());
    regions.find(|region| concerns.contains(&failback_concern(region)))
}

fn only_copies(readiness: &Readiness) -> impl Iterator<Item = &TableOutlook> {
    readiness.regions.iter().flat_map(|loss| &loss.tables).filter(|table| table.is_only_copy)
}

fn line(loss: &RegionReadiness) -> LossLine {
    let targets = BTreeSet::from_iter(loss.routers.iter().filter_map(|it| it.traffic_then.clone()));
    LossLine {
        region: loss.region.clone(),
        verdict: ReadinessVerdict::of(loss),
        traffic_to: Vec::from_iter(targets),
        tables: outlooks(&loss.tables),
        writes_at_risk: writes_at_risk(&loss.tables),
        findings: findings(loss),
    }
}

/// The unaffected tables are counted only if there are no others.
fn outlooks(tables: &[TableOutlook]) -> String {
    let mut parts = Vec::new();
    let mut add = |outlook: Outlook, of_one: &str, of_several: &str| match tables
        .iter()
        .filter(|table| table.outlook == outlook)
        .count()
    {
        0 => {}
        1 => parts.push(format!("1 {of_one}")),
        count => parts.push(format!("{} {of_several}", readable::count(count as f64))),
    };
    add(Outlook::FailsOver, "fails over", "fail over");
    add(Outlook::NeedsOperator, "needs an operator", "need an operator");
    add(Outlook::Unavailable, "down", "down");
    add(Outlook::Unknown, "unknown", "unknown");
    if tables.is_empty() {
        "-".to_owned()
    } else if parts.is_empty() {
        "unaffected".to_owned()
    } else {
        parts.join(", ")
    }
}

fn writes_at_risk(tables: &[TableOutlook]) -> String {
    let only_copies = tables.iter().filter(|table| table.is_only_copy).count();
    if only_copies > 0 {
        return format!("all of {}", plural(only_copies, "table"));
    }
    let spans_ms: Option<Vec<u64>> = tables.iter().map(|table| table.rpo_ms).collect();
    match spans_ms.map(|spans_ms| spans_ms.into_iter().max().unwrap_or(0)) {
        None => "unknown".to_owned(),
        Some(0) => "none".to_owned(),
        Some(ms) => format!("last {}", readable::milliseconds(ms as f64)),
    }
}

fn findings(loss: &RegionReadiness) -> Vec<String> {
    let mut tables: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for table in &loss.tables {
        if let Some(consequence) = consequence(table) {
            tables.entry(consequence).or_default().insert(&table.table);
        }
    }
    let names =
        |tables: &[String]| format_table_names(&tables.iter().map(String::as_str).collect());
    let mut findings = loss.problems.clone();
    for (consequence, tables) in tables {
        findings.push(format!("{} would {consequence}", format_table_names(&tables)));
    }
    findings.extend(loss.concerns.iter().cloned());
    for work in loss.stopping.iter().filter(|work| !work.continues_elsewhere) {
        let tables = names(&work.tables);
        findings.push(format!("{} {} of {tables} {}", work.kind, work.name, work.consequence));
    }
    let mut lacking: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for missing in &loss.missing_protections {
        let what = format!("{} for {}", missing.protection, names(&missing.tables));
        lacking.entry(what).or_default().push(&missing.region);
    }
    for (what, regions) in lacking {
        findings.push(format!("{} would lack {what}", list(&regions)));
    }
    findings
}

/// What would happen to a table, unless it would simply be served.
fn consequence(table: &TableOutlook) -> Option<String> {
    if let Some(missed) = &table.objective_missed {
        return Some(format!("miss the objective: {missed}"));
    }
    let reason = table.reason.as_ref()?;
    Some(match &table.command {
        Some(command) => format!("wait for an operator ({reason}), who runs `{command}`"),
        None => format!("be down: {reason}"),
    })
}

fn next_step(readiness: &Readiness) -> Option<Step> {
    let status = || Some(Command::Meridian("status".to_owned()));
    if readiness.assessments.iter().any(|table| table.condition == TableCondition::Down) {
        return Some(Step::new("end the present outage first", status()));
    }
    if let Some(region) = awaiting_failback(readiness) {
        let advice = format!("return {region} to service");
        return Some(Step::new(advice, Some(Command::failback(region))));
    }
    if readiness.regions.iter().any(|loss| !loss.problems.is_empty()) {
        return Some(Step::new("resolve these findings. To see what is wrong now", status()));
    }
    let only_needs_marking = |loss: &RegionReadiness| {
        let command = Some(Command::fail(&loss.region).to_string());
        loss.tables.iter().any(|table| table.command == command)
    };
    if readiness.regions.iter().any(only_needs_marking) {
        let advice = "to fail over without an operator, set `region_failure_policy = \"auto\"` on every node";
        return Some(Step::new(advice, None));
    }
    let name = &only_copies(readiness).next()?.table;
    Step::for_table(readiness.assessments.iter().find(|it| it.table == *name)?)
}
