//! `admin readiness`: what would happen if a region were lost now.
//!
//! Tested below, and by `tests/operations/regions/test_readiness.py`.

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{bail, ensure};
use clap::Args;
use meridian_admin::Body;
use meridian_admin::health::named_tables;
use meridian_admin::readiness::{Sources, TIMEOUT, gather_from};
use meridian_admin::types::{Outlook, Readiness, RegionReadiness, TableOutlook};
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::collections::BTreeMap;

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
    shell: &Shell,
) -> anyhow::Result<()> {
    let nodes = cluster.named_nodes();
    let sources = Sources {
        nodes: nodes.iter().map(|(_, url)| cluster.client(url, TIMEOUT)).collect(),
        routers: cluster.routers().iter().map(|url| cluster.client(url, TIMEOUT)).collect(),
    };
    let mut readiness = gather_from(sources).await?;
    if let Some(lost) = &args.lost_region {
        let names =
            Vec::from_iter(readiness.regions.iter().map(|it| it.region.as_str())).join(", ");
        readiness.regions.retain(|it| it.region == *lost);
        ensure!(
            !readiness.regions.is_empty(),
            "there is no region {lost}; the cluster has {names}"
        );
    }
    output::result(shell.output, &readiness.to_json(), |_| text(&readiness));
    let passes =
        |row: &RegionReadiness| if args.strict { row.is_strictly_ready() } else { row.is_ready };
    let failed = readiness.regions.iter().filter(|row| !passes(row));
    let failed = Vec::from_iter(failed.map(|row| row.region.as_str()));
    if args.check && !failed.is_empty() {
        bail!("the cluster is not ready for the loss of {}", failed.join(", "));
    }
    Ok(())
}

fn text(readiness: &Readiness) -> String {
    let summary = Vec::from_iter(readiness.regions.iter().map(summary_row));
    let details = readiness.regions.iter().map(details);
    let blocks = std::iter::once(show::text(&json!({ "readiness": summary }))).chain(details);
    Vec::from_iter(blocks).join("\n\n")
}

fn summary_row(region: &RegionReadiness) -> Value {
    let mut row =
        json!({"lost_region": region.region, "ready": if region.is_ready { "yes" } else { "NO" }});
    for outlook in Outlook::PREDICTED {
        row[outlook.as_str()] =
            json!(region.tables.iter().filter(|it| it.outlook == outlook).count());
    }
    row["only_copy"] = json!(region.tables.iter().filter(|it| it.is_only_copy).count());
    row
}

fn some_of(tables: &[String]) -> String {
    named_tables(&tables.iter().map(String::as_str).collect())
}

fn details(region: &RegionReadiness) -> String {
    let lines =
        |name: &str, all: &[String]| Vec::from_iter(all.iter().map(|it| json!({ name: it })));
    let mut tables = Vec::from_iter(&region.tables);
    tables.sort_by_key(|table| (!table.prevents_readiness, table.outlook.is_served()));
    let stopping = region.stopping.iter().map(|it| {
        json!({"kind": it.kind, "name": it.name, "of": some_of(&it.tables), "consequence": it.consequence})
    });
    let protections = region.missing_protections.iter().map(
        |it| json!({"survivor": it.region, "lacks": it.protection, "for": some_of(&it.tables)}),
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
    let verdict = if region.is_ready { "ready" } else { "NOT READY" };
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
        json!({"tables": some_of(&tables), "reason": reason, "command": command})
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
        None => measured.outcome.to_string(),
    });
    json!({
        "table": table.table,
        "ready": if table.prevents_readiness { "NO" } else { "yes" },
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
        let text = text(&Readiness { regions: vec![region] });
        let summary = Vec::from_iter(text.lines().nth(2).unwrap().split_whitespace());
        assert_eq!(summary, ["us", "NO", "0", "0", "2", "0", "0"], "{text}");
        assert_eq!(text.matches("meridian admin region fail us").count(), 1, "{text}");
        assert!(text.contains("tables carts, orders") && text.contains("at most 7"), "{text}");
    }
}
