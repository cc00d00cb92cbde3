//! The safeguards around a drill: its journal, its lease, its stop condition, and the undoing of its changes.
//!
//! # Invariants
//!
//! - Every way in which a drill can end, except SIGKILL and a second interrupt, leads to [`undo`].
//! - Except on its own playground, a drill changes nothing before it holds the lease, and ends when it loses it.
//! - A dry run takes no lease, keeps its journal in memory, cleans up after no other drill, and records no run.
//!
//! Tested by `rehearsal.rs`, and with real signals by `tests/operations/drills/test_killed_drill.py`.

use std::fmt;
use std::io::IsTerminal as _;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::FutureExt as _;
use meridian_admin::types::LeaseHolder;
use meridian_control::drills::lease::RegionClaim;

use super::cleanup;
use super::journal::{self, Changes, Journal, LeaseTerms};
use super::lease::{self, Releaser, Revoked};
use super::operator::{Access, Operator};
use super::preflight::{self, Survey};
use super::recorder::Recorder;
use super::stop_condition::StopCondition;
use crate::cli::args::{AccessArgs, ModeArgs};
use crate::cli::interrupts::Interrupts;
use crate::cli::progress::Progress;
use crate::cli::schedule::ScheduleArgs;
use crate::cluster::admin;
use crate::cluster::ingress::{self, Ingress};
use crate::cluster::playground::TargetCluster;
use crate::report::{Effect, Ending, Environment, Report};
use crate::workload::load::retry;
use crate::workload::table::{KeyRefused, check_key};

/// Longest wait for a cluster to become healthy, as it does soon after a start or a failback.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(20);
const CLEANUP_HINT: &str = "run `meridian drill cleanup` with the same --cluster and --state-dir";

/// A drill on a healthy cluster.
pub struct Session {
    pub operator: Rc<Operator>,
    pub survey: Survey,
    /// The name for the drill's table, which no other drill has.
    pub table: String,
    consent: Consent,
}

/// Whether a drill may change its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Consent {
    Given,
    /// The user decides, if there is a terminal.
    Required,
    DryRun,
}

/// An error that ends the run with an ending other than `Ending::Error`.
#[derive(Debug)]
pub struct EarlyEnding(pub Ending);

impl fmt::Display for EarlyEnding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl std::error::Error for EarlyEnding {}

/// The ending of a run that `error` has stopped.
pub fn ending_of(error: &anyhow::Error) -> Ending {
    match error.downcast_ref::<EarlyEnding>() {
        Some(EarlyEnding(ending)) => ending.clone(),
        None => Ending::Error(format!("{error:#}")),
    }
}

/// The command-line options that govern a session.
#[derive(Clone, Copy)]
pub struct SessionOptions<'a> {
    pub access: &'a AccessArgs,
    pub schedule: &'a ScheduleArgs,
    /// The URL or shell command of `--abort-unless`.
    pub abort_unless: Option<&'a str>,
    pub mode: ModeArgs,
}

/// The part of a session that outlives the cancellation of its drill, and is needed to undo the drill's changes.
pub struct Safeguards<'a> {
    options: SessionOptions<'a>,
    /// The file of `--cluster`.
    cluster_file: Option<&'a Path>,
    report_directory: &'a Path,
    /// The name of the drill's table, journal and lease.
    id: String,
    /// Present once the journal exists.
    operator: Option<Rc<Operator>>,
    recorder: Recorder,
}

impl<'a> Safeguards<'a> {
    pub fn new(
        options: SessionOptions<'a>,
        cluster_file: Option<&'a Path>,
        report_directory: &'a Path,
    ) -> Self {
        let id = journal::new_name();
        let recorder = Recorder::new(&id, options.schedule.unattended);
        Safeguards { options, cluster_file, report_directory, id, operator: None, recorder }
    }

    /// Creates the journal, takes the lease, checks the cluster's health, and runs `drill` while the lease lasts.
    pub async fn run(
        &mut self,
        target: &TargetCluster,
        progress: &Progress,
        report: &mut Report,
        drill: impl AsyncFnOnce(&Session, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let SessionOptions { access, schedule, mode, .. } = self.options;
        let cluster = Access::new(target.file.clone(), access).cluster()?;
        let accepted = preflight::check_credentials(&cluster).await;
        accepted.map_err(|error| not_ready_error(schedule, error))?;
        let operator = Rc::new(
            new_operator(target, self.options, self.report_directory, &self.id, progress, report)
                .await?,
        );
        self.operator = Some(Rc::clone(&operator));
        if !target.is_playground() {
            acquire(&operator, self.options, &self.id, &report.scenario).await?;
        }
        let lease = operator.lease();
        let mut session = Session::open(operator, &self.id, schedule, report).await?;
        if mode.dry_run {
            session.consent = Consent::DryRun;
        } else if target.is_playground() || mode.yes || schedule.unattended {
            session.consent = Consent::Given;
        }
        let ended = if let Some(lease) = lease {
            tokio::select! {
                biased;
                () = lease.await_revocation() => Err(Revoked.into()),
                ended = drill(&session, report) => ended,
            }
        } else {
            drill(&session, report).await
        };
        if let Err(error) = &ended
            && let Some(refused) = error.downcast_ref::<KeyRefused>()
        {
            session.operator.forget_table(&refused.table)?;
        }
        ended
    }

    /// Undoes the drill's changes after [`Self::run`] has ended or was cancelled. The report must have its ending.
    /// `target` is absent if the drill ended before it had a cluster.
    pub async fn finish(
        self,
        target: Option<&TargetCluster>,
        progress: &Progress,
        report: &mut Report,
        interrupts: &mut Interrupts,
    ) -> Recorder {
        let Safeguards { options, cluster_file, operator, mut recorder, .. } = self;
        let is_unattended = options.schedule.unattended;
        let has_begun =
            operator.as_ref().is_some_and(|operator| !operator.journal.changes().tables.is_empty());
        let claims = operator.as_ref().map(|operator| operator.journal.changes().claims);
        let claims = claims.unwrap_or_default();
        report.effect = Some(Effect {
            changed_nothing: !has_begun,
            region: claims.subject,
            is_planned: claims.is_planned,
        });
        if is_unattended
            && !has_begun
            && let Ending::Aborted(reason) = &report.ending
        {
            report.ending = Ending::Skipped(reason.clone());
        }
        if options.mode.dry_run {
            return recorder;
        }
        if let (Some(file), Ending::Skipped(_)) = (cluster_file, &report.ending) {
            recorder.enable(Access::new(file.to_owned(), options.access));
        }
        let (Some(target), Some(operator)) = (target, operator) else { return recorder };
        // Ctrl-C also stops a playground that the drill started.
        let is_gone = target.is_temporary()
            || (target.is_playground() && report.ending == Ending::Interrupted);
        if !is_gone {
            let held_lease = undo(&operator, report, progress, interrupts).await;
            if held_lease && (has_begun || is_unattended) {
                recorder.enable(operator.access.clone());
            }
        }
        recorder
    }
}

impl Session {
    async fn open(
        operator: Rc<Operator>,
        table: &str,
        schedule: &ScheduleArgs,
        report: &mut Report,
    ) -> anyhow::Result<Session> {
        let cluster = operator.access.cluster()?;
        let surveyed = preflight::survey(&cluster, HEALTH_TIMEOUT).await;
        report.environment = Environment::survey(&cluster).await;
        let survey = surveyed.map_err(|error| not_ready_error(schedule, error))?;
        // Waiting does not correct a key, so even an unattended drill fails.
        check_key(&cluster, table).await.context("the drill changed nothing")?;
        let claim = |(region, epoch): (&String, &u64)| {
            let expected = vec![(*epoch, "Active".to_owned())];
            (region.clone(), RegionClaim { expected, ..RegionClaim::default() })
        };
        operator.journal.record(|changes| {
            changes.cluster_id.clone_from(&survey.cluster_id);
            changes.claims.regions = survey.epochs.iter().map(claim).collect();
        })?;
        Ok(Session { operator, survey, table: table.to_owned(), consent: Consent::Required })
    }

    /// The region that serves the clients of the cluster file's router. Only that region has each of their writes as
    /// soon as it is acknowledged.
    pub async fn clients_region(&self) -> anyhow::Result<String> {
        let cluster = self.operator.access.cluster()?;
        let detected = Ingress::detect(&cluster, cluster.balancer()).await;
        let is_balanced = detected.context("the drill changed nothing")?.is_balanced();
        let asks_router = cluster.router_admin.is_some() && !is_balanced;
        let serving = if asks_router || cluster.regions.len() == 1 {
            self.survey.routed.clone()
        } else {
            let serving = ingress::await_serving_region(&cluster, &self.table).await;
            Some(serving.context("the drill changed nothing")?)
        };
        let listed = cluster.regions.iter().find(|region| Some(&region.name) == serving.as_ref());
        let region = listed.or(cluster.regions.first()).context("the cluster has no region")?;
        Ok(region.name.clone())
    }

    /// On a terminal, asks for permission to change a cluster that the drill has not started itself. Every drill calls
    /// this between [`show_plan`] and its first change. A dry run ends here, with [`Ending::Completed`].
    pub async fn confirm(&self, progress: &Progress) -> anyhow::Result<()> {
        if self.consent == Consent::DryRun {
            return Err(EarlyEnding(Ending::Completed).into());
        }
        if self.consent == Consent::Given || !std::io::stdin().is_terminal() {
            return Ok(());
        }
        let router = self.operator.access.cluster()?.router;
        let question = format!("Run this drill on the cluster behind {router}? [y/N] ");
        let reply = progress.ask(question).await?;
        anyhow::ensure!(
            matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"),
            "not confirmed, so the drill changed nothing"
        );
        Ok(())
    }
}

/// The error for a cluster whose state keeps a drill from beginning. An unattended drill is skipped, and any other fails.
fn not_ready_error(schedule: &ScheduleArgs, error: anyhow::Error) -> anyhow::Error {
    if schedule.unattended {
        return EarlyEnding(Ending::Skipped(format!("{error:#}"))).into();
    }
    error.context("the drill changed nothing")
}

/// Cleans up after the killed drills of the state directory, and creates the journal.
async fn new_operator(
    target: &TargetCluster,
    options: SessionOptions<'_>,
    report_directory: &Path,
    name: &str,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<Operator> {
    let args = options.access;
    let mut access = Access::new(target.file.clone(), args);
    access.witnesses = crate::cluster::admin::witnesses(&access.cluster()?).await;
    let cluster = access.cluster()?;
    let has_journal_file = !target.is_temporary() && !options.mode.dry_run;
    let directory = has_journal_file.then(|| journal::directory(args.state_dir.as_deref()));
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
    let mut operator = Operator::new(access, journal, report_directory.to_owned());
    operator.logs_stranded_writes = options.schedule.unattended;
    Ok(operator)
}

/// Takes the cluster's lease.
async fn acquire(
    operator: &Operator,
    options: SessionOptions<'_>,
    id: &str,
    scenario: &str,
) -> anyhow::Result<()> {
    let schedule = options.schedule;
    let cluster = operator.access.cluster()?;
    let unhealthy = |error: anyhow::Error| {
        not_ready_error(
            schedule,
            error.context("the cluster is not healthy (see `meridian admin status`)"),
        )
    };
    let current = retry(HEALTH_TIMEOUT, async || lease::current(&cluster).await).await;
    let current = current.map_err(unhealthy)?;
    if options.mode.dry_run {
        return match current.holder {
            None => Ok(()),
            holder => Err(lease_taken_error(schedule, holder)),
        };
    }
    let terms = LeaseTerms { id: id.to_owned(), duration_ms: schedule.lease_ms() };
    operator.journal.record(|changes| changes.lease = Some(terms.clone()))?;
    let attempt = async || lease::acquire(&cluster, &terms, scenario, schedule.unattended).await;
    let response = retry(HEALTH_TIMEOUT, attempt).await.map_err(unhealthy)?;
    if response.is_granted {
        return operator.keep_renewing_lease();
    }
    Err(lease_taken_error(schedule, response.holder))
}

fn lease_taken_error(schedule: &ScheduleArgs, holder: Option<LeaseHolder>) -> anyhow::Error {
    let reason = match holder {
        Some(holder) if holder.is_undoing => format!("the cluster is still undoing {}", holder.id),
        Some(holder) => format!("another drill is running: {} ({})", holder.id, holder.scenario),
        None => "another drill was running".to_owned(),
    };
    not_ready_error(schedule, anyhow::anyhow!("{reason}; see `meridian admin operations`"))
}

/// Runs `work`. It is not begun, or is cancelled, when the stop condition `abort_unless` fails.
pub async fn supervise(
    work: impl Future<Output = anyhow::Result<()>>,
    abort_unless: Option<&str>,
    interrupts: &mut Interrupts,
) -> Ending {
    let guarded = async {
        let condition = match StopCondition::new(abort_unless).await {
            Ok(condition) => condition,
            Err(error) => return ending_of(&error),
        };
        if let Err(error) = condition.check().await {
            return Ending::Aborted(format!("{error:#}"));
        }
        tokio::select! {
            ended = AssertUnwindSafe(work).catch_unwind() => match ended {
                Ok(Ok(())) => Ending::Completed,
                Ok(Err(error)) => ending_of(&error),
                Err(_) => Ending::Error("the drill panicked".to_owned()),
            },
            error = condition.await_failure() => Ending::Aborted(format!("{error:#}")),
        }
    };
    tokio::select! {
        // Ctrl-C also ends the drill's child processes, whose failure must not be reported as an error.
        biased;
        () = interrupts.next() => Ending::Interrupted,
        ending = guarded => ending,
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
        progress
            .println("interrupted: undoing the drill's changes; interrupt again to stop at once");
    }
    if report.effect.as_ref().is_some_and(|effect| !effect.changed_nothing) {
        progress.step("undoing the drill's changes");
    }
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
        && let Err(error) = lease.release(!remainder.is_empty(), Releaser::Holder).await
    {
        warn(report, progress, format!("{error:#}"));
    }
    if report.ending == Ending::Completed && !remainder.errors.is_empty() {
        report.ending = Ending::Error("the drill could not undo its changes".to_owned());
    }
    report.awaiting_failback = remainder.awaiting_failback;
    let unfinished = remainder
        .errors
        .iter()
        .chain(&remainder.tables)
        .map(|reason| format!("{reason}; {CLEANUP_HINT}"));
    for warning in unfinished.chain(remainder.warnings) {
        warn(report, progress, warning);
    }
    lease.is_some()
}

/// Prints what the drill will do, and adds it to the report.
pub fn show_plan(report: &mut Report, progress: &Progress, steps: Vec<String>) {
    progress.plan(&report.title(), &steps);
    report.plan = steps;
}

/// Prints a warning and adds it to the report.
pub fn warn(report: &mut Report, progress: &Progress, warning: String) {
    if !report.warnings.contains(&warning) {
        progress.warn(&warning);
        report.warnings.push(warning);
    }
}
