//! `meridian protect`: gives tables replicas, point-in-time recovery and an objective.
//!
//! Tested by `tests/operations/security/test_protect.py`.

use super::advice::Advice;
use crate::admin::ask::Cluster;
use crate::admin::{ConnectionArgs, Members};
use crate::terminal::{ChangeArgs, Page, Progress, Tone};
use anyhow::ensure;
use meridian_admin::health::Command;
use meridian_admin::protection::{self, Plan, RegionChoice, Request};
use meridian_admin::types::ProtectionsQuery;
use meridian_client::readable;
use meridian_drill::GlobalOptions;
use meridian_drill::cli::durations::parse_duration;
use serde_json::json;
use std::time::Duration;

/// The entries of each list that text output shows. JSON output has all of them.
const ENTRIES_SHOWN_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub struct ProtectArgs {
    /// Names of the tables, in which `*` stands for any characters.
    #[arg(required = true, value_name = "TABLE", value_delimiter = ',')]
    tables: Vec<String>,
    /// The regions that get a replica: `all` data regions, or their names [default: add no replica].
    #[arg(long, value_name = "all|A,B")]
    regions: Option<RegionChoice>,
    /// The objective for the time for which the loss of a region interrupts a table, such as 10s.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rto: Option<Duration>,
    /// The objective for the period whose writes are lost with a region, such as 2s. Missing it refuses
    /// no write. An objective of 0 converts the tables to strong tables.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rpo: Option<Duration>,
    /// The days of point-in-time recovery, up to 35 [default: those that the table has, or 35].
    #[arg(long, value_name = "DAYS")]
    recovery_days: Option<u32>,
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub(super) async fn run(args: &ProtectArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let request = Request {
        tables: args.tables.clone(),
        regions: args.regions.clone().unwrap_or_default(),
        rto: args.rto,
        rpo: args.rpo,
        recovery_days: args.recovery_days,
    };
    request.check()?;
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let survey = cluster.survey(&ProtectionsQuery::default()).await?;
    let plan = Plan::new(&survey, &request)?;
    let mut page = Page::about(cluster.name());
    let after = if plan.steps.is_empty() {
        add_list(&mut page, "Notes:", &plan.notes);
        page.blank().text("Nothing was changed.");
        plan.clone()
    } else {
        add_list(&mut page, "Plan:", &plan.steps);
        add_list(&mut page, "Notes:", &plan.notes);
        add_list(&mut page, "Cannot be done:", &plan.omissions);
        let names = Vec::from_iter(plan.tables.iter().map(|it| &it.table));
        let question = format!("Protect {}?", readable::short_list(&names, 3));
        let shown = std::mem::take(&mut page);
        if !args.change.approve(globals.output, shown, json!(plan), &question).await? {
            return Ok(());
        }
        let progress = Progress::start(&plan.steps[0].to_string());
        let report = |text: &str| progress.set(text);
        protection::execute(&cluster.node_clients(), &survey, &request, cluster.timeout(), &report)
            .await?
    };
    add_outcome(&mut page, &after, survey.regions.iter().filter(|it| !it.is_witness).count());
    let mut document = json!(after);
    document["cluster"] = json!(cluster.name());
    document["steps"] = json!(plan.steps);
    page.print(globals.output, &document);
    ensure!(
        args.change.dry_run || after.omissions.is_empty(),
        "a part of the requested protection is missing"
    );
    Ok(())
}

fn add_list(page: &mut Page, heading: &str, entries: &[impl ToString]) {
    if entries.is_empty() {
        return;
    }
    page.blank().paragraph(Tone::Strong, "", heading);
    for entry in entries.iter().take(ENTRIES_SHOWN_MAX) {
        page.item(&entry.to_string());
    }
    add_remainder(page, entries.len());
}

fn add_remainder(page: &mut Page, entries: usize) {
    if entries > ENTRIES_SHOWN_MAX {
        let more = readable::count((entries - ENTRIES_SHOWN_MAX) as f64);
        page.text(&format!("{more} more are listed with --output json."));
    }
}

fn add_outcome(page: &mut Page, after: &Plan, data_regions: usize) {
    add_list(page, "Not done:", &after.omissions);
    page.blank();
    for table in after.tables.iter().take(ENTRIES_SHOWN_MAX) {
        let is_protected = table.regions.len() > 1 && after.omissions.is_empty();
        page.verdict(if is_protected { Tone::Good } else { Tone::Warning }, &table.to_string());
    }
    add_remainder(page, after.tables.len());
    let single = after.tables.iter().find(|table| table.regions.len() == 1);
    if let Some(single) = single.filter(|_| data_regions > 1 && after.omissions.is_empty()) {
        let command = Command::Protect { table: single.table.clone() };
        page.text("To let it survive the loss of that region:");
        page.command(&Advice::of_command_line().line(&command));
    }
}
