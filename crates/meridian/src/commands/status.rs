//! `meridian status`: what is served where, what is at risk, and the one next step.
//!
//! Tested by `snapshots.rs`, and by `tests/operations/regions/test_everyday_commands.py`.

use super::advice::Advice;
use crate::admin::ask::{self, Cluster};
use crate::admin::status::{Check, Status};
use crate::admin::{ConnectionArgs, Members};
use crate::terminal::{Cell, Page, Tone};
use anyhow::bail;
use meridian_admin::calls;
use meridian_admin::health::merged_regions;
use meridian_admin::health::summary::{
    ClusterCondition, ClusterSummary, RegionCondition, RegionLine, TableLine,
};
use meridian_admin::types::TableCondition;
use meridian_client::readable;
use meridian_drill::GlobalOptions;
use serde_json::json;

/// The rows of regions and tables together, so that the status of a healthy cluster has at most 15 lines.
const ROWS_MAX: usize = 7;
const TABLE_ROWS_MIN: usize = 2;
/// The width up to which a cell names its tables.
const TABLE_NAMES_WIDTH_MAX: usize = 30;

#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Exit with status 1 if the cluster has a problem, as `admin status --check` does.
    #[arg(long)]
    check: bool,
    /// Let --check also fail for concerns, such as slow nodes and split routers.
    #[arg(long, requires = "check")]
    strict: bool,
    /// Also show every finding, router, node and table, as `admin status` does.
    #[arg(long)]
    wide: bool,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub(super) async fn run(args: &StatusArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let Collected { status, summary } = collect(&cluster).await?;
    let advice = Advice::of_command_line();
    let mut text = page(cluster.name(), &summary, &advice).render_for_stdout();
    if args.wide {
        text = format!("{}\n\n{text}", status.text());
    }
    let mut document = json!(summary);
    document["cluster"] = json!(cluster.name());
    if args.wide {
        document["details"] = status.json();
    }
    crate::output::print_result(globals.output, &document, |_| text);
    if args.check { Check { is_strict: args.strict }.enforce(&status) } else { Ok(()) }
}

pub(super) struct Collected {
    pub status: Status,
    pub summary: ClusterSummary,
}

pub(super) async fn collect(cluster: &Cluster) -> anyhow::Result<Collected> {
    let regions = calls::regions();
    let (status, records) =
        tokio::join!(Status::collect(cluster), cluster.query_each_region(&regions));
    let status = match status {
        Err(error) if ask::is_denied(&error) => return Err(error),
        Err(error) => bail!(
            "no node of {} reports its status ({error:#}); start the nodes, or check the network",
            cluster.name()
        ),
        Ok(status) => status,
    };
    let records = merged_regions(records.into_iter().filter_map(|(_, it)| it.ok()).collect());
    let summary = status.summarize(&records.regions, cluster.is_playground());
    Ok(Collected { status, summary })
}

pub(super) fn page(cluster: &str, summary: &ClusterSummary, advice: &Advice) -> Page {
    let mut page = Page::about(cluster);
    let tone = match summary.condition {
        ClusterCondition::Healthy => Tone::Good,
        ClusterCondition::NeedsAttention | ClusterCondition::Uninitialized => Tone::Warning,
        ClusterCondition::Unhealthy | ClusterCondition::Outage => Tone::Bad,
    };
    page.verdict(tone, &summary.headline);
    if !summary.regions.is_empty() {
        let rows = summary.regions.iter().map(region_row).collect();
        page.blank().table(&["region", "state", "nodes up", "replication"], rows);
    }
    if !summary.tables.is_empty() {
        page.blank().table(&["tables", "condition", "served in", "copies in"], table_rows(summary));
    }
    page.blank().findings(&summary.findings).blank();
    if let Some(step) = &summary.next {
        advice.add_step(&mut page, step);
    } else if summary.warnings > 0 {
        let warnings = readable::plural(summary.warnings, "warning");
        page.paragraph(Tone::Dim, "", &format!("Nothing to do. --wide shows {warnings}."));
    } else {
        page.paragraph(Tone::Dim, "", "Nothing to do. --wide shows the details.");
    }
    page
}

fn region_row(region: &RegionLine) -> Vec<Cell> {
    let tone = match region.condition {
        RegionCondition::Serving | RegionCondition::Ready | RegionCondition::Witness => Tone::Good,
        RegionCondition::Down | RegionCondition::Degraded => Tone::Bad,
        _ => Tone::Warning,
    };
    let nodes_tone = if region.nodes_up < region.nodes { Tone::Warning } else { Tone::Plain };
    vec![
        Cell::plain(region.name.as_str()),
        Cell::new(tone, region.condition.label()),
        Cell::new(nodes_tone, format!("{} of {}", region.nodes_up, region.nodes)),
        Cell::plain(region.replication.as_deref().unwrap_or("-")),
    ]
}

fn table_rows(summary: &ClusterSummary) -> Vec<Vec<Cell>> {
    let rows_max = ROWS_MAX.saturating_sub(summary.regions.len()).max(TABLE_ROWS_MIN);
    let shown = if summary.tables.len() > rows_max { rows_max - 1 } else { summary.tables.len() };
    let (shown, hidden) = summary.tables.split_at(shown);
    let mut rows = Vec::from_iter(shown.iter().map(|line| table_row(line, summary)));
    // The groups are sorted, so the first has the worst condition.
    if let Some(worst) = hidden.first() {
        let count = hidden.iter().map(|line| line.tables.len()).sum();
        let mut condition = condition_label(&worst.condition);
        if hidden.iter().any(|line| line.condition != worst.condition) {
            condition += " or better";
        }
        rows.push(vec![
            Cell::plain(readable::plural(count, "other table")),
            Cell::new(condition_tone(&worst.condition), condition),
        ]);
    }
    rows
}

fn table_row(line: &TableLine, summary: &ClusterSummary) -> Vec<Cell> {
    let is_everywhere = line.copies_in.len() > 2 && line.copies_in.len() == summary.regions.len();
    let served_in = if line.served_in.is_empty() { "-" } else { &line.served_in.join(", ") };
    let copies_in = if is_everywhere { "every region" } else { &line.copies_in.join(", ") };
    vec![
        Cell::plain(names_cell(&line.tables)),
        Cell::new(condition_tone(&line.condition), condition_label(&line.condition)),
        Cell::plain(served_in),
        Cell::plain(copies_in),
    ]
}

/// The names if they fit a cell, and otherwise their number.
fn names_cell(tables: &[String]) -> String {
    let names = tables.join(", ");
    if tables.len() == 1 || names.len() <= TABLE_NAMES_WIDTH_MAX {
        return names;
    }
    readable::plural(tables.len(), "table")
}

fn condition_label(condition: &TableCondition) -> String {
    condition.as_str().replace('_', " ")
}

fn condition_tone(condition: &TableCondition) -> Tone {
    match condition {
        TableCondition::Protected => Tone::Good,
        TableCondition::Down => Tone::Bad,
        _ => Tone::Warning,
    }
}
