//! Assesses each application table: where its copies are, where it is served, what is at risk, what protects it, and
//! the one next step. The status, readiness, the table list and the console display the result.
//!
//! # Invariants
//!
//! - The assessment is a pure function of the evidence.
//! - A table is `protected` only if every check could be made, so missing evidence never improves its condition.
//!
//! Tested by `assessment/tests.rs`.

mod copies;
mod failover;
mod risks;
mod service;
#[cfg(test)]
mod tests;

use crate::cluster_model::evidence::{Cluster, Evidence, Table};
use crate::cluster_model::loss::Loss;
use crate::tool_tables::is_application_table;
use crate::types::{CopyCondition, Figure, TableAssessment, TableCondition, TableCopy};
use service::Service;
use std::collections::BTreeSet;

/// The assessment of every application table that a node or a router knows, by name.
pub fn assess(evidence: &Evidence) -> Vec<TableAssessment> {
    let Some(cluster) = Cluster::of(evidence) else {
        let tables = evidence.unreachable_tables().into_iter();
        let tables = tables.filter(|(name, _)| is_application_table(name));
        return tables.map(|(name, regions)| assess_without_nodes(name, &regions)).collect();
    };
    let present = Loss::present(&cluster);
    let losses = Vec::from_iter(cluster.regions().iter().map(|it| Loss::of(&cluster, &it.name)));
    let tables = cluster.application_tables().into_iter();
    tables.map(|table| assess_table(&present, &losses, table)).collect()
}

fn assess_table<'e>(present: &Loss<'e>, losses: &[Loss<'e>], table: &Table<'e>) -> TableAssessment {
    let world = &present.before;
    let copies = copies::of(world, table);
    let service = Service::of(present, table);
    let mut assessment = TableAssessment {
        table: table.name.to_owned(),
        condition: TableCondition::Protected,
        served_in: service.regions.iter().map(|region| (*region).to_owned()).collect(),
        protections: copies::protections(table, &copies),
        ..TableAssessment::default()
    };
    let losses = Vec::from_iter(losses.iter().filter(|it| service.regions.contains(&it.region)));
    let risk = risks::worst(world, table, &copies, &service);
    if let Some(risk) = risk.or_else(|| failover::risk(&losses, table)) {
        assessment.condition = risk.condition;
        assessment.risk = Some(risk.description);
        assessment.next_step = Some(risk.next_step);
    }
    assessment.copies = copies;
    assessment
}

/// A table that routers cannot reach, while no node has provided a view.
fn assess_without_nodes(name: &str, regions: &BTreeSet<&str>) -> TableAssessment {
    let copies = regions.iter().map(|region| TableCopy {
        region: (*region).to_owned(),
        condition: CopyCondition::Unreachable,
        lag_ms: Figure::unknown("no node has reported it"),
    });
    let regions = Vec::from_iter(regions.iter().copied()).join(" and ");
    TableAssessment {
        table: name.to_owned(),
        condition: TableCondition::Down,
        copies: copies.collect(),
        risk: Some(format!("it exists only in {regions}, where a router reaches no node")),
        next_step: Some(format!("start the nodes of {regions}")),
        ..TableAssessment::default()
    }
}
