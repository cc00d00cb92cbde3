//! `meridian evacuate`: moves a region's traffic to another without losing a write.
//!
//! Tested by `tests/operations/regions/test_everyday_commands.py`.

use super::advice::Advice;
use super::traffic::{Traffic, with_progress};
use crate::admin::ask::Cluster;
use crate::admin::{ConnectionArgs, Members};
use crate::terminal::{ChangeArgs, Page, Tone};
use meridian_admin::health::Command;
use meridian_admin::health::summary::{Step, table_names};
use meridian_admin::readiness::{EvacuationPlan, plan_evacuation};
use meridian_admin::types::{EvacuateRequest, Evacuation, RegionState};
use meridian_admin::{Body, calls};
use meridian_drill::{GlobalOptions, Output};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct EvacuateArgs {
    /// The region whose traffic moves.
    region: String,
    /// The region that takes over [default: the oldest one in service that has the tables].
    #[arg(long, value_name = "REGION")]
    to: Option<String>,
    /// Keep serving the tables that the other region lacks here, instead of refusing. The region's nodes must keep
    /// running.
    #[arg(long)]
    keep_regional: bool,
    /// Proceed even if tables move between other regions without a proof. Their latest updates may be lost.
    #[arg(long, conflicts_with = "abort")]
    force: bool,
    /// Cancel an evacuation that is in progress.
    #[arg(long, conflicts_with_all = ["to", "keep_regional"])]
    abort: bool,
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub(super) async fn run(args: &EvacuateArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let region = &args.region;
    let mut request = EvacuateRequest {
        target: args.to.clone(),
        abort: false,
        keep_regional: args.keep_regional,
        force: args.force,
    };
    let plan = plan_evacuation(&cluster.evidence().await?, region, &request)?;
    if args.abort {
        return abort(&cluster, &plan, args.change, globals.output).await;
    }
    let advice = Advice::of_command_line();
    let mut page = plan_page(cluster.name(), &plan);
    if let Some(obstacle) = plan.obstacles.first() {
        let next = obstacle.next.clone();
        advice.add_step(&mut page, &Step::new(next.advice, next.command));
        let error = format!("{region} was not evacuated, and nothing was changed");
        page.print(
            globals.output,
            &json!({"cluster": cluster.name(), "error": error, "plan": plan}),
        );
        anyhow::bail!(error);
    }
    // A repeated command only waits for the evacuation, or verifies it.
    let is_new = plan.state == RegionState::Active;
    let change = ChangeArgs { yes: args.change.yes || !is_new, ..args.change };
    if !change.approve(globals.output, page, json!(plan), &format!("Evacuate {region}?")).await? {
        return Ok(());
    }
    if is_new {
        request.target.clone_from(&plan.target);
    }
    let activity = if is_new { "Evacuating" } else { "Waiting for the evacuation of" };
    let evacuation = send(&cluster, region, &request, &format!("{activity} {region}")).await?;
    let traffic = Traffic::settled(&cluster, |router| router.region != *region).await;
    let mut document = evacuation.to_json();
    document["cluster"] = json!(cluster.name());
    document["target"] = json!(plan.target);
    document["traffic"] = json!(traffic);
    result_page(&plan, &evacuation, &traffic, &advice).print(globals.output, &document);
    Ok(())
}

async fn send(
    cluster: &Cluster,
    region: &str,
    request: &EvacuateRequest,
    activity: &str,
) -> anyhow::Result<Evacuation> {
    let call = calls::evacuate_region(region, request);
    let change = cluster.send_change(&call, Some(region));
    with_progress(cluster, &format!("evacuate/{region}"), activity, change).await
}

fn plan_page(cluster: &str, plan: &EvacuationPlan) -> Page {
    let region = &plan.region;
    let mut page = Page::about(cluster);
    if !plan.obstacles.is_empty() {
        page.verdict(Tone::Bad, &format!("{region} cannot be evacuated now:"));
        for obstacle in &plan.obstacles {
            page.item(&obstacle.what);
        }
        return page;
    }
    let Some(target) = plan.target.as_ref().filter(|_| plan.state == RegionState::Active) else {
        let text = match plan.state {
            RegionState::Evacuated => {
                "is evacuated already. Plan: verify that the other regions have its writes."
            }
            _ => "is being evacuated. Plan: wait until that has finished.",
        };
        page.text(&format!("{region} {text}"));
        return page;
    };
    page.paragraph(Tone::Strong, "", &format!("Plan: evacuate {region} to {target}."));
    if plan.tables.is_empty() {
        page.item(&format!("Routers stop using {region}, which shares no table with {target}."));
    } else {
        page.item(&format!(
            "{target} takes over {}, after it has received every write. Requests pause briefly.",
            table_names(&plan.tables)
        ));
    }
    if !plan.write_regions.is_empty() {
        page.item(&format!(
            "{target} becomes the write region of {}.",
            table_names(&plan.write_regions)
        ));
    }
    if !plan.kept_tables.is_empty() {
        let tables = table_names(&plan.kept_tables);
        page.item(&format!("{region} keeps serving {tables}, which {target} lacks."));
    }
    if !plan.unproven_tables.is_empty() {
        page.item(&format!(
            "The requests for {} move to another region as in a failover. The latest updates may be lost.",
            table_names(&plan.unproven_tables)
        ));
    }
    page
}

fn result_page(
    plan: &EvacuationPlan,
    evacuation: &Evacuation,
    traffic: &Traffic,
    advice: &Advice,
) -> Page {
    let region = &plan.region;
    let kept = evacuation.kept_tables.as_deref().unwrap_or_default();
    let mut page = Page::default();
    for warning in evacuation.loss_warnings() {
        page.paragraph(Tone::Warning, "Warning: ", warning);
    }
    page.text("To return the traffic later:").command(&advice.line(&Command::failback(region)));
    let mut text =
        format!("{region} is evacuated.{} {}", traffic.sentences(), evacuation.fate_of_writes());
    if !kept.is_empty() {
        text +=
            &format!(" Keep its nodes running, because they still serve {}.", table_names(kept));
    }
    let is_clean = evacuation.warnings.is_empty() && traffic.unconfirmed_routers.is_empty();
    page.blank().verdict(if is_clean { Tone::Good } else { Tone::Warning }, &text);
    page
}

async fn abort(
    cluster: &Cluster,
    plan: &EvacuationPlan,
    change: ChangeArgs,
    output: Output,
) -> anyhow::Result<()> {
    let region = &plan.region;
    let mut page = Page::about(cluster.name());
    match &plan.state {
        RegionState::Draining => {}
        RegionState::Active => {
            page.verdict(
                Tone::Good,
                &format!("{region} is in service, so there is nothing to cancel."),
            );
            page.print(output, &json!({"region": region, "state": plan.state}));
            return Ok(());
        }
        state => anyhow::bail!(
            "{region} is {state}, so there is no evacuation to cancel; to return it to service, run `{}`",
            Advice::of_command_line().line(&Command::failback(region))
        ),
    }
    page.paragraph(Tone::Strong, "", &format!("Plan: cancel the evacuation of {region}."));
    let plan_json = json!({"region": region, "abort": true});
    if !change.approve(output, page, plan_json, "Cancel the evacuation?").await? {
        return Ok(());
    }
    let request = EvacuateRequest { abort: true, ..EvacuateRequest::default() };
    let undone = send(cluster, region, &request, "Cancelling the evacuation").await?;
    let mut page = Page::default();
    for warning in &undone.warnings {
        page.paragraph(Tone::Warning, "Warning: ", warning);
    }
    let tone = if undone.warnings.is_empty() { Tone::Good } else { Tone::Warning };
    page.verdict(tone, &format!("The evacuation is cancelled, and {region} is in service."));
    page.print(output, &undone.to_json());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evacuation_to_a_target_that_was_behind_does_not_rule_out_a_loss() {
        let warnings = vec!["b had not caught up with the other regions".to_owned()];
        let evacuation = Evacuation { warnings, ..Evacuation::default() };
        let plan = EvacuationPlan::default();
        let page = result_page(&plan, &evacuation, &Traffic::default(), &Advice::of_command_line());
        assert!(!page.render(false).contains("No write was lost"));
    }

    #[test]
    fn only_a_warning_about_a_loss_changes_the_verdict() {
        let warnings = vec!["do not stop the nodes of a".to_owned()];
        let loss_warnings = Some(Vec::new());
        let evacuation = Evacuation { warnings, loss_warnings, ..Evacuation::default() };
        assert_eq!(evacuation.fate_of_writes(), "No write was lost.");
    }
}
