//! Runs the comparisons that are due, and reports their results in the log and the metrics.

use super::schedule::Attempt;
use super::{regions, replicas, reports, serve};
use crate::state::Comparator;
use futures_util::FutureExt;
use meridian_base::PartitionId;
use meridian_replica::messages::comparison::{Difference, Subject};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks for due comparisons and abandoned sessions, and between saves while comparing.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which a node copies the differences that the others know.
const SYNCHRONIZE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after each comparison, which limits the rate for empty partitions.
const PAUSE: Duration = Duration::from_millis(20);

/// Runs until the node stops.
pub async fn run(node: Arc<Comparator>) {
    metrics::counter!("meridian_comparison_repairs_total").increment(0);
    let expire_sessions = async {
        loop {
            rt::sleep(POLL_INTERVAL).await;
            node.sessions.expire();
        }
    };
    let synchronize = async {
        loop {
            rt::sleep(SYNCHRONIZE_INTERVAL).await;
            reports::synchronize(&node).await;
        }
    };
    futures_util::join!(coordinate(&node), expire_sessions, synchronize);
}

async fn coordinate(node: &Arc<Comparator>) {
    let interval =
        node.options.comparison.interval.map_or(POLL_INTERVAL, |it| it.min(POLL_INTERVAL));
    loop {
        let _ = rt::timeout(interval, node.requested.notified()).await;
        let (mut saved, mut is_synchronized) = (rt::now(), false);
        loop {
            // A comparison ends only a difference that its coordinator knows.
            let is_requested = node.requested.notified().now_or_never().is_some();
            if is_requested || (!is_synchronized && next_due(node).is_some()) {
                reports::synchronize(node).await;
                is_synchronized = true;
            }
            let Some(attempt) = next_due(node) else { break };
            let outcome = compare(node, attempt.subject).await;
            report(node, attempt.subject, &outcome);
            node.schedule().finish(attempt, outcome, node.options.clock.now_ms());
            if saved.elapsed() >= POLL_INTERVAL {
                node.save().await;
                saved = rt::now();
            }
            rt::sleep(PAUSE).await;
        }
        node.save().await;
    }
}

/// Also updates the gauges.
fn next_due(node: &Comparator) -> Option<Attempt> {
    let (schedule, now_ms) = (serve::current_schedule(node).ok()?, node.options.clock.now_ms());
    let summary = schedule.summary(now_ms, false);
    let unresolved = summary.differences.iter().filter(|(_, found)| !found.is_repaired());
    metrics::gauge!("meridian_comparison_differences").set(unresolved.count() as f64);
    metrics::gauge!("meridian_comparisons_overdue").set(summary.overdue as f64);
    schedule.next_due(now_ms)
}

async fn compare(node: &Arc<Comparator>, subject: Subject) -> Result<Option<Difference>, String> {
    let partition = PartitionId(subject.partition);
    match subject.region {
        None => replicas::compare(node, partition).await,
        Some(region) => regions::compare(node, partition, region).await,
    }
}

fn report(node: &Comparator, subject: Subject, outcome: &Result<Option<Difference>, String>) {
    let (partition, table) = (subject.partition, node.table_of(PartitionId(subject.partition)));
    let region = subject.region.map(|number| node.region_name(number));
    let outcome = match outcome {
        Ok(None) => "equal",
        Ok(Some(found)) => {
            let mut found = found.clone();
            found.remove_keys();
            tracing::error!(
                table,
                partition,
                region,
                ?found,
                event = "replicas_differ",
                "a comparison found a difference; see `meridian admin compare show`"
            );
            "different"
        }
        Err(error) => {
            tracing::debug!(
                table,
                partition,
                region,
                error,
                "a comparison did not complete; retrying"
            );
            "incomplete"
        }
    };
    let scope = if region.is_some() { "regions" } else { "replicas" };
    metrics::counter!("meridian_comparisons_total", "scope" => scope, "outcome" => outcome)
        .increment(1);
}
