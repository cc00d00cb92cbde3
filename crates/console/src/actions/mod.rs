//! Changes to the cluster. Each is planned from a form, which changes nothing, and then performed.
//!
//! # Invariants
//!
//! - A destructive action is performed only if the form contains its typed confirmation.
//! - A child process gets the credentials of the session, and no others.
//!
//! Tested by `tests/console`.

mod cluster;
mod evacuate;
pub mod plan;
mod protect;
mod rewind;
mod tables;

pub use cluster::{EVERY_REGION, REPORT_PERIODS};

use crate::access::credentials::Principal;
use crate::jobs::{Description, Job, Kind};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use crate::{command_line, reports};
use http::StatusCode;
use meridian_admin::Body;
use meridian_admin::types::Failback;
use meridian_client::dynamo::Operation;
use meridian_client::readable;
use meridian_drill::cluster::process::{PARENT_VARIABLE, command_without_cluster};
use meridian_drill::workload::sample::Sample;
use plan::{Plan, Work};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

/// The environment variables from which a drill would take the access key of the user who started the console.
const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

pub async fn plan(visit: &PageRequest<'_>, action: &str) -> Result<Plan, Refusal> {
    match action {
        "evacuate" => evacuate::plan(visit).await,
        "fail-back" => cluster::fail_back(visit),
        "mark-lost" => cluster::mark_lost(visit),
        "start-node" => cluster::start_node(visit),
        "protect" => protect::plan(visit).await,
        "drain" => cluster::drain(visit),
        "remove" => cluster::remove(visit),
        "cancel-operation" => cluster::cancel_operation(visit),
        "split" => cluster::split(visit),
        "set-rpo" => cluster::set_rpo(visit),
        "move-table" => cluster::move_table(visit),
        "share-reads" => cluster::share_reads(visit),
        "stop-fault" => cluster::stop_fault(visit),
        "drill" => cluster::drill(visit),
        "report" => cluster::report(visit),
        "create-table" => tables::create_table(visit),
        "add-replica" => tables::add_replica(visit),
        "make-strong" => tables::make_strong(visit),
        "make-regional" => tables::make_regional(visit),
        "enable-recovery" => tables::enable_recovery(visit),
        "create-backup" => tables::create_backup(visit),
        "restore" => tables::restore(visit),
        "preview-rewind" => rewind::preview(visit),
        "rewind" => rewind::perform(visit),
        "save-item" => tables::save_item(visit).await,
        "delete-item" => tables::delete_item(visit),
        _ => Err(Refusal::not_found("There is no such action.")),
    }
}

/// The equivalent command line, before the action is performed.
pub async fn command(visit: &PageRequest<'_>, plan: &Plan) -> Result<String, Refusal> {
    Ok(match &plan.work {
        Work::Command(words) | Work::Protect { words, .. } => display_command(visit, words),
        Work::Rewind { words, .. } => display_command(visit, &admin_arguments(words)),
        Work::Drill { scenario, region } => {
            display_command(visit, &drill_arguments(visit, *scenario, region, Path::new("REPORT")))
        }
        Work::Report { period } => display_command(visit, &report_arguments(visit, period)),
        Work::Request { region, operation, request, .. } => {
            visit.api(region).await?.command(*operation, request)
        }
    })
}

/// Performs or starts the action, and returns the page that shows its result.
pub async fn perform(visit: &PageRequest<'_>, plan: &Plan) -> Result<String, Refusal> {
    if let Some(name) =
        plan.confirmation.as_ref().filter(|name| *name != visit.parameters.text("confirm").trim())
    {
        return Err(format!("Nothing was changed. To confirm, type {name}.").into());
    }
    let job = match &plan.work {
        Work::Request { region, operation, request, next } => {
            let api = visit.api(region).await?;
            if let Err(error) = api.call(*operation, request).await {
                let is_edit = matches!(operation, Operation::UpdateItem);
                if is_edit && error.has_code("ConditionalCheckFailedException") {
                    return Err(tables::ITEM_CHANGED.to_owned().into());
                }
                return Err(error.into());
            }
            let job = begin(visit, plan, Kind::Request, api.command(*operation, request))?;
            job.finish(true, Value::Null);
            return Ok(format!("{next}&done={}", job.id));
        }
        Work::Command(words) => {
            require_unobstructed(visit, plan).await?;
            spawn(visit, plan, Kind::Admin, words)?
        }
        Work::Protect { words, table_page } => {
            require_unobstructed(visit, plan).await?;
            spawn(visit, plan, Kind::Protection(table_page.clone()), words)?
        }
        Work::Rewind { words, review } => {
            visit.require_operate().await?;
            // Limit the list of skipped items, because the console keeps it in memory.
            let words = [words.as_slice(), &["--list-max=1000".to_owned()]].concat();
            spawn(visit, plan, Kind::Rewind(review.clone()), &admin_arguments(&words))?
        }
        Work::Report { period } => {
            let kind = Kind::Report(reports::period_directory(period));
            spawn(visit, plan, kind, &report_arguments(visit, period))?
        }
        Work::Drill { scenario, region } => {
            visit.require_operate().await?;
            let job = start_drill(visit, plan, *scenario, region)?;
            if visit.parameters.get("watch") == Some("overview") {
                return Ok("/".to_owned());
            }
            job
        }
    };
    Ok(link("/job", &[("id", &job.id.to_string())]))
}

/// Requires the permission `operate`, and a plan without obstacles. The review page lists those.
async fn require_unobstructed(visit: &PageRequest<'_>, plan: &Plan) -> Result<(), Refusal> {
    visit.require_operate().await?;
    if !plan.obstacles.is_empty() {
        return Err(Refusal::new(StatusCode::CONFLICT, "Nothing was changed."));
    }
    Ok(())
}

/// Interrupts the drill that the form names, and returns its page.
pub async fn stop_drill(visit: &PageRequest<'_>) -> Result<String, Refusal> {
    visit.require_operate().await?;
    let job = visit
        .job("id")
        .filter(|job| job.is_drill())
        .ok_or_else(|| Refusal::not_found("There is no such drill."))?;
    if job.is_running() {
        job.interrupt();
    }
    Ok(link("/job", &[("id", &job.id.to_string())]))
}

/// Starts the playground's sample table and its traffic, and returns the overview.
pub async fn start_sample(visit: &PageRequest<'_>) -> Result<String, Refusal> {
    sample(visit)?.start().await.map_err(|error| readable::sentence(&format!("{error:#}")))?;
    Ok("/".to_owned())
}

pub fn stop_sample(visit: &PageRequest) -> Result<String, Refusal> {
    sample(visit)?.stop();
    Ok("/".to_owned())
}

/// Only a playground that needs no credentials has a sample, so every session may use it.
fn sample<'v>(visit: &'v PageRequest) -> Result<&'v Sample, Refusal> {
    let sample = visit.app.options.sample.as_ref();
    sample.ok_or_else(|| {
        Refusal::not_found("Only a playground without access keys has a sample table.")
    })
}

fn start_drill(
    visit: &PageRequest,
    plan: &Plan,
    scenario: usize,
    region: &str,
) -> Result<Arc<Job>, Refusal> {
    let root = &visit.app.options.reports;
    let installed = &visit.app.scenarios[scenario];
    let unwritable = |error| {
        format!(
            "Cannot write to {} ({error}). Start the console with another --reports.",
            root.display()
        )
    };
    let name = reports::create(root, &installed.name).map_err(unwritable)?;
    let directory = root.join(&name);
    let written = installed
        .file
        .iter()
        .try_for_each(|text| std::fs::write(scenario_file(&directory, &installed.name), text));
    let started = written.map_err(|error| unwritable(error).into());
    let started = started.and_then(|()| {
        spawn(visit, plan, Kind::Drill(name), &drill_arguments(visit, scenario, region, &directory))
    });
    // The directory contains at most the scenario file.
    started.inspect_err(|_| drop(std::fs::remove_dir_all(&directory)))
}

fn scenario_file(directory: &Path, name: &str) -> String {
    directory.join(format!("{name}.toml")).display().to_string()
}

fn admin_arguments(words: &[String]) -> Vec<String> {
    std::iter::once("admin".to_owned()).chain(words.iter().cloned()).collect()
}

fn report_arguments(visit: &PageRequest, period: &str) -> Vec<String> {
    let directory = visit.app.options.reports.join(reports::period_directory(period));
    let mut words =
        vec!["report".to_owned(), "--report".to_owned(), directory.display().to_string()];
    if period != "all" {
        words.extend(["--from".to_owned(), period.to_owned()]);
    }
    words
}

fn drill_arguments(
    visit: &PageRequest,
    scenario: usize,
    region: &str,
    directory: &Path,
) -> Vec<String> {
    let scenario = &visit.app.scenarios[scenario];
    let file = scenario_file(directory, &scenario.name);
    let report = directory.display().to_string();
    let mut words = match scenario.file {
        Some(_) => vec!["drill", "run", &file, "--region", region, "--yes"],
        None => vec!["drill", &scenario.name, "--lose", region, "--warmup", "2s"],
    };
    // On a playground, the drill measures which load the machine sustains.
    if scenario.file.is_none() && visit.snapshot.cluster.control.is_none() {
        words.extend(["--rate", "100"]);
    }
    words.extend(["--trials", "1", "--verbose", "--report", &report]);
    // The journal of a playground's drill is deleted with the playground's data.
    let journals = visit.app.options.reports.join("journals").display().to_string();
    if visit.app.options.is_playground {
        words.extend(["--state-dir", &journals]);
    }
    words.into_iter().map(str::to_owned).collect()
}

fn display_command(visit: &PageRequest, words: &[String]) -> String {
    format!("meridian {} {}", command_line::join(words), visit.displayed_flags())
}

fn begin(
    visit: &PageRequest,
    plan: &Plan,
    kind: Kind,
    command: String,
) -> Result<Arc<Job>, String> {
    let author = visit.credentials().principal.clone();
    visit.app.jobs.begin(Description { kind, title: plan.title.clone(), command, author })
}

fn spawn(
    visit: &PageRequest,
    plan: &Plan,
    kind: Kind,
    words: &[String],
) -> Result<Arc<Job>, Refusal> {
    let mut command = command_without_cluster(&visit.app.program);
    command.args(words).args(visit.cluster_flags("/dev/stdin")).args(["--output", "json"]);
    if visit.credentials().principal != Principal::Owner {
        for variable in KEY_VARIABLES {
            command.env_remove(variable);
        }
    }
    // A drill signs for this region, which must be one of the cluster's.
    command.envs(visit.snapshot.region_names().first().map(|region| ("AWS_REGION", *region)));
    if visit.app.options.is_playground {
        // When a playground is killed, its nodes exit too, so a drill that outlived it would have nothing to undo.
        command.env(PARENT_VARIABLE, std::process::id().to_string());
    }
    let key = visit.credentials().signed_in_key().map(|key| {
        json!({"access_key_id": key.id, "secret_access_key": key.secret, "session_token": key.token}).to_string()
    });
    let job = begin(visit, plan, kind, display_command(visit, words))?;
    let running = Arc::clone(&job);
    let root = visit.app.options.reports.clone();
    tokio::spawn(async move {
        let (succeeded, output) = running.run(command, key.unwrap_or_default()).await;
        // Save the stranded writes, because no later command lists them again.
        if Failback::from_json(&output).is_ok()
            && let Err(error) = reports::save_failback(&root, &output)
        {
            running.log(format!(
                "warning: the stranded writes cannot be saved in {}: {error}",
                root.display()
            ));
        }
        running.finish(succeeded, output);
    });
    Ok(job)
}
