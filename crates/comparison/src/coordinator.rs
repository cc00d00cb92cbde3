//! Runs the comparisons that are due, and reports their results in the log and the metrics.

use super::schedule::Attempt;
use super::{regions, replicas, reports, serve};
use crate::state::Comparator;
use futures_util::FutureExt;
use meridian_base::PartitionId;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::comparison::{Difference, Subject};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks for due comparisons and abandoned sessions, and between saves while comparing.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which a node copies the differences that the other nodes know.
const SYNCHRONIZE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after each comparison, which limits the rate for empty partitions.
const PAUSE: Duration = Duration::from_millis(20);

/// Runs until the node stops.
pub async fn run(comparator: Arc<Comparator>) {
    metrics::counter!("meridian_comparison_repairs_total").increment(0);
    let expire_sessions = async {
        loop {
            rt::sleep(POLL_INTERVAL).await;
            comparator.sessions.expire();
        }
    };
    let synchronize = async {
        loop {
            rt::sleep(SYNCHRONIZE_INTERVAL).await;
            reports::synchronize(&comparator).await;
        }
    };
    futures_util::join!(coordinate(&comparator), expire_sessions, synchronize);
}

async fn coordinate(comparator: &Arc<Comparator>) {
    let node = &comparator.node;
    let interval =
        node.options.comparison.interval.map_or(POLL_INTERVAL, |it| it.min(POLL_INTERVAL));
    loop {
        let _ = rt::timeout(interval, comparator.requested.notified()).await;
        let mut saved = rt::now();
        let mut is_synchronized = false;
        loop {
            // A comparison can clear only a difference that its coordinator knows.
            let is_requested = comparator.requested.notified().now_or_never().is_some();
            if is_requested || (!is_synchronized && next_due(comparator).is_some()) {
                reports::synchronize(comparator).await;
                comparator.recent_announcements.clear();
                is_synchronized = true;
            }
            let Some(attempt) = next_due(comparator) else { break };
            let outcome = compare(comparator, attempt.subject).await;
            report(node, attempt.subject, &outcome);
            comparator.schedule().finish(attempt, outcome, node.options.clock.now_ms());
            if saved.elapsed() >= POLL_INTERVAL {
                comparator.save().await;
                saved = rt::now();
            }
            rt::sleep(PAUSE).await;
        }
        comparator.save().await;
    }
}

/// The next comparison that is due. Also updates the gauges.
fn next_due(comparator: &Comparator) -> Option<Attempt> {
    let schedule = serve::current_schedule(comparator).ok()?;
    let now_ms = comparator.node.options.clock.now_ms();
    let summary = schedule.summary(now_ms, false);
    let unresolved = summary.differences.iter().filter(|(_, found)| !found.is_repaired());
    metrics::gauge!("meridian_comparison_differences").set(unresolved.count() as f64);
    metrics::gauge!("meridian_comparisons_overdue").set(summary.overdue as f64);
    schedule.next_due(now_ms)
}

async fn compare(
    comparator: &Arc<Comparator>,
    subject: Subject,
) -> Result<Option<Difference>, String> {
    let partition = PartitionId(subject.partition);
    match subject.region {
        None => replicas::compare(comparator, partition).await,
        Some(region) => regions::compare(comparator, partition, region).await,
    }
}

fn report(node: &NodeContext, subject: Subject, outcome: &Result<Option<Difference>, String>) {
    let partition = subject.partition;
    let table = node.table_name_of(PartitionId(subject.partition));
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
