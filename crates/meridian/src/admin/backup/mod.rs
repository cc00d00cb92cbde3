//! `admin backup`: manages backup plans and vault copies. The submodules restore from backups and from the archive.
//!
//! Tested by `tests/operations/backup/test_plans.py`.

pub(super) mod args;
mod check_keys;
mod copy;
mod on_request;
mod recovery;
pub(super) mod restore;
mod restore_jobs;
mod status;
mod verify;

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{Context, anyhow, bail};
use args::{BackupCommand, PlanCommand};
use meridian_admin::health::{Report, merged, plans};
use meridian_admin::types::{
    ApplyPlanRequest, BackupPlan, PlanPreview, RegionsQuery, RemovePlanRequest,
};
use meridian_admin::{Body, calls};
use meridian_client::operator_file::{self, PLAN_BYTES_MAX};
use meridian_client::readable::excerpt;
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) async fn run(
    cluster: &Cluster,
    command: &BackupCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let response = match command {
        BackupCommand::Verify(args) => return verify::run(cluster, args, globals).await,
        BackupCommand::List => cluster.listing(calls::backups()).await?,
        BackupCommand::Status => {
            let found = merged(cluster.read_all_regions(&calls::status()).await?);
            let mut report = Report::default();
            plans::find(&found, &mut report);
            let mut shown =
                json!({"backups": found.backups, "plan_findings": finding_rows(&report)});
            if !found.stopped_plans.is_empty() {
                shown["stopped_plans"] = json!(found.stopped_plans);
            }
            status::add_tables_and_plans(cluster, &found.backups, &mut shown).await;
            shown
        }
        BackupCommand::Create { table, name } => {
            on_request::create(cluster, table, name.as_deref()).await?
        }
        BackupCommand::Plan(PlanCommand::Run { name }) => {
            on_request::run_plan(cluster, name).await?
        }
        BackupCommand::Copy { number, vault } => {
            copy::run(cluster.single_region()?, *number, vault).await?
        }
        BackupCommand::Plan(PlanCommand::Apply { file, yes, dry_run }) => {
            apply(cluster, read_plan(file)?, *yes, *dry_run, globals).await?
        }
        BackupCommand::Plan(PlanCommand::List) => {
            let plans = cluster.read_any(&calls::backup_plans().verbatim()).await?;
            output::print_result(globals.output, &plans, plan_files);
            return Ok(());
        }
        BackupCommand::Plan(PlanCommand::Remove { name }) => {
            let request = RemovePlanRequest { name: name.clone() };
            cluster.send_change(&calls::remove_backup_plan(&request), None).await?.to_json()
        }
    };
    output::print_result(globals.output, &response, show::text);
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
    let text = operator_file::read_within(file, PLAN_BYTES_MAX)
        .with_context(|| format!("cannot read the plan {name}"))?;
    let json: Value =
        toml::from_str(&text).map_err(|error| anyhow!("{name} is not TOML: {}", excerpt(error)))?;
    BackupPlan::from_json(&json)
        .map_err(|error| anyhow!("{name} is not a backup plan: {}", excerpt(error)))
}

/// Formats the plans as TOML files that `admin backup plan apply` accepts.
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
    is_confirmed: bool,
    is_dry_run: bool,
    globals: &GlobalOptions,
) -> anyhow::Result<Value> {
    let mut previews: BTreeMap<String, PlanPreview> = BTreeMap::new();
    let mut failure = None;
    for (_, preview) in cluster.query_each_region(&calls::preview_backup_plan(&plan)).await {
        match preview {
            Ok(preview) => drop(previews.insert(preview.region.clone(), preview)),
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure.filter(|_| previews.is_empty()) {
        return Err(error);
    }
    let regions = cluster.regions(&RegionsQuery::default()).await?.regions;
    let has_nodes = regions.iter().filter(|it| !it.endpoints.is_empty());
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
        output::print_result(globals.output, &result, show::text);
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
        json!(cluster.send_change(&calls::apply_backup_plan(&request), None).await?.change);
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wrong_file_gets_a_short_error_that_names_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("plan.toml");
        for (bytes, expected) in [(100_000, "is not TOML"), (600_000, "the limit of 512 KiB")] {
            std::fs::write(&file, "x".repeat(bytes)).unwrap();
            let error = format!("{:#}", read_plan(&file).err().unwrap());
            assert!(error.len() < 1000, "{}", error.len());
            assert!(error.contains("plan.toml") && error.contains(expected), "{error}");
        }
    }
}
