//! The driver of every drill. It owns the report, the signal handlers, the progress bar and the playground.
//!
//! A drill is a function that [`run`] calls with a [`Driver`]. It validates its arguments, describes itself in the
//! report, and then does its work inside [`Driver::with_session`] or [`Driver::with_playgrounds`]. [`calibration`]
//! chooses its load, and [`trials`] repeats its trials.
//!
//! # Invariants
//!
//! - A report is written however the drill ends, so that an earlier report is never mistaken for this run's. Only a
//!   dry run leaves the report directory alone.
//! - The first line of the output and every report name the cluster, or say that it is temporary.
//! - The exit status is the report's verdict.
//! - At most one playground runs at a time, and it is stopped however the drill ends.
//!
//! Tested by `rehearsal.rs` on a cluster in memory, and by `tests/rejected_drills.rs` in the crate `meridian`.

pub mod calibration;
mod publish;
pub mod trials;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use meridian_client::operator_key;
use meridian_client::readable::Tone;

use crate::cli::args::{AccessArgs, GlobalOptions, ModeArgs, Output};
use crate::cli::interrupts::Interrupts;
use crate::cli::progress::{Progress, print_message};
use crate::cli::quick_build::QUICK_BUILD_NOTICE;
use crate::cluster::playground::{PlaygroundConfig, TargetCluster};
use crate::errln;
use crate::report::{Effect, Ending, Report, TestedCluster, history};
use crate::safety::recorder::Recorder;
use crate::safety::session::{
    EarlyEnding, Safeguards, Session, SessionOptions, ending_of, show_plan, supervise,
};

/// Where a drill's report is written.
pub struct ReportTarget {
    pub directory: PathBuf,
    /// The report's scenario if the drill is rejected before it has described itself.
    pub scenario: &'static str,
    pub mode: ModeArgs,
}

impl ReportTarget {
    fn empty_report(&self) -> Report {
        Report { scenario: self.scenario.to_owned(), ..Report::default() }
    }
}

/// The state of one run of a drill.
pub struct Driver<'a> {
    /// The file of `--cluster`. Without it, the drill runs on a playground.
    pub cluster_file: Option<&'a Path>,
    pub report: Report,
    report_directory: &'a Path,
    is_dry_run: bool,
    output: Output,
    /// The signal handlers, if [`Driver::prepare`] has installed them and no phase is using them.
    interrupts: Option<Interrupts>,
    recorder: Option<Recorder>,
}

/// Runs a drill, writes and prints its report, and returns its exit status.
pub async fn run(
    target: &ReportTarget,
    globals: &GlobalOptions,
    drill: impl AsyncFnOnce(&mut Driver<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let cluster = TestedCluster::of(globals.cluster.as_deref());
    print_message(globals.output, Tone::Plain, "", &cluster.to_string());
    let is_dry_run = target.mode.dry_run;
    if let Some(notice) = QUICK_BUILD_NOTICE {
        print_message(globals.output, Tone::Dim, "note: ", notice);
    }
    let mut driver = Driver {
        cluster_file: globals.cluster.as_deref(),
        report: target.empty_report(),
        report_directory: &target.directory,
        is_dry_run,
        output: globals.output,
        interrupts: None,
        recorder: None,
    };
    let preserved = if is_dry_run { Ok(()) } else { history::preserve_previous(&target.directory) };
    let result = match preserved {
        Ok(()) => Box::pin(drill(&mut driver)).await,
        Err(error) => Err(error),
    };
    if let Err(error) = result {
        driver.report.ending = ending_of(&error);
    }
    let id = driver.report.environment.cluster_id.clone();
    driver.report.cluster = Some(TestedCluster { id, ..cluster });
    driver.report.effect.get_or_insert_with(Effect::nothing);
    if is_dry_run {
        return publish::dry_run(&driver.report, globals.output);
    }
    driver.record_run().await;
    publish::results(&driver.report, target, globals.output)
}

/// Writes the report of a drill that `error` has kept from starting.
pub fn report_rejection(target: &ReportTarget, cluster_file: Option<&Path>, error: &anyhow::Error) {
    if target.mode.dry_run {
        return;
    }
    let kept = history::preserve_previous(&target.directory);
    let report = Report {
        cluster: Some(TestedCluster::of(cluster_file)),
        effect: Some(Effect::nothing()),
        ending: ending_of(error),
        ..target.empty_report()
    };
    let written =
        report.write(&target.directory).and_then(|()| history::copy_to_history(&target.directory));
    if let Err(error) = kept.and(written) {
        errln!("warning: {error:#}");
    }
}

impl Driver<'_> {
    /// Records the run in the cluster, unless that has been done.
    pub async fn record_run(&mut self) {
        if let Some(recorder) = self.recorder.take()
            && let Err(error) = recorder.record(&self.report).await
        {
            let warning = format!("{error:#}");
            print_message(self.output, Tone::Warning, "warning: ", &warning);
            self.report.warnings.push(warning);
        }
    }

    /// Creates the progress bar, and prints the report's seed if it has one.
    pub fn start_progress(&self, steps: u64) -> Progress {
        let progress = Progress::new(steps).for_output(self.output);
        if let Some(seed) = self.report.seed {
            progress.println(&format!("Seed: {seed}"));
        }
        progress
    }

    /// Runs `queries`, which read the cluster before the session begins. An interrupt cancels them.
    pub async fn prepare<T>(
        &mut self,
        access: &AccessArgs,
        queries: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let interrupts = self.take_interrupts(Some(access))?;
        tokio::select! {
            biased;
            () = self.interrupts.insert(interrupts).next() => Err(EarlyEnding(Ending::Interrupted).into()),
            result = queries => result,
        }
    }

    /// Runs `drill` on the cluster of `--cluster`, or else on a new playground, and then undoes its changes. The
    /// drill's own result becomes the report's ending.
    pub async fn with_session(
        &mut self,
        playground: &PlaygroundConfig,
        options: SessionOptions<'_>,
        progress: &Progress,
        drill: impl AsyncFnOnce(&Session, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut interrupts = self.take_interrupts(Some(options.access))?;
        let mut safeguards = Safeguards::new(options, self.cluster_file, self.report_directory);
        let mut target = None;
        let mut playground = playground.clone();
        if self.is_dry_run {
            playground.data_dir = None;
        }
        let is_existing = self.cluster_file.is_some();
        progress.step(if is_existing { "checking the cluster" } else { "starting the playground" });
        let work = async {
            let target = target.insert(TargetCluster::open(self.cluster_file, &playground).await?);
            safeguards.run(target, progress, &mut self.report, drill).await
        };
        self.report.ending = supervise(Box::pin(work), options.abort_unless, &mut interrupts).await;
        self.print_log_after_error(target.as_ref(), progress);
        let finished =
            safeguards.finish(target.as_ref(), progress, &mut self.report, &mut interrupts);
        self.recorder = Some(finished.await);
        shut_down(target, progress).await;
        Ok(())
    }

    /// Runs a drill that destroys its clusters, and so has nothing to undo. The drill's own result becomes the
    /// report's ending.
    pub async fn with_playgrounds(
        &mut self,
        playground: PlaygroundConfig,
        plan: Vec<String>,
        progress: &Progress,
        drill: impl AsyncFnOnce(&mut Playgrounds, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        show_plan(&mut self.report, progress, plan);
        if self.is_dry_run {
            progress.end();
            return Ok(());
        }
        let mut interrupts = self.take_interrupts(None)?;
        self.report.effect = Some(Effect::default());
        let mut playgrounds = Playgrounds { config: playground, running: None };
        let work = Box::pin(drill(&mut playgrounds, &mut self.report));
        self.report.ending = supervise(work, None, &mut interrupts).await;
        self.print_log_after_error(playgrounds.running.as_ref(), progress);
        shut_down(playgrounds.running, progress).await;
        Ok(())
    }

    /// Installs the access key, and returns the signal handlers. The key comes first because its file may be a pipe,
    /// and a handler would keep Ctrl-C from ending a blocked read.
    fn take_interrupts(&mut self, access: Option<&AccessArgs>) -> anyhow::Result<Interrupts> {
        operator_key::install(access.and_then(|access| access.access_key_file.as_deref()))?;
        self.interrupts.take().map_or_else(Interrupts::install, Ok)
    }

    fn print_log_after_error(&self, target: Option<&TargetCluster>, progress: &Progress) {
        if matches!(self.report.ending, Ending::Error(_))
            && let Some(log) = target.and_then(TargetCluster::log_tail)
        {
            progress.println(&log);
        }
    }
}

/// Successive playgrounds with the same configuration.
pub struct Playgrounds {
    config: PlaygroundConfig,
    running: Option<TargetCluster>,
}

impl Playgrounds {
    /// Replaces the running playground, if any, with an empty one. Returns the path of its cluster file.
    pub async fn start(&mut self) -> anyhow::Result<PathBuf> {
        self.stop().await;
        let started = TargetCluster::open(None, &self.config).await?;
        Ok(self.running.insert(started).file.clone())
    }

    /// Stops the running playground, if any, and deletes its data and its archive.
    pub async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.stop().await;
        }
    }
}

async fn shut_down(target: Option<TargetCluster>, progress: &Progress) {
    if let Some(target) = target {
        target.stop().await;
    }
    progress.end();
}
