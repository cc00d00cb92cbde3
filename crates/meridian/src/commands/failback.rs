//! `meridian failback`: returns a region to service after an evacuation or an outage.
//!
//! Tested by `tests/operations/regions/test_everyday_commands.py`.

use super::advice::Advice;
use super::traffic::{Traffic, with_progress};
use crate::admin::ask::Cluster;
use crate::admin::membership::{regions, write_regions};
use crate::admin::{ConnectionArgs, Members};
use crate::terminal::{ChangeArgs, Page, Tone};
use anyhow::{Context, bail};
use meridian_admin::health::Command;
use meridian_admin::health::summary::{RegionCondition, RegionLine, table_names};
use meridian_admin::types::{Failback, FailbackRequest, HandoverOutcome, RouterStatus};
use meridian_admin::{Body, calls};
use meridian_client::readable::{count, plural};
use meridian_drill::GlobalOptions;
use serde_json::json;
use std::collections::BTreeSet;

#[derive(Debug, clap::Args)]
pub struct FailbackArgs {
    /// The region that returns to service.
    region: String,
    /// Leave the write regions that a failover or an evacuation moved where they are.
    #[arg(long)]
    keep_write_regions: bool,
    /// Return the traffic even if the handover cannot be proven. Updates in flight may be lost.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub(super) async fn run(args: &FailbackArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let region = args.region.as_str();
    let advice = Advice::of_command_line();
    let line = check(&cluster, region, &advice).await?;
    let plan_json = json!({"region": line, "returns_write_regions": !args.keep_write_regions, "force": args.force});
    let plan = plan_page(cluster.name(), &line, args);
    if !args
        .change
        .approve(globals.output, plan, plan_json, &format!("Fail back {region}?"))
        .await?
    {
        return Ok(());
    }
    let id = format!("failback/{region}");
    let activity = format!("Failing back {region}");
    let call = calls::fail_back_region(region, &FailbackRequest { force: args.force });
    let change = cluster.send_change(&call, Some(region));
    let mut failback = with_progress(&cluster, &id, &activity, change).await?;
    // A router that was not notified is reported with the traffic, if it does not return by itself.
    if let Err(error) = regions::readmit(&cluster, region).await {
        failback.warnings.push(format!("{error:#}"));
    }
    let mut returned = Vec::new();
    if !args.keep_write_regions {
        returned = write_regions::move_back(&cluster, &mut failback).await?;
    }
    let traffic = Traffic::settled(&cluster, |router| has_returned(router, region)).await;
    let mut document = failback.to_json();
    document["cluster"] = json!(cluster.name());
    document["returned_tables"] = json!(returned);
    document["traffic"] = json!(traffic);
    result_page(&failback, &returned, &traffic, &advice).print(globals.output, &document);
    anyhow::ensure!(
        traffic.unconfirmed_routers.is_empty(),
        "not every router has returned to {region}; check them, and repeat the command"
    );
    Ok(())
}

/// Fails at once if the cluster would wait for the region in vain, or refuse its failback.
async fn check(cluster: &Cluster, region: &str, advice: &Advice) -> anyhow::Result<RegionLine> {
    let summary = super::status::collect(cluster).await?.summary;
    if summary.regions.is_empty() {
        bail!(
            "{} Run `{}`",
            summary.headline,
            advice.line(&Command::Meridian("status".to_owned()))
        );
    }
    let line = summary.regions.iter().find(|line| line.name == region).with_context(|| {
        let names = Vec::from_iter(summary.regions.iter().map(|line| line.name.as_str()));
        format!("there is no region {region}; the cluster has {}", names.join(", "))
    })?;
    match line.condition {
        RegionCondition::Down => {
            bail!(
                "{region} is down, so nothing was changed; start its nodes, and repeat the command"
            )
        }
        RegionCondition::Evacuating => bail!(
            "{region} is being evacuated; wait until that has finished, or cancel it with `{}`",
            advice.line(&Command::AbortEvacuation { region: region.to_owned() })
        ),
        _ => Ok(line.clone()),
    }
}

/// Whether a router may use the region again, and does so if it prefers it.
fn has_returned(router: &RouterStatus, region: &str) -> bool {
    let is_preferred = router.group.first().is_some_and(|first| first == region);
    let is_abandoned = router.regions.iter().any(|it| it.name == region && it.abandoned);
    !is_abandoned && (router.region == region || !is_preferred)
}

fn plan_page(cluster: &str, line: &RegionLine, args: &FailbackArgs) -> Page {
    let region = &line.name;
    let mut page = Page::about(cluster);
    if line.condition.is_normal() {
        page.paragraph(
            Tone::Strong,
            "",
            &format!("Plan: verify that {region} is fully in service."),
        );
    } else {
        page.paragraph(Tone::Strong, "", &format!("Plan: return {region} to service."));
        page.item(&format!("{region} catches up, and delivers the writes that only it has."));
    }
    page.item(&format!("Routers that prefer {region} return to it. Requests pause briefly."));
    if !args.keep_write_regions {
        page.item(&format!("Write regions that were moved away from {region} return to it."));
    }
    if args.force {
        page.item("If the handover cannot be proven, it happens anyway, and updates can be lost.");
    }
    page
}

fn result_page(
    failback: &Failback,
    returned: &[String],
    traffic: &Traffic,
    advice: &Advice,
) -> Page {
    let region = &failback.region;
    let mut page = Page::default();
    // For a region that was in service, the response only repeats its previous failback.
    for warning in failback.warnings.iter().filter(|_| !failback.unchanged) {
        page.paragraph(Tone::Warning, "Warning: ", warning);
    }
    if !returned.is_empty() {
        page.text(&format!("{region} is the write region of {} again.", table_names(returned)));
    }
    let mut suggest = |text: String, arguments: String| {
        page.text(&text).command(&advice.line(&Command::Admin(arguments)));
    };
    let displaced = &failback.displaced_tables;
    if !displaced.is_empty() {
        let text =
            format!("To make {region} the write region of {} again:", table_names(displaced));
        suggest(text, format!("table move {} --to {region}", displaced.join(",")));
    }
    let created = &failback.made_meanwhile;
    if !created.is_empty() && !failback.unchanged {
        let text =
            format!("{region} lacks {}, created meanwhile. To add replicas:", table_names(created));
        suggest(text, format!("region add {region} --tables {}", created.join(",")));
    }
    if failback.merged + failback.overwritten > 0 && !failback.unchanged {
        suggest(
            format!("To list the writes that only {region} had:"),
            format!("region failback {region}"),
        );
    }
    let text = if failback.unchanged {
        format!("{region} was already in service.{}", traffic.sentences())
    } else {
        format!("{region} is back in service.{} {}", traffic.sentences(), fate_of_writes(failback))
    };
    let has_losses = failback.overwritten > 0 || !failback.warnings.is_empty();
    let is_clean = traffic.unconfirmed_routers.is_empty() && (failback.unchanged || !has_losses);
    page.blank().verdict(if is_clean { Tone::Good } else { Tone::Warning }, &text);
    page
}

/// A warning can mean that the list of stranded writes is incomplete.
fn fate_of_writes(failback: &Failback) -> String {
    let stranded = failback.merged + failback.overwritten;
    if stranded > 0 {
        let tables = BTreeSet::from_iter(failback.stranded.iter().map(|it| it.table.as_str()));
        let tables = Vec::from_iter(tables);
        let place = if tables.is_empty() {
            String::new()
        } else {
            format!(", in {}", table_names(&tables))
        };
        return format!(
            "It delivered {} that only it had{place}: {} merged, {} overwritten by later writes.",
            plural(usize::try_from(stranded).unwrap_or(usize::MAX), "write"),
            count(failback.merged as f64),
            count(failback.overwritten as f64)
        );
    }
    let is_proven = failback.handover == Some(HandoverOutcome::Proven);
    if is_proven && failback.warnings.is_empty() {
        "No write was stranded there.".to_owned()
    } else {
        "No stranded write was found.".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::StrandedWrite;

    #[test]
    fn the_delivered_writes_are_named_by_their_table() {
        let write = StrandedWrite { table: "orders".to_owned(), ..StrandedWrite::default() };
        let failback = Failback { merged: 1, stranded: vec![write], ..Failback::default() };
        assert!(
            fate_of_writes(&failback).contains("1 write that only it had, in orders: 1 merged")
        );
    }
}
