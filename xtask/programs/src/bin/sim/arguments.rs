//! The command line, and what both simulations do with it: run its seeds and report failures.

use clap::Parser;
use meridian_sim::Violation;
use meridian_sim::cluster::Event;
use meridian_sim::cluster::plan::{Plan, is_large};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Failing seeds that are printed in full.
pub const SHOWN_MAX: usize = 3;
/// Violations of a seed that are printed.
const VIOLATIONS_SHOWN_MAX: usize = 8;
/// The seeds that are searched for each one that `--size` and `--with` accept.
const CANDIDATES_MAX: usize = 100_000;

/// Simulation seeds.
#[derive(Parser)]
#[command(name = "cargo xtask sim", disable_version_flag = true)]
pub struct Arguments {
    /// Simulates a whole cluster instead of one partition.
    #[arg(long)]
    pub cluster: bool,
    /// How many seeds [default: 200, or 20 of a cluster].
    #[arg(long)]
    seeds: Option<usize>,
    /// Begins no seed after this time. Without `--seeds`, their number is unlimited.
    #[arg(long)]
    seconds: Option<u64>,
    /// The first one.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// These seeds instead, separated by commas.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["seeds", "seconds", "from"])]
    list: Vec<u64>,
    /// Skips the seeds with fewer than nine nodes (`large`), or those with nine (`small`).
    #[arg(long, requires = "cluster", value_parser = ["small", "large"])]
    size: Option<String>,
    /// Skips the seeds that do not enable all of these clusters, faults and actions of the coverage report.
    #[arg(long, requires = "cluster", value_delimiter = ',', value_parser = event)]
    with: Vec<Event>,
    /// Records each outcome in this file, skips the seeds that it has, and reports on all of them.
    #[arg(long, requires = "cluster", conflicts_with_all = ["seed", "bug", "find_bugs"])]
    pub journal: Option<PathBuf>,
    /// How many seeds run at a time [default: one per core].
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Only this one, twice: it must replay.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Takes only these steps of the seed's script, separated by commas; without a value, none.
    #[arg(long, requires_all = ["cluster", "seed"], value_delimiter = ',', num_args = 0..=1)]
    pub steps: Option<Vec<usize>>,
    /// Runs the seed's plan with another order of tasks.
    #[arg(long, requires_all = ["cluster", "seed"], default_value_t = 0)]
    pub schedule: u64,
    /// Prints failing seeds as they are, instead of searching for the fewest steps that fail.
    #[arg(long, requires = "cluster")]
    pub no_shrink: bool,
    /// Reports which faults occurred in each phase of each operation.
    #[arg(long, requires = "cluster")]
    pub pairs: bool,
    /// Plants a bug that must be found; docs/internals/simulation.md lists them.
    #[arg(long)]
    pub bug: Option<String>,
    /// Prints what the nodes log, such as `info` or `meridian_node=debug`; for one seed.
    #[arg(long)]
    pub log: Option<String>,
    /// Runs each seed again in another process, which must have the same trace.
    #[arg(long, requires = "cluster")]
    pub replay: bool,
    /// Searches for each planted bug, or for that of `--bug`, until a seed finds it and replays.
    #[arg(long, requires = "cluster")]
    pub find_bugs: bool,
    /// Prints only the trace hash of `--seed`.
    #[arg(long, requires = "seed", hide = true)]
    pub trace_only: bool,
}

fn event(name: &str) -> Result<Event, &'static str> {
    Event::named(name).ok_or("the coverage report has no such name")
}

impl Arguments {
    /// Whether the options exclude some kinds of clusters.
    pub fn is_filtered(&self) -> bool {
        self.size.is_some() || !self.with.is_empty()
    }

    /// The chosen seeds.
    pub fn seeds(&self, default_count: usize) -> impl Iterator<Item = u64> + Send {
        let count =
            self.seeds.unwrap_or(if self.seconds.is_some() { usize::MAX } else { default_count });
        let is_chosen = |seed: &u64| {
            self.size.as_ref().is_none_or(|size| (size == "large") == is_large(*seed))
                && self.with.iter().all(|event| Plan::of(*seed).enables(*event))
        };
        let mut all = self.from..;
        let range = std::iter::from_fn(move || all.by_ref().take(CANDIDATES_MAX).find(is_chosen));
        self.list.iter().copied().chain(range.take(if self.list.is_empty() { count } else { 0 }))
    }

    /// Runs seeds until the time is over, and returns their results in order.
    pub fn run_seeds<T: Send>(
        &self,
        seeds: impl Iterator<Item = u64> + Send,
        run: impl Fn(u64) -> T + Sync,
    ) -> Vec<T> {
        let started = Instant::now();
        let end = self.seconds.map(|seconds| started + Duration::from_secs(seconds));
        let seeds = seeds.take_while(|_| end.is_none_or(|end| Instant::now() < end));
        let mut results = self.in_parallel(seeds, |seed| (seed, run(seed)));
        results.sort_by_key(|(seed, _)| *seed);
        let took = started.elapsed().as_secs_f64();
        let first = results.first().map_or(self.from, |(seed, _)| *seed);
        println!("{} seeds from {first} in {took:.1} s", results.len());
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Prints the violations of a seed, and the command that replays it with these options.
    pub fn show_failure(seed: u64, options: &[String], violations: &[Violation]) {
        println!("seed {seed} FAILED; replay: cargo xtask sim --seed {seed} {}", options.join(" "));
        for violation in violations.iter().take(VIOLATIONS_SHOWN_MAX) {
            println!("  {}: {}", violation.property, violation.detail);
        }
        let more = violations.len().saturating_sub(VIOLATIONS_SHOWN_MAX);
        if more > 0 {
            println!("  and {more} more");
        }
    }

    /// Returns the results in the order of their completion.
    pub fn in_parallel<J, T: Send>(
        &self,
        jobs: impl Iterator<Item = J> + Send,
        run: impl Fn(J) -> T + Sync,
    ) -> Vec<T> {
        let jobs = Mutex::new(jobs);
        let results = Mutex::new(Vec::new());
        let next = || jobs.lock().expect("the lock is not poisoned").next();
        std::thread::scope(|scope| {
            for _ in
                0..self.jobs.or(std::thread::available_parallelism().ok()).map_or(1, usize::from)
            {
                scope.spawn(|| {
                    while let Some(job) = next() {
                        let result = run(job);
                        results.lock().expect("the lock is not poisoned").push(result);
                    }
                });
            }
        });
        results.into_inner().expect("the lock is not poisoned")
    }
}
