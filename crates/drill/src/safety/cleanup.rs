//! `meridian drill cleanup`: undoes what killed drills left in a cluster.
//!
//! With the drill's journal, the command takes over the lease and undoes the drill immediately. Without the journal,
//! only the expiry of the lease distinguishes a killed drill from a running one, so the command waits for that expiry
//! and for the cluster's undo.
//!
//! Tested by `rehearsal.rs`, and by `test_killed_drill.py` and `test_unattended.py` in `tests/operations/drills`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_admin::types::{LeaseHolder, Run, RunVerdict};
use meridian_client::cluster_file::Cluster;
use serde_json::json;
use tokio::time::Instant;

use super::journal::{self, Journal, Undo};
use super::lease;
use super::operator::{Access, Operator, UndoResult};
use crate::cli::args::{AccessArgs, GlobalOptions, Output};
use crate::cluster::admin;
use crate::{errln, outln};
use meridian_client::operator_key;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Added to the wait for an expiry, for the election that can precede it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The journals of killed drills of this cluster, and errors for the journals that cannot be read.
async fn journals_of(cluster: &Cluster, directory: &Path) -> (Vec<Journal>, Vec<String>) {
    let id = admin::cluster_id(cluster).await;
    let mut journals = Vec::new();
    let mut errors = Vec::new();
    for journal in Journal::open_abandoned(directory) {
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

async fn undo_killed(access: &Access, journal: Journal, directory: &Path) -> UndoResult {
    let operator = Operator::new(access.clone(), journal, directory.join("failbacks"));
    if let Err(error) = operator.keep_renewing_lease() {
        return UndoResult { errors: vec![format!("{error:#}")], ..UndoResult::default() };
    }
    let mut remainder = operator.undo().await;
    if let Some(lease) = operator.lease().filter(|lease| !lease.is_revoked()) {
        let released = lease.release(!remainder.is_empty(), lease::Releaser::Cleanup).await;
        remainder.warnings.extend(released.err().map(|error| format!("{error:#}")));
    }
    remainder
}

/// Undoes a killed drill that still has the lease, and deletes the journals of those that the cluster has undone.
/// Returns warnings, and whether no journal remains.
pub(super) async fn before_drill(
    access: &Access,
    cluster: &Cluster,
    directory: &Path,
) -> (Vec<String>, bool) {
    let mut warnings = Vec::new();
    let mut is_settled = true;
    for journal in journals_of(cluster, directory).await.0 {
        let changes = journal.changes();
        let Some(terms) = &changes.lease else {
            is_settled = false;
            continue;
        };
        let holder = lease::current(cluster).await.ok().and_then(|current| current.holder);
        if holder.is_some_and(|holder| holder.id == terms.id) {
            warnings.push(format!("the killed drill {} had to be undone first", terms.id));
            let remainder = undo_killed(access, journal, directory).await;
            is_settled &= remainder.is_empty();
            warnings.extend(remainder.warnings);
            continue;
        }
        let run = lease::recorded_run(cluster, &terms.id).await.ok().flatten();
        let have_ended = changes.faults.values().all(|undo| matches!(undo, Undo::StopFault { .. }));
        if have_ended && run.is_some_and(|run| !run.is_undo_abandoned) {
            journal.delete();
        } else {
            is_settled = false;
        }
    }
    (warnings, is_settled)
}

/// Waits until the holder of the lease has renewed it, or has been undone. Returns its run in the latter case.
async fn await_holder(cluster: &Cluster, first: &LeaseHolder) -> anyhow::Result<Option<Run>> {
    let id = &first.id;
    let duration = Duration::from_millis(first.duration_ms);
    errln!("{id} has the lease; waiting until it renews it or the cluster has undone it");
    // The drill's faults may have to expire before the global group regains its quorum.
    let deadline = Instant::now() + duration * 2 + EXPIRY_MARGIN;
    loop {
        if let Ok(current) = lease::current(cluster).await {
            match current.holder.filter(|holder| holder.id == *id && !holder.is_undoing) {
                Some(holder) if holder.revision > first.revision => {
                    errln!(
                        "{id} is running; `meridian admin operations cancel drill/{id}` ends it"
                    );
                    return Ok(None);
                }
                Some(_) => {}
                None => break,
            }
        }
        ensure!(
            Instant::now() < deadline,
            "the lease of {id} is neither renewed nor expired; see `meridian admin status`"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    lease::end_faults(cluster, id).await?;
    Ok(lease::await_undo(cluster, id).await?.filter(|run| run.verdict == RunVerdict::Undone))
}

pub async fn run(args: AccessArgs, globals: GlobalOptions) -> anyhow::Result<ExitCode> {
    let file = globals
        .cluster
        .context("drill cleanup needs --cluster FILE; drills ignore MERIDIAN_CLUSTER")?;
    operator_key::install(args.access_key_file.as_deref())?;
    let access = Access::new(file, &args);
    let directory = journal::directory(args.state_dir.as_deref());
    let (journals, mut errors) = journals_of(&access.cluster()?, &directory).await;
    let mut drills = journals.len();
    let mut warnings = Vec::new();
    for journal in journals {
        let changes = journal.changes();
        errln!(
            "undoing a drill: {} faults, tables {}",
            changes.faults.len(),
            changes.tables.join(", ")
        );
        let remainder = undo_killed(&access, journal, &directory).await;
        errors.extend(remainder.errors.into_iter().chain(remainder.tables));
        warnings.extend(remainder.warnings);
    }
    if errors.is_empty() {
        let cluster = access.cluster()?;
        match lease::current(&cluster).await.map(|current| current.holder) {
            Ok(None) => {}
            Ok(Some(holder)) => match await_holder(&cluster, &holder).await {
                Ok(None) => {}
                Ok(Some(run)) if run.is_undo_abandoned => errors.extend(run.reason),
                Ok(Some(run)) => {
                    drills += 1;
                    warnings.extend(run.reason);
                }
                Err(error) => errors.push(format!("{error:#}")),
            },
            Err(error) => warnings.push(format!("cannot read the cluster's lease: {error:#}")),
        }
    }
    warnings.iter().for_each(|warning| errln!("warning: {warning}"));
    errors.iter().for_each(|error| errln!("error: {error}"));
    match globals.output {
        Output::Json => {
            outln!("{}", json!({ "drills": drills, "warnings": warnings, "errors": errors }))
        }
        Output::Text if !errors.is_empty() => {
            outln!("cleanup is incomplete; fix the errors and run it again")
        }
        Output::Text if drills == 0 => {
            outln!(
                "nothing to clean up: neither the cluster nor {} has the journal of a killed drill",
                directory.display()
            );
        }
        Output::Text => {
            outln!("cleaned up after {drills} killed drill{}", if drills == 1 { "" } else { "s" })
        }
    }
    Ok(if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
