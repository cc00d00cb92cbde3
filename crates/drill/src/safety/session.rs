//! Runs a drill until it ends, fails, is interrupted or meets its stop condition, and then undoes its changes.
//!
//! # Invariants
//!
//! - Every way in which a drill can end, except SIGKILL and a second interrupt, leads to [`undo`].
//!
//! Tested by `rehearsal.rs`, and with real signals by `tests/operations/drills/test_killed_drill.py`.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::FutureExt as _;

use super::cleanup::journals_of;
use super::journal::{self, Changes, Journal, RegionClaim};
use super::operator::{Access, Operator};
use super::preflight::{self, Survey};
use crate::cli::args::AccessArgs;
use crate::cli::interrupts::Interrupts;
use crate::cli::progress::Progress;
use crate::cluster::playground::{Ground, Shape};
use crate::cluster::process;
use crate::report::{Ending, Environment, Report};
use meridian_client::operator_key;

/// Time between two runs of the stop condition.
const CONDITION_INTERVAL: Duration = Duration::from_secs(1);
/// A stop condition that runs for longer has failed.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for a cluster to become healthy, as it does soon after a start or a failback.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(20);
const CLEANUP_HINT: &str = "run `meridian drill cleanup` with the same --cluster and --state-dir";

/// A drill on a healthy cluster.
pub struct Session {
    pub operator: Rc<Operator>,
    pub survey: Survey,
    /// The name for the drill's table, which no other drill has.
    pub table: String,
}

impl Session {
    /// Runs `drill` on the cluster of a file, or on a new playground of a shape, and sets the report's ending.
    pub async fn run(
        (file, shape): (Option<&Path>, &Shape),
        (access, abort_unless, output): (&AccessArgs, Option<&str>, &Path),
        progress: &Progress,
        report: &mut Report,
        drill: impl AsyncFnOnce(&Session, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        operator_key::install(access.access_key_file.as_deref())?;
        let mut interrupts = Interrupts::install()?;
        let (mut ground, mut session) = (None, None);
        progress.step("checking the cluster");
        let work = async {
            let ground = ground.insert(Ground::open(file, shape).await?);
            drill(
                session.insert(Session::open(ground, (access, output), progress, report).await?),
                report,
            )
            .await
        };
        let ending = supervise(Box::pin(work), abort_unless, &mut interrupts).await;
        report.ending = ending;
        if let Some(ground) = ground {
            if let (Ending::Error(_), Some(words)) = (&report.ending, ground.last_words()) {
                progress.say(&words);
            }
            // Ctrl-C also stops a playground that the drill started.
            let is_gone =
                ground.is_temporary() || (ground.owned() && report.ending == Ending::Interrupted);
            if let Some(session) = session.filter(|_| !is_gone) {
                undo(&session.operator, report, progress, &mut interrupts).await;
            }
            ground.stop().await;
        }
        progress.end();
        Ok(())
    }

    async fn open(
        ground: &Ground,
        (args, output): (&AccessArgs, &Path),
        progress: &Progress,
        report: &mut Report,
    ) -> anyhow::Result<Session> {
        let access = Access::new(ground.file.clone(), args);
        let cluster = access.cluster()?;
        let directory =
            (!ground.is_temporary()).then(|| journal::directory(args.state_dir.as_deref()));
        if let Some(directory) = &directory
            && !journals_of(&cluster, directory).await.0.is_empty()
        {
            warn(
                report,
                progress,
                format!("an earlier drill did not undo its changes; {CLEANUP_HINT}"),
            );
        }
        let survey = preflight::survey(&cluster, HEALTH_TIMEOUT)
            .await
            .context("the drill changed nothing")?;
        report.environment = Environment::survey(&cluster).await;
        let claim = |(region, epoch): (&String, &u64)| {
            (
                region.clone(),
                RegionClaim {
                    expected: vec![(*epoch, "Active".to_owned())],
                    ..RegionClaim::default()
                },
            )
        };
        let changes = Changes {
            cluster_id: survey.cluster_id.clone(),
            router: cluster.router,
            regions: survey.epochs.iter().map(claim).collect(),
            ..Changes::default()
        };
        let table = super::journal::new_name();
        let journal = Journal::create(directory.as_deref(), &table, changes)?;
        Ok(Session {
            operator: Rc::new(Operator::new(access, journal, output.to_owned())),
            survey,
            table,
        })
    }
}

/// Runs `work`. It is not begun, or is cancelled, when the shell command `abort_unless` fails.
pub async fn supervise(
    work: impl Future<Output = anyhow::Result<()>>,
    abort_unless: Option<&str>,
    interrupts: &mut Interrupts,
) -> Ending {
    let guarded = async {
        if let Err(why) = check(abort_unless).await {
            return Ending::Aborted(why);
        }
        tokio::select! {
            ended = AssertUnwindSafe(work).catch_unwind() => match ended {
                Ok(Ok(())) => Ending::Completed,
                Ok(Err(error)) => Ending::Error(format!("{error:#}")),
                Err(_) => Ending::Error("the drill panicked".to_owned()),
            },
            why = poll(abort_unless) => Ending::Aborted(why),
        }
    };
    tokio::select! {
        // Ctrl-C also ends the drill's children; their failure is no error.
        biased;
        () = interrupts.next() => Ending::Interrupted,
        ending = guarded => ending,
    }
}

async fn check(condition: Option<&str>) -> Result<(), String> {
    let Some(command) = condition else { return Ok(()) };
    process::shell(command, None, CONDITION_TIMEOUT, false)
        .await
        .map_err(|error| format!("{error:#}"))
}

/// Returns why the condition failed, when it does.
async fn poll(condition: Option<&str>) -> String {
    loop {
        tokio::time::sleep(CONDITION_INTERVAL).await;
        if let Err(why) = check(condition).await {
            return why;
        }
    }
}

/// Undoes the drill's changes, and notes in the report what remains.
async fn undo(
    operator: &Operator,
    report: &mut Report,
    progress: &Progress,
    interrupts: &mut Interrupts,
) {
    if report.ending == Ending::Interrupted {
        progress.say("interrupted: undoing the drill's changes; interrupt again to stop at once");
    }
    progress.step("undoing the drill's changes");
    let remainder = tokio::select! {
        remainder = operator.undo() => remainder,
        () = interrupts.next() => {
            report.ending = Ending::Interrupted;
            warn(report, progress, format!("the drill's changes were not all undone; {CLEANUP_HINT}"));
            return;
        }
    };
    if report.ending == Ending::Completed && !remainder.errors.is_empty() {
        report.ending = Ending::Error("the drill could not undo its changes".to_owned());
    }
    let unfinished = remainder
        .errors
        .iter()
        .chain(&remainder.tables)
        .map(|why| format!("{why}; {CLEANUP_HINT}"));
    for warning in unfinished.chain(remainder.warnings) {
        warn(report, progress, warning);
    }
}

/// Prints a warning and adds it to the report.
pub fn warn(report: &mut Report, progress: &Progress, warning: String) {
    if !report.warnings.contains(&warning) {
        progress.say(&format!("warning: {warning}"));
        report.warnings.push(warning);
    }
}
