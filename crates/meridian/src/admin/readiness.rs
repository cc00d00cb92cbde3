//! `admin readiness`: what would happen if a region were lost now.
//!
//! Tested below, and by `tests/operations/regions/test_readiness.py`.

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{bail, ensure};
use clap::Args;
use meridian_admin::Body;
use meridian_admin::health::format_table_names;
use meridian_admin::readiness::{Sources, TIMEOUT, gather_from};
use meridian_admin::types::{
    Outlook, Readiness, RegionReadiness, TableAssessment, TableCondition, TableOutlook,
};
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const RISKS_SHOWN_MAX: usize = 10;

#[derive(Debug, Args)]
pub struct ReadinessArgs {
    /// Show only the loss of this region [default: each region in turn].
    #[arg(value_name = "REGION")]
    lost_region: Option<String>,
    /// Exit with status 1 if the cluster is not ready for a loss.
    #[arg(long)]
    check: bool,
    /// Let --check also fail for concerns, tables without a second copy, triggers and plans that stop, and missing
    /// protections.
    #[arg(long, requires = "check")]
    strict: bool,
}

pub(super) async fn run(
    cluster: &Cluster,
    args: &ReadinessArgs,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let readiness = args.predict(cluster).await?;
    output::print_result(globals.output, &readiness.to_json(), |_| text(&readiness));
    args.enforce(&readiness)
}

impl ReadinessArgs {
    /// The prediction for the selected regions.
    pub async fn predict(&self, cluster: &Cluster) -> anyhow::Result<Readiness> {
        let nodes = cluster.named_nodes();
        let sources = Sources {
            nodes: nodes.iter().map(|(_, url)| cluster.client(url, TIMEOUT)).collect(),
            routers: cluster.routers().iter().map(|url| cluster.client(url, TIMEOUT)).collect(),
        };
        let mut readiness = gather_from(sources).await?;
        if let Some(lost) = &self.lost_region {
            let names =
                Vec::from_iter(readiness.regions.iter().map(|it| it.region.as_str())).join(", ");
            readiness.regions.retain(|it| it.region == *lost);
            ensure!(
                !readiness.regions.is_empty(),
                "there is no region {lost}; the cluster has {names}"
            );
        }
        Ok(readiness)
    }

    /// Fails if `--check` does.
    pub fn enforce(&self, readiness: &Readiness) -> anyhow::Result<()> {
        let passes = |row: &RegionReadiness| {
            if self.strict { row.is_strictly_ready() } else { row.is_ready }
        };
        let failed = readiness.regions.iter().filter(|row| !passes(row));
        let failed = Vec::from_iter(failed.map(|row| row.region.as_str()));
        if self.check && !failed.is_empty() {
            bail!("the cluster is not ready for the loss of {}", failed.join(", "));
        }
        Ok(())
    }
}

pub fn text(readiness: &Readiness) -> String {
    let summary = Vec::from_iter(readiness.regions.iter().map(summary_row));
    let details = readiness.regions.iter().map(details);
    let mut blocks = vec![show::text(&json!({ "readiness": summary }))];
    blocks.extend(present_risks(&readiness.assessments));
    blocks.extend(details);
    blocks.join("\n\n")
}

/// The tables that are not protected now, the worst first. Each command has its own line, so that it can be copied.
fn present_risks(assessments: &[TableAssessment]) -> Option<String> {
    let mut tables = Vec::from_iter(assessments);
    tables.retain(|it| it.condition != TableCondition::Protected);
    if tables.is_empty() {
        return None;
    }
    tables.sort_by_key(|it| it.condition.urgency_rank());
    let mut lines = vec!["== Tables that are not protected now\n".to_owned()];
    for table in tables.iter().take(RISKS_SHOWN_MAX) {
        let risk = table.risk.as_deref().unwrap_or(table.condition.as_str());
        lines.push(format!("{}: {risk}", table.table));
        lines.extend(table.next_step.iter().map(|step| format!("  next: {step}")));
    }
    if tables.len() > RISKS_SHOWN_MAX {
        lines.push(format!("and {} more; --output json lists all", tables.len() - RISKS_SHOWN_MAX));
    }
    Some(lines.join("\n"))
}

/// `partly` passes `--check`, but not `--check --strict`.
fn ready_column(is_ready: bool, is_strictly_ready: bool) -> &'static str {
    match (is_ready, is_strictly_ready) {
        (false, _) => "NO",
        (true, false) => "partly",
        (true, true) => "yes",
    }
}

fn summary_row(region: &RegionReadiness) -> Value {
    let ready = ready_column(region.is_ready, region.is_strictly_ready());
    let mut row = json!({"lost_region": region.region, "ready": ready});
    for outlook in Outlook::PREDICTED {
        row[outlook.as_str()] =
            json!(region.tables.iter().filter(|it| it.outlook == outlook).count());
    }
    row["only_copy"] = json!(region.tables.iter().filter(|it| it.is_only_copy).count());
    row
}

fn table_summary(tables: &[String]) -> String {
    format_table_names(&tables.iter().map(String::as_str).collect())
}

fn details(region: &RegionReadiness) -> String {
    let lines =
        |name: &str, all: &[String]| Vec::from_iter(all.iter().map(|it| json!({ name: it })));
    let mut tables = Vec::from_iter(&region.tables);
    tables.sort_by_key(|table| (!table.prevents_readiness, table.is_strictly_ready()));
    let stopping = region.stopping.iter().map(|it| {
        json!({"kind": it.kind, "name": it.name, "of": table_summary(&it.tables), "consequence": it.consequence})
    });
    let protections = region.missing_protections.iter().map(
        |it| json!({"survivor": it.region, "lacks": it.protection, "for": table_summary(&it.tables)}),
    );
    let estimates = region.estimates.iter().map(
        |it| json!({"resource": it.resource, "headroom": it.headroom, "estimate": it.summary}),
    );
    let sections: [(&str, Vec<Value>); 8] = [
        ("problems", lines("problem", &region.problems)),
        ("concerns", lines("concern", &region.concerns)),
        ("tables that need attention", attention_rows(&region.tables)),
        ("routers", region.routers.iter().map(|it| json!(it)).collect()),
        ("tables", tables.into_iter().map(table_row).collect()),
        ("triggers and plans", stopping.collect()),
        ("missing protections", protections.collect()),
        ("capacity (estimates from the last minute)", estimates.collect()),
    ];
    let sections = sections.into_iter().filter(|(_, rows)| !rows.is_empty());
    let blocks = Vec::from_iter(sections.map(|(name, rows)| show::text(&json!({ name: rows }))));
    let verdict = match region.caveat() {
        Some(caveat) => format!("partly ready: {caveat}"),
        None if region.is_ready => "ready".to_owned(),
        None => "NOT READY".to_owned(),
    };
    format!("== Loss of {}: {verdict}\n\n{}", region.region, blocks.join("\n\n"))
}

/// One row for each reason and command, which many tables can share.
fn attention_rows(tables: &[TableOutlook]) -> Vec<Value> {
    let mut groups: BTreeMap<(&String, Option<&String>), Vec<String>> = BTreeMap::new();
    for table in tables {
        if let Some(reason) = table.reason.as_ref().or(table.objective_missed.as_ref()) {
            groups.entry((reason, table.command.as_ref())).or_default().push(table.table.clone());
        }
    }
    let rows = groups.into_iter().map(|((reason, command), tables)| {
        json!({"tables": table_summary(&tables), "reason": reason, "command": command})
    });
    rows.collect()
}

fn table_row(table: &TableOutlook) -> Value {
    let at_risk = match (table.is_only_copy, table.vault_copy_age_s, table.writes_at_risk_max) {
        (true, Some(age_s), _) => format!("only copy; a vault has it as of {age_s} s ago"),
        (true, None, _) => "only copy".to_owned(),
        (false, _, Some(0)) => "none".to_owned(),
        (false, _, Some(writes)) => format!("at most {writes}"),
        (false, _, None) => "unknown".to_owned(),
    };
    let last_rto = table.last_measured.as_ref().map(|measured| match measured.rto_ms {
        Some(ms) => format!("{ms} ms"),
        None => match &measured.rto_bound_ms {
            Some(bound) => bound.describe(|ms| format!("{ms} ms")),
            None => measured.outcome.to_string(),
        },
    });
    json!({
        "table": table.table,
        "ready": ready_column(!table.prevents_readiness, table.is_strictly_ready()),
        "outlook": table.outlook,
        "served_in": table.served_in,
        "rpo_ms": table.rpo_ms,
        "writes_at_risk": at_risk,
        "last_rto": last_rto,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_leads_with_the_verdict_and_gives_each_command_once() {
        let table = |name: &str| TableOutlook {
            table: name.to_owned(),
            outlook: Outlook::NeedsOperator,
            reason: Some("its write region is us".to_owned()),
            command: Some("meridian admin region fail us".to_owned()),
            writes_at_risk_max: Some(7),
            prevents_readiness: true,
            ..TableOutlook::default()
        };
        let tables = vec![table("carts"), table("orders")];
        let region = RegionReadiness { region: "us".to_owned(), tables, ..Default::default() };
        let text = text(&Readiness { regions: vec![region], ..Readiness::default() });
        let summary = Vec::from_iter(text.lines().nth(2).unwrap().split_whitespace());
        assert_eq!(summary, ["us", "NO", "0", "0", "2", "0", "0"], "{text}");
        assert_eq!(text.matches("meridian admin region fail us").count(), 1, "{text}");
        assert!(text.contains("tables carts, orders") && text.contains("at most 7"), "{text}");
    }

    #[test]
    fn a_table_without_a_second_copy_is_not_plainly_ready_and_has_a_next_step() {
        let table = TableOutlook {
            table: "orders".to_owned(),
            outlook: Outlook::Unavailable,
            is_only_copy: true,
            ..TableOutlook::default()
        };
        let region = RegionReadiness {
            region: "us".to_owned(),
            is_ready: true,
            tables: vec![table],
            ..RegionReadiness::default()
        };
        let assessment = TableAssessment {
            table: "orders".to_owned(),
            condition: TableCondition::SingleCopy,
            next_step: Some("add a replica".to_owned()),
            ..TableAssessment::default()
        };
        let text = text(&Readiness { regions: vec![region], assessments: vec![assessment] });
        assert!(text.contains("Loss of us: partly ready: 1 table has no second copy"), "{text}");
        assert!(text.contains("next: add a replica") && !text.contains("yes"), "{text}");
    }
}
