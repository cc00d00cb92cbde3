//! `admin backup`: plans, and copies in vaults. The submodules restore from backups and from the archive.
//!
//! Tested by `tests/operations/backup/test_plans.py`.

pub(super) mod args;
mod copy;
mod rebuild;
mod recover;
pub(super) mod restore;
mod restore_jobs;
mod verify;

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{Context, bail};
use args::{BackupCommand, PlanCommand};
use meridian_admin::health::{Report, merged, plans};
use meridian_admin::types::{
    ApplyPlanRequest, BackupPlan, PlanPreview, RegionsQuery, RemovePlanRequest,
};
use meridian_admin::{Body, calls};
use meridian_control::feature_level::Feature;
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) async fn run(
    cluster: &Cluster,
    command: &BackupCommand,
    shell: &Shell,
) -> anyhow::Result<()> {
    let response = match command {
        BackupCommand::Verify(args) => return verify::run(cluster, args, shell).await,
        BackupCommand::List => cluster.listing(calls::backups()).await?,
        BackupCommand::Status => {
            let status = merged(cluster.everywhere(&calls::status()).await?);
            let mut report = Report::default();
            plans::find(&status, &mut report);
            let mut shown =
                json!({"backups": status.backups, "plan_findings": finding_rows(&report)});
            if !status.stopped_plans.is_empty() {
                shown["stopped_plans"] = json!(status.stopped_plans);
            }
            shown
        }
        BackupCommand::Copy { number, vault } => copy::run(cluster.only()?, *number, vault).await?,
        BackupCommand::Plan(PlanCommand::Apply { file, yes, dry_run }) => {
            apply(cluster, read_plan(file)?, (*yes, *dry_run), shell).await?
        }
        BackupCommand::Plan(PlanCommand::List) => {
            let plans = cluster.first(&calls::backup_plans().verbatim()).await?;
            output::result(shell.output, &plans, plan_files);
            return Ok(());
        }
        BackupCommand::Plan(PlanCommand::Remove { name }) => {
            let request = RemovePlanRequest { name: name.clone() };
            cluster.change(&calls::remove_backup_plan(&request), None).await?.to_json()
        }
    };
    output::result(shell.output, &response, show::text);
    Ok(())
}

fn finding_rows(report: &Report) -> Vec<Value> {
    let concerns = report.concerns.iter().map(|finding| ("concern", finding));
    let warnings = report.warnings.iter().map(|finding| ("warning", finding));
    let rows = concerns.chain(warnings);
    rows.map(|(severity, it)| json!({"severity": severity, "finding": it.to_string()})).collect()
}

fn read_plan(file: &Path) -> anyhow::Result<BackupPlan> {
    let name = file.display();
    let text = meridian_client::operator_file::read(file)
        .with_context(|| format!("cannot read the plan {name}"))?;
    let json: Value = toml::from_str(&text).with_context(|| format!("{name} is not TOML"))?;
    BackupPlan::from_json(&json).with_context(|| format!("{name} is not a backup plan"))
}

/// The plans in the form in which they can be applied again.
fn plan_files(response: &Value) -> String {
    let file = |plan: &Value| {
        let mut fields = plan.as_object().cloned().unwrap_or_default();
        fields.retain(|_, value| !value.is_null());
        toml::to_string(&fields).unwrap_or_else(|_| plan.to_string())
    };
    let files: Vec<String> = response["plans"].as_array().into_iter().flatten().map(file).collect();
    if files.is_empty() {
        "There are no backup plans.".to_owned()
    } else {
        files.join("\n# ---\n\n")
    }
}

async fn apply(
    cluster: &Cluster,
    plan: BackupPlan,
    (is_confirmed, is_dry_run): (bool, bool),
    shell: &Shell,
) -> anyhow::Result<Value> {
    // A node of an earlier release would ignore the setting.
    if !plan.adopt.is_empty() {
        cluster.feature_level().await?.require(Feature::PlanAdoption)?;
    }
    let (mut previews, mut failure): (BTreeMap<String, PlanPreview>, _) = (BTreeMap::new(), None);
    for (_, preview) in cluster.each_region(&calls::preview_backup_plan(&plan)).await {
        match preview {
            Ok(preview) => drop(previews.insert(preview.region.clone(), preview)),
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure.filter(|_| previews.is_empty()) {
        return Err(error);
    }
    let regions = cluster.regions(&RegionsQuery::default()).await?.regions;
    let has_nodes =
        regions.iter().filter(|it| it.endpoints.as_ref().is_none_or(|nodes| !nodes.is_empty()));
    let regions = Vec::from_iter(has_nodes.map(|it| it.name.as_str()));
    let unchecked =
        Vec::from_iter(regions.iter().copied().filter(|it| !previews.contains_key(*it)));
    let checks = Vec::from_iter(previews.values().filter_map(|preview| preview.check.clone()));
    let mut report = Report::default();
    plans::find_in(&checks, &regions, &mut report);
    let expiring: Vec<_> = previews.values().flat_map(|preview| &preview.expiring).collect();
    let selected = previews.values().map(|it| json!({"region": it.region, "tables": it.tables}));
    let mut result = json!({
        "plan": plan.name,
        "change": "none",
        "selected": selected.collect::<Vec<_>>(),
        "expiring": expiring,
        "unchecked_regions": unchecked,
        "plan_findings": finding_rows(&report),
    });
    let is_shorter = previews.values().any(|preview| preview.shortens_retention);
    let needs_confirmation = !expiring.is_empty() || is_shorter && !unchecked.is_empty();
    if is_dry_run {
        return Ok(result);
    }
    if needs_confirmation && !is_confirmed {
        output::result(shell.output, &result, show::text);
        let elsewhere = match unchecked.is_empty() {
            true => String::new(),
            false => format!(", and possibly more in {}", unchecked.join(", ")),
        };
        bail!(
            "nothing was changed: the plan would expire {} backups{elsewhere}; repeat with --yes",
            expiring.len()
        );
    }
    let request = ApplyPlanRequest { plan, confirm: is_confirmed || is_shorter };
    result["change"] =
        json!(cluster.change(&calls::apply_backup_plan(&request), None).await?.change);
    Ok(result)
}
