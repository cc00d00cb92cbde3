//! Finds the load that a playground sustains on this machine, for a drill that was given no rate.
//!
//! The load doubles in short steps until the latency of writes rises, which happens before the machine is saturated.
//!
//! # Invariants
//!
//! - The result is at most the drill's default rate.
//! - The search ends at the first step that is not sustained, so it leaves no long backlog.
//! - Only keys that no trial uses are written, each once.
//!
//! Tested below on a model of a machine, and by `tests/operations/drills/test_calibration.py`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;

use crate::cli::progress::Progress;
use crate::measure::rpo_rto::percentile;
use crate::report::{Report, ms};
use crate::safety::session::{Session, warn};
use crate::workload::load::{Load, Mix, Profile, Writers};
use crate::workload::record::{Clock, Record, nanos};
use crate::workload::table;

const STEP_TIME: Duration = Duration::from_millis(700);
/// The rates that are tried are the default rate divided by these.
const DIVISORS: [f64; 5] = [16.0, 8.0, 4.0, 2.0, 1.0];
/// A step offers this multiple of its rate, because a trial also runs counters and probes, and a recovery needs CPU.
const HEADROOM: f64 = 2.0;
/// The lowest rate, in writes a second.
const RATE_MIN: f64 = 5.0;
/// Steps at the lowest rate after which the search ends. The cluster may still be electing leaders.
const ATTEMPTS_MAX: usize = 15;
/// The percentage of a step's requests that must be served within the latency limit.
const SERVED_PERCENT_MIN: usize = 90;
/// The median write of a sustained step takes at most this multiple of the fastest step's, plus the slack.
const SLOWDOWN_MAX: f64 = 1.5;
const SLOWDOWN_SLACK_MS: f64 = 15.0;
/// Calibration uses few clients, because each client begins with a write and a step must also contain reads.
const CLIENTS_MAX: u16 = 4;
/// The load on a scratch table.
const SCRATCH_ITEM_BYTES: usize = 100;
const SCRATCH_LATENCY_LIMIT: Duration = Duration::from_millis(500);

/// The load of a drill, through the router of a playground.
pub struct Calibration<'a> {
    pub cluster: &'a Cluster,
    pub table: &'a str,
    /// The drill's own sequence numbers, so that no key is written twice.
    pub writers: &'a Arc<Writers>,
    pub clients: u16,
    pub item_bytes: usize,
    pub latency_limit: Duration,
}

/// How many of a calibration step's requests were served.
#[derive(Debug, Clone, Copy, PartialEq)]
enum StepResult {
    Nothing,
    /// Too few requests within the latency limit.
    Partly,
    Fully {
        median_write_ms: f64,
    },
}

/// Whether the nodes share this machine with the drill.
pub fn is_playground(cluster: &Cluster) -> bool {
    cluster.control.is_some()
}

impl Calibration<'_> {
    /// Returns the rate for the drill, and records it in the report, with a warning if it is below `default_rate`.
    pub async fn run(
        &self,
        default_rate: f64,
        progress: &Progress,
        report: &mut Report,
    ) -> anyhow::Result<f64> {
        progress.println("measuring the load that this machine sustains; --rate skips this");
        let rate = search(default_rate, async |offered: f64| self.step(offered).await).await?;
        let rate = rate.with_context(|| {
            format!(
                "the playground cannot carry any load: it has served no request within {:?}, so \
                 no fault was injected. Stop other programs, run fewer nodes, or use a release build",
                self.latency_limit
            )
        })?;
        if rate < default_rate {
            let warning = format!(
                "the load is lowered from {default_rate} to {rate} writes/s, so that this machine has \
                 capacity to spare for a recovery; --rate sets another load"
            );
            warn(report, progress, warning);
        }
        report.rate = rate;
        Ok(rate)
    }

    async fn step(&self, rate: f64) -> anyhow::Result<StepResult> {
        let profile = Profile {
            table: self.table.to_owned(),
            rate,
            clients: self.clients.min(CLIENTS_MAX),
            item_bytes: self.item_bytes,
            mix: Mix::OwnKeys { hot_percent: 0 },
            regions: Vec::new(),
        };
        let load = Load::start(Clock::start(), &profile, &self.cluster.router, self.writers, 0)?;
        tokio::time::sleep(STEP_TIME).await;
        Ok(evaluate_step(&load.finish().await, self.latency_limit))
    }
}

/// Calibrates on a temporary table, for a drill that checks every item of its own table. Returns `default_rate` if
/// the cluster is not a playground.
pub async fn calibrate_on_scratch_table(
    session: &Session,
    default_rate: f64,
    progress: &Progress,
    report: &mut Report,
) -> anyhow::Result<f64> {
    let operator = &session.operator;
    let cluster = operator.access.cluster()?;
    if !is_playground(&cluster) {
        return Ok(default_rate);
    }
    let name = format!("{}-calibration", session.table);
    let home = cluster.regions.first().context("the playground has no region")?;
    operator.record_table(&name)?;
    table::prepare(&cluster, &home.name, &name, 0, &Default::default()).await?;
    let writers = Arc::new(Writers::new(CLIENTS_MAX, 0));
    let calibration = Calibration {
        cluster: &cluster,
        table: &name,
        writers: &writers,
        clients: CLIENTS_MAX,
        item_bytes: SCRATCH_ITEM_BYTES,
        latency_limit: SCRATCH_LATENCY_LIMIT,
    };
    let rate = calibration.run(default_rate, progress, report).await?;
    operator.delete_table(&name).await?;
    Ok(rate)
}

fn evaluate_step(records: &[Record], limit: Duration) -> StepResult {
    let served =
        || records.iter().filter(|call| call.is_served() && call.latency() <= nanos(limit));
    let writes = served().filter(|call| call.write().is_some());
    let latencies: Vec<f64> = writes.map(|call| ms(call.latency())).collect();
    let is_served = served().count() * 100 >= records.len() * SERVED_PERCENT_MIN;
    match percentile(&latencies, 50.0) {
        Some(median_write_ms) if is_served => StepResult::Fully { median_write_ms },
        _ if served().count() > 0 => StepResult::Partly,
        _ => StepResult::Nothing,
    }
}

/// Returns the highest sustained rate. If no rate is sustained, it returns the lowest, because the machine may be
/// busy only temporarily. Returns `None` if no request is served. `step` applies a load at the given rate.
async fn search(
    default_rate: f64,
    mut step: impl AsyncFnMut(f64) -> anyhow::Result<StepResult>,
) -> anyhow::Result<Option<f64>> {
    let mut sustained = RATE_MIN.min(default_rate);
    let mut first_ms = None;
    let mut has_served = false;
    for _ in 0..ATTEMPTS_MAX {
        match step(sustained * HEADROOM).await? {
            StepResult::Nothing => {}
            StepResult::Partly => has_served = true,
            StepResult::Fully { median_write_ms } => {
                first_ms = Some(median_write_ms);
                break;
            }
        }
    }
    let Some(mut fastest_ms) = first_ms else { return Ok(has_served.then_some(sustained)) };
    for rate in DIVISORS.map(|divisor| (default_rate / divisor).floor()) {
        if rate <= sustained {
            continue;
        }
        match step(rate * HEADROOM).await? {
            StepResult::Fully { median_write_ms }
                if median_write_ms <= fastest_ms * SLOWDOWN_MAX + SLOWDOWN_SLACK_MS =>
            {
                sustained = rate;
                fastest_ms = fastest_ms.min(median_write_ms);
            }
            _ => break,
        }
    }
    Ok(Some(sustained))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::{CallStatus, ItemRequest, Key, ReportedContent, Write};

    /// The result and the number of steps, on a machine that is one queue and serves nothing in its first steps.
    async fn searched(capacity: f64, cold_steps: usize) -> (Option<f64>, usize) {
        let mut steps = 0;
        let step = async |offered: f64| {
            steps += 1;
            anyhow::Ok(if steps <= cold_steps {
                StepResult::Nothing
            } else if offered < capacity {
                StepResult::Fully { median_write_ms: 10.0 / (1.0 - offered / capacity) }
            } else {
                StepResult::Partly
            })
        };
        let rate = search(300.0, step).await.unwrap();
        (rate, steps)
    }

    #[tokio::test]
    async fn the_load_is_lowered_to_what_leaves_spare_capacity() {
        assert_eq!(searched(10_000.0, 0).await, (Some(300.0), 6));
        // It serves 150 writes a second, but slowly.
        assert_eq!(searched(160.0, 0).await, (Some(37.0), 4));
        assert_eq!(searched(160.0, 3).await, (Some(37.0), 7));
        assert_eq!(searched(20.0, 0).await, (Some(RATE_MIN), 2));
        assert_eq!(searched(1.0, 0).await, (Some(RATE_MIN), ATTEMPTS_MAX));
        assert_eq!(searched(160.0, ATTEMPTS_MAX).await, (None, ATTEMPTS_MAX));
    }

    #[test]
    fn a_step_counts_only_if_nearly_all_requests_are_served_in_time() {
        let write = Write { client: 0, sequence: 1 };
        let call = |status, took_ms: u64| Record {
            client: 0,
            key: Key::Cold(write),
            request: ItemRequest::Put(write),
            status,
            seen: ReportedContent::Unreported,
            intended: 0,
            started: 0,
            ended: took_ms * 1_000_000,
            region: None,
        };
        let mut records = vec![call(CallStatus::Ok, 4); 9];
        records.push(call(CallStatus::Failed, 1));
        assert_eq!(
            evaluate_step(&records, SCRATCH_LATENCY_LIMIT),
            StepResult::Fully { median_write_ms: 4.0 }
        );
        records.push(call(CallStatus::Ok, 600));
        assert_eq!(evaluate_step(&records, SCRATCH_LATENCY_LIMIT), StepResult::Partly);
        assert_eq!(evaluate_step(&[], SCRATCH_LATENCY_LIMIT), StepResult::Nothing);
    }
}
