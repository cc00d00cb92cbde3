//! `meridian drill cleanup`: undoes what killed drills left in a cluster.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;
use serde_json::json;

use super::journal::{self, Journal};
use super::operator::{Access, Operator};
use crate::cli::args::{AccessArgs, Output, Shell};
use crate::cluster::admin;
use meridian_client::operator_key;

/// The journals of killed drills of this cluster, and errors for the journals that cannot be read.
pub async fn journals_of(cluster: &Cluster, directory: &Path) -> (Vec<Journal>, Vec<String>) {
    let id = admin::any_status(cluster).await.ok().and_then(|status| status.cluster_id);
    let (mut journals, mut errors) = (Vec::new(), Vec::new());
    for journal in Journal::abandoned(directory) {
        match journal {
            Ok(journal) => {
                let changes = journal.changes();
                let is_ours = if id.is_some() {
                    changes.cluster_id == id
                } else {
                    changes.router == cluster.router
                };
                if is_ours {
                    journals.push(journal);
                }
            }
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    (journals, errors)
}

pub async fn run(args: AccessArgs, shell: Shell) -> anyhow::Result<ExitCode> {
    let file = shell
        .cluster
        .context("drill cleanup needs --cluster FILE; drills ignore MERIDIAN_CLUSTER")?;
    operator_key::install(args.access_key_file.as_deref())?;
    let access = Access::new(file, &args);
    let directory = journal::directory(args.state_dir.as_deref());
    let (journals, mut errors) = journals_of(&access.cluster()?, &directory).await;
    let (drills, mut warnings) = (journals.len(), Vec::new());
    for journal in journals {
        let changes = journal.changes();
        eprintln!(
            "undoing a drill: {} faults, tables {}",
            changes.faults.len(),
            changes.tables.join(", ")
        );
        let remainder =
            Operator::new(access.clone(), journal, directory.join("failbacks")).undo().await;
        errors.extend(remainder.errors.into_iter().chain(remainder.tables));
        warnings.extend(remainder.warnings);
    }
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    errors.iter().for_each(|error| eprintln!("error: {error}"));
    match shell.output {
        Output::Json => {
            println!("{}", json!({ "drills": drills, "warnings": warnings, "errors": errors }))
        }
        Output::Text if !errors.is_empty() => {
            println!("cleanup is incomplete; fix the errors and run it again")
        }
        Output::Text if drills == 0 => {
            println!(
                "nothing to clean up: {} has no journal of a killed drill of this cluster",
                directory.display()
            );
        }
        Output::Text => {
            println!("cleaned up after {drills} killed drill{}", if drills == 1 { "" } else { "s" })
        }
    }
    Ok(if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
