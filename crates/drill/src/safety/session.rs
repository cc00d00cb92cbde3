//! Runs a drill until it ends, fails, is interrupted or meets its stop condition, and then undoes its changes.
//!
//! # Invariants
//!
//! - Every way in which a drill can end, except SIGKILL and a second interrupt, leads to [`undo`].
//! - On a cluster that keeps leases, a drill changes nothing before it holds the lease, and ends when it loses it.
//!
//! Tested by `rehearsal.rs`, and with real signals by `tests/operations/drills/test_killed_drill.py`.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use meridian_control::drills::lease::RegionClaim;

use super::cleanup;
use super::journal::{self, Changes, Journal, LeaseTerms};
use super::lease::{self, Revoked};
use super::operator::{Access, Operator};
use super::preflight::{self, Survey};
use super::recorder::Recorder;
use crate::cli::args::AccessArgs;
use crate::cli::interrupts::Interrupts;
use crate::cli::progress::Progress;
use crate::cli::schedule::ScheduleArgs;
use crate::cluster::playground::{Ground, Shape};
use crate::cluster::{admin, process};
use crate::report::{Ending, Environment, Report};
use crate::workload::load::retry;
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

/// An error that gives the run another ending than `Ending::Error`.
#[derive(Debug)]
pub struct Halt(pub Ending);

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl std::error::Error for Halt {}

impl Session {
    /// Runs `drill` on the cluster of a file, or on a new playground of a shape, and sets the report's ending.
    pub async fn run(
        ground: (Option<&Path>, &Shape),
        limits: (&AccessArgs, Option<&str>, &Path),
        progress: &Progress,
        report: &mut Report,
        drill: impl AsyncFnOnce(&Session, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<Recorder> {
        Session::run_with(&ScheduleArgs::default(), ground, limits, progress, report, drill).await
    }

    /// The same for a drill that can be unattended.
    pub async fn run_with(
        schedule: &ScheduleArgs,
        (file, shape): (Option<&Path>, &Shape),
        (access, abort_unless, output): (&AccessArgs, Option<&str>, &Path),
        progress: &Progress,
        report: &mut Report,
        drill: impl AsyncFnOnce(&Session, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<Recorder> {
        operator_key::install(access.access_key_file.as_deref())?;
        let mut interrupts = Interrupts::install()?;
        let table = journal::new_name();
        let mut recorder = Recorder::new(&table, schedule.unattended);
        let (mut ground, mut operator) = (None, None);
        progress.step("checking the cluster");
        let work = async {
            let ground = ground.insert(Ground::open(file, shape).await?);
            let created = new_operator(ground, (access, output), &table, progress, report).await?;
            let operator: Rc<Operator> = Rc::clone(operator.insert(Rc::new(created)));
            if !ground.owned() {
                acquire(&operator, schedule, &table, &report.scenario).await?;
            }
            let lease = operator.lease();
            let session = Session::open(operator, &table, schedule, report).await?;
            let Some(lease) = lease else { return drill(&session, report).await };
            tokio::select! {
                biased;
                () = lease.revoked() => Err(Revoked.into()),
                ended = drill(&session, report) => ended,
            }
        };
        let ending = supervise(Box::pin(work), abort_unless, &mut interrupts).await;
        let has_begun = operator.as_ref().is_some_and(|it| !it.journal.changes().tables.is_empty());
        report.ending = match ending {
            Ending::Aborted(why) if schedule.unattended && !has_begun => Ending::Skipped(why),
            ending => ending,
        };
        if let (Some(file), Ending::Skipped(_)) = (file, &report.ending) {
            recorder.enable(Access::new(file.to_owned(), access));
        }
        if let Some(ground) = ground {
            if let (Ending::Error(_), Some(words)) = (&report.ending, ground.last_words()) {
                progress.say(&words);
            }
            // Ctrl-C also stops a playground that the drill started.
            let is_gone =
                ground.is_temporary() || (ground.owned() && report.ending == Ending::Interrupted);
            if let Some(operator) = operator.filter(|_| !is_gone) {
                recorder.describe(&operator.journal.changes().claims);
                let held_lease = undo(&operator, report, progress, &mut interrupts).await;
                if held_lease && (has_begun || schedule.unattended) {
                    recorder.enable(operator.access.clone());
                }
            }
            ground.stop().await;
        }
        progress.end();
        Ok(recorder)
    }

    async fn open(
        operator: Rc<Operator>,
        table: &str,
        schedule: &ScheduleArgs,
        report: &mut Report,
    ) -> anyhow::Result<Session> {
        let cluster = operator.access.cluster()?;
        let surveyed = preflight::survey(&cluster, HEALTH_TIMEOUT).await;
        report.environment = Environment::survey(&cluster).await;
        let survey = surveyed.map_err(|error| refusal(schedule, error))?;
        let claim = |(region, epoch): (&String, &u64)| {
            let expected = vec![(*epoch, "Active".to_owned())];
            (region.clone(), RegionClaim { expected, ..RegionClaim::default() })
        };
        operator.journal.record(|changes| {
            changes.cluster_id.clone_from(&survey.cluster_id);
            changes.claims.regions = survey.epochs.iter().map(claim).collect();
        })?;
        Ok(Session { operator, survey, table: table.to_owned() })
    }
}

/// The state of the cluster keeps a drill from beginning: an unattended one is skipped, and any other fails.
fn refusal(schedule: &ScheduleArgs, error: anyhow::Error) -> anyhow::Error {
    if schedule.unattended {
        return Halt(Ending::Skipped(format!("{error:#}"))).into();
    }
    error.context("the drill changed nothing")
}

/// Settles the killed drills of the state directory, and creates the journal.
async fn new_operator(
    ground: &Ground,
    (args, output): (&AccessArgs, &Path),
    name: &str,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<Operator> {
    let mut access = Access::new(ground.file.clone(), args);
    access.witnesses = crate::cluster::admin::witnesses(&access.cluster()?).await;
    let cluster = access.cluster()?;
    let directory = (!ground.is_temporary()).then(|| journal::directory(args.state_dir.as_deref()));
    if let Some(directory) = &directory {
        let (warnings, is_settled) = cleanup::before_drill(&access, &cluster, directory).await;
        let unsettled = format!("an earlier drill did not undo its changes; {CLEANUP_HINT}");
        for warning in warnings.into_iter().chain((!is_settled).then_some(unsettled)) {
            warn(report, progress, warning);
        }
    }
    let cluster_id = admin::cluster_id(&cluster).await;
    let changes = Changes { cluster_id, router: cluster.router, ..Changes::default() };
    let journal = Journal::create(directory.as_deref(), name, changes)?;
    Ok(Operator::new(access, journal, output.to_owned()))
}

/// Takes the cluster's lease. An attended drill does without one if the cluster keeps none.
async fn acquire(
    operator: &Operator,
    schedule: &ScheduleArgs,
    id: &str,
    scenario: &str,
) -> anyhow::Result<()> {
    let cluster = operator.access.cluster()?;
    let unhealthy = |error: anyhow::Error| {
        refusal(schedule, error.context("the cluster is not healthy (see `meridian admin status`)"))
    };
    let current = retry(HEALTH_TIMEOUT, async || lease::current(&cluster).await).await;
    if !current.map_err(unhealthy)?.is_supported {
        anyhow::ensure!(
            !schedule.unattended,
            "--unattended needs feature level 4, because the cluster must be able to undo the drill: upgrade every \
             node, then run `meridian admin upgrade finalize`"
        );
        return Ok(());
    }
    let terms = LeaseTerms { id: id.to_owned(), duration_ms: schedule.lease_ms() };
    operator.journal.record(|changes| changes.lease = Some(terms.clone()))?;
    let attempt = async || lease::acquire(&cluster, &terms, scenario, schedule.unattended).await;
    let response = retry(HEALTH_TIMEOUT, attempt).await.map_err(unhealthy)?;
    if response.is_granted {
        return operator.keep_lease();
    }
    let why = match response.holder {
        Some(holder) if holder.is_undoing => format!("the cluster is still undoing {}", holder.id),
        Some(holder) => format!("another drill is running: {} ({})", holder.id, holder.scenario),
        None => "another drill was running".to_owned(),
    };
    Err(refusal(schedule, anyhow::anyhow!("{why}; see `meridian admin operations`")))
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
                Ok(Err(error)) => match error.downcast_ref::<Halt>() {
                    Some(Halt(ending)) => ending.clone(),
                    None => Ending::Error(format!("{error:#}")),
                },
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

/// Undoes the drill's changes, and notes in the report what remains. Returns whether the drill held the lease until
/// its end; otherwise the cluster records the run.
async fn undo(
    operator: &Operator,
    report: &mut Report,
    progress: &Progress,
    interrupts: &mut Interrupts,
) -> bool {
    if report.ending == Ending::Interrupted {
        progress.say("interrupted: undoing the drill's changes; interrupt again to stop at once");
    }
    progress.step("undoing the drill's changes");
    let remainder = tokio::select! {
        remainder = operator.undo() => remainder,
        () = interrupts.next() => {
            report.ending = Ending::Interrupted;
            warn(report, progress, format!("the drill's changes were not all undone; {CLEANUP_HINT}"));
            return false;
        }
    };
    let lease = operator.lease().filter(|lease| !lease.is_revoked());
    if let Some(lease) = &lease
        && let Err(error) = lease.release(!remainder.is_empty(), false).await
    {
        warn(report, progress, format!("{error:#}"));
    }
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
    lease.is_some()
}

/// Prints a warning and adds it to the report.
pub fn warn(report: &mut Report, progress: &Progress, warning: String) {
    if !report.warnings.contains(&warning) {
        progress.say(&format!("warning: {warning}"));
        report.warnings.push(warning);
    }
}
