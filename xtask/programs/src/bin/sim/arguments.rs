//! The command line, and what both simulations do with it: run its seeds and report failures.

use clap::Parser;
use meridian_sim::Violation;
use meridian_sim::cluster::plan::is_large;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Failing seeds that are printed in full.
pub const SHOWN_MAX: usize = 3;
/// Violations of a seed that are printed.
const VIOLATIONS_SHOWN_MAX: usize = 8;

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
    /// As many seeds as are begun in this time instead.
    #[arg(long, conflicts_with = "seeds")]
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
    /// Only this one, twice: it must replay.
    #[arg(long)]
    pub seed: Option<u64>,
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

impl Arguments {
    /// Runs the chosen seeds on all cores, and returns their results in order.
    pub fn run_seeds<T: Send>(
        &self,
        default_count: usize,
        run: impl Fn(u64) -> T + Sync,
    ) -> Vec<T> {
        let started = Instant::now();
        let end = self.seconds.map(|seconds| started + Duration::from_secs(seconds));
        let count = if end.is_some() { usize::MAX } else { self.seeds.unwrap_or(default_count) };
        let has_size =
            |seed: &u64| self.size.as_ref().is_none_or(|size| (size == "large") == is_large(*seed));
        let range =
            (self.from..).filter(has_size).take(if self.list.is_empty() { count } else { 0 });
        let seeds = self.list.iter().copied().chain(range);
        let seeds = seeds.take_while(|_| end.is_none_or(|end| Instant::now() < end));
        let mut results = on_all_cores(seeds, |seed| (seed, run(seed)));
        results.sort_by_key(|(seed, _)| *seed);
        let took = started.elapsed().as_secs_f64();
        let first = results.first().map_or(self.from, |(seed, _)| *seed);
        println!("{} seeds from {first} in {took:.1} s", results.len());
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Prints the violations of a seed, and the command that replays it.
    pub fn show_failure(&self, seed: u64, violations: &[Violation]) {
        let cluster = if self.cluster { " --cluster" } else { "" };
        let bug = self.bug.as_ref().map(|bug| format!(" --bug {bug}")).unwrap_or_default();
        println!("seed {seed} FAILED; replay: cargo xtask sim{cluster} --seed {seed}{bug}");
        for violation in violations.iter().take(VIOLATIONS_SHOWN_MAX) {
            println!("  {}: {}", violation.property, violation.detail);
        }
        let more = violations.len().saturating_sub(VIOLATIONS_SHOWN_MAX);
        if more > 0 {
            println!("  and {more} more");
        }
    }
}

/// Returns the results in the order of their completion.
pub fn on_all_cores<J, T: Send>(
    jobs: impl Iterator<Item = J> + Send,
    run: impl Fn(J) -> T + Sync,
) -> Vec<T> {
    let (jobs, results) = (Mutex::new(jobs), Mutex::new(Vec::new()));
    let next = || jobs.lock().expect("no holder panics").next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(job) = next() {
                    let result = run(job);
                    results.lock().expect("no holder panics").push(result);
                }
            });
        }
    });
    results.into_inner().expect("no holder panics")
}
