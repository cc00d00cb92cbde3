//! Changes to the cluster. Each is planned from a form, which changes nothing, and then performed.
//!
//! # Invariants
//!
//! - A destructive action is performed only if the form contains its typed confirmation.
//! - A child process gets the credentials of the session, and no others.
//!
//! Tested by `tests/console`.

mod cluster;
pub mod plan;
mod rewind;
mod tables;

use crate::access::credentials::Principal;
use crate::jobs::{Description, Job, Kind};
use crate::parameters::link;
use crate::visit::{Refusal, Visit};
use crate::{command_line, reports};
use meridian_admin::Body;
use meridian_admin::types::Failback;
use meridian_client::dynamo::Operation;
use meridian_drill::cluster::process::{PARENT_VARIABLE, command_without_cluster};
use plan::{Plan, Work};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

/// The variables from which a drill would take the access key of whoever started the console.
const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

pub async fn plan(visit: &Visit<'_>, action: &str) -> Result<Plan, Refusal> {
    match action {
        "evacuate" => cluster::evacuate(visit),
        "fail-back" => cluster::fail_back(visit),
        "drain" => cluster::drain(visit),
        "remove" => cluster::remove(visit),
        "cancel-operation" => cluster::cancel_operation(visit),
        "split" => cluster::split(visit),
        "set-rpo" => cluster::set_rpo(visit),
        "move-table" => cluster::move_table(visit),
        "share-reads" => cluster::share_reads(visit),
        "stop-fault" => cluster::stop_fault(visit),
        "drill" => cluster::drill(visit),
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
pub async fn command(visit: &Visit<'_>, plan: &Plan) -> Result<String, Refusal> {
    Ok(match &plan.work {
        Work::Admin(words) | Work::Rewind { words, .. } => displayed(visit, &admin_words(words)),
        Work::Drill { scenario, region } => {
            displayed(visit, &drill_words(visit, *scenario, region, Path::new("REPORT")))
        }
        Work::Request { region, operation, request, .. } => {
            visit.api(region).await?.command(*operation, request)
        }
    })
}

/// Performs or starts the action, and returns the page that shows its result.
pub async fn perform(visit: &Visit<'_>, plan: &Plan) -> Result<String, Refusal> {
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
        Work::Admin(words) => {
            visit.require_operate().await?;
            spawn(visit, plan, Kind::Admin, &admin_words(words))?
        }
        Work::Rewind { words, review } => {
            visit.require_operate().await?;
            // The list of the items that were left alone is kept in memory.
            let words = [words.as_slice(), &["--list-max=1000".to_owned()]].concat();
            spawn(visit, plan, Kind::Rewind(review.clone()), &admin_words(&words))?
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

/// Interrupts the drill that the form names, and returns its page.
pub async fn stop_drill(visit: &Visit<'_>) -> Result<String, Refusal> {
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

fn start_drill(
    visit: &Visit,
    plan: &Plan,
    scenario: usize,
    region: &str,
) -> Result<Arc<Job>, Refusal> {
    let (root, installed) = (&visit.app.options.reports, &visit.app.scenarios[scenario]);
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
        spawn(visit, plan, Kind::Drill(name), &drill_words(visit, scenario, region, &directory))
    });
    // It contains at most the scenario file.
    started.inspect_err(|_| drop(std::fs::remove_dir_all(&directory)))
}

fn scenario_file(directory: &Path, name: &str) -> String {
    directory.join(format!("{name}.toml")).display().to_string()
}

fn admin_words(words: &[String]) -> Vec<String> {
    std::iter::once("admin".to_owned()).chain(words.iter().cloned()).collect()
}

fn drill_words(visit: &Visit, scenario: usize, region: &str, directory: &Path) -> Vec<String> {
    let scenario = &visit.app.scenarios[scenario];
    let (file, report) =
        (scenario_file(directory, &scenario.name), directory.display().to_string());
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

fn displayed(visit: &Visit, words: &[String]) -> String {
    format!("meridian {} {}", command_line::join(words), visit.displayed_flags())
}

fn begin(visit: &Visit, plan: &Plan, kind: Kind, command: String) -> Result<Arc<Job>, String> {
    let author = visit.credentials().principal.clone();
    visit.app.jobs.begin(Description { kind, title: plan.title.clone(), command, author })
}

fn spawn(visit: &Visit, plan: &Plan, kind: Kind, words: &[String]) -> Result<Arc<Job>, Refusal> {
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
        // The nodes end with a playground that is killed, so its drill could undo nothing afterwards.
        command.env(PARENT_VARIABLE, std::process::id().to_string());
    }
    let key = visit.credentials().signed_in_key().map(|key| {
        json!({"access_key_id": key.id, "secret_access_key": key.secret, "session_token": key.token}).to_string()
    });
    let job = begin(visit, plan, kind, displayed(visit, words))?;
    let (running, root) = (Arc::clone(&job), visit.app.options.reports.clone());
    tokio::spawn(async move {
        let (succeeded, output) = running.run(command, key.unwrap_or_default()).await;
        // No later command lists these writes again.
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
