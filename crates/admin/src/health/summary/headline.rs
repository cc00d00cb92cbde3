//! The sentences with which a summary begins.
//!
//! Tested by `tests.rs`.

use super::{ClusterCondition, RegionCondition, RegionLine, SummaryInputs, TableLine};
use crate::types::{RegionState, TableCondition};
use meridian_client::readable::{self, list, plural};
use std::collections::BTreeMap;

/// More tables than this are counted instead of named.
const NAMED_TABLES_MAX: usize = 3;

pub(super) fn of(
    inputs: &SummaryInputs<'_>,
    condition: ClusterCondition,
    regions: &[RegionLine],
    tables: &[TableLine],
) -> String {
    if condition == ClusterCondition::Uninitialized {
        return "The cluster is not initialized.".to_owned();
    }
    if regions.is_empty() {
        return "No node reports the status of the cluster.".to_owned();
    }
    let mut sentences =
        Vec::from_iter(regions.iter().filter_map(|it| region(it, tables, inputs.now_ms)));
    if sentences.is_empty() {
        sentences.extend(opening(inputs, condition));
    }
    if inputs.assessments.is_none() {
        sentences.push("The tables could not be checked.".to_owned());
    } else if tables.is_empty() {
        let is_complete = regions.iter().all(|it| it.condition.is_normal());
        let sentence = if is_complete { "There are no tables yet." } else { "No table is known." };
        sentences.push(sentence.to_owned());
    }
    sentences.extend(service(tables));
    sentences.extend(risks(tables));
    sentences.join(" ")
}

fn opening(inputs: &SummaryInputs<'_>, condition: ClusterCondition) -> Option<String> {
    let report = inputs.report;
    if condition == ClusterCondition::Healthy {
        Some("Healthy.".to_owned())
    } else if !report.problems.is_empty() {
        Some(format!("The cluster has {}.", plural(report.problems.len(), "problem")))
    } else if !report.concerns.is_empty() {
        Some(format!("The cluster has {}.", plural(report.concerns.len(), "concern")))
    } else {
        None
    }
}

fn region(region: &RegionLine, tables: &[TableLine], now_ms: u64) -> Option<String> {
    let name = &region.name;
    let since = region.since_ms.map(|ms| readable::past_time(ms, now_ms));
    let label = region.condition.label();
    Some(match region.condition {
        RegionCondition::Serving | RegionCondition::Ready | RegionCondition::Witness => {
            return None;
        }
        RegionCondition::Down => {
            let record = match &region.recorded_state {
                RegionState::Active => String::new(),
                state => format!(", and is marked {state}"),
            };
            match since {
                Some(since) => format!("{name} has been down since {since}{record}."),
                None => format!("{name} is down{record}."),
            }
        }
        RegionCondition::AwaitingFailback
            if tables.iter().any(|it| it.served_in.contains(name)) =>
        {
            format!(
                "{name} is running, but until its failback it serves only what no other region can."
            )
        }
        RegionCondition::AwaitingFailback => {
            format!("{name} is running, but takes no traffic until its failback.")
        }
        RegionCondition::Evacuated => match since {
            Some(since) => format!("{name} has been evacuated since {since}."),
            None => format!("{name} is evacuated."),
        },
        RegionCondition::Unchecked => format!("{name} was not checked."),
        RegionCondition::FailingBack
        | RegionCondition::Evacuating
        | RegionCondition::Degraded
        | RegionCondition::CatchingUp => format!("{name} is {label}."),
    })
}

/// The names of a few tables, or the number of many.
pub fn table_names(tables: &[impl AsRef<str>]) -> String {
    if tables.len() > NAMED_TABLES_MAX { plural(tables.len(), "table") } else { list(tables) }
}

fn names(tables: &mut [&str]) -> String {
    tables.sort_unstable();
    table_names(tables)
}

/// What is served where.
fn service(lines: &[TableLine]) -> Vec<String> {
    let mut served: BTreeMap<&[String], Vec<&str>> = BTreeMap::new();
    for line in lines.iter().filter(|line| !line.served_in.is_empty()) {
        let tables = served.entry(line.served_in.as_slice()).or_default();
        tables.extend(line.tables.iter().map(String::as_str));
    }
    let sentences = served.into_iter().map(|(regions, mut tables)| {
        let verb = if regions.len() == 1 { "serves" } else { "serve" };
        format!("{} {verb} {}.", list(regions), names(&mut tables))
    });
    sentences.collect()
}

/// The tables that are not protected, the worst first.
fn risks(lines: &[TableLine]) -> Vec<String> {
    let sentence = |condition: TableCondition, of_one: &str, of_several: &str| {
        let lines = lines.iter().filter(|line| line.condition == condition);
        let mut tables = Vec::from_iter(lines.flat_map(|line| &line.tables).map(String::as_str));
        let predicate = match tables.len() {
            0 => return None,
            1 => of_one,
            _ => of_several,
        };
        Some(format!("{} {predicate}.", names(&mut tables)))
    };
    let sentences = [
        sentence(TableCondition::Down, "is down", "are down"),
        sentence(TableCondition::AtRisk, "is at risk", "are at risk"),
        sentence(TableCondition::Unknown, "was not fully checked", "were not fully checked"),
        sentence(TableCondition::SingleCopy, "has no second copy", "have no second copy"),
    ];
    sentences.into_iter().flatten().collect()
}
