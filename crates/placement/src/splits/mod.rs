//! Splits the partitions that this node leads when they are too large or too busy, ends splits that another leader
//! left unfinished, and removes retired parents. `docs/internals/splits.md` describes the protocol.
//!
//! Tested by `cluster_tests/splits` and by the cluster simulation.

pub mod manual;
mod overdue;
mod policy;
pub mod procedure;
pub mod whole_table;

use crate::splits::procedure::Splits;
use futures_util::future::{BoxFuture, pending, select_all};
use meridian_base::PartitionId;
use meridian_control::region::Stage;
use meridian_delivery::progress::has_recent_discard;
use meridian_delivery::subscription::is_delivered;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use overdue::Overdue;
use policy::Policy;
use procedure::{Cause, Splitter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the partitions.
const INTERVAL: Duration = Duration::from_millis(500);
/// Automatic splits that a node runs at a time. Each scans half of a partition, and prolongs the others' pause of writes.
const SPLITS_MAX: usize = 1;
/// Delay after a step failed.
const RETRY: Duration = Duration::from_secs(2);
/// A partition without a boundary, such as a single item collection with local indexes, is scanned again at no
/// more than this average rate.
const RESCAN_BYTES_PER_S: u64 = 2 * 1024 * 1024;

enum Job {
    Split(Cause),
    Conclude,
    Remove,
}

struct Failure {
    why: String,
    /// The delay before the partition's next job.
    backoff: Duration,
}

/// Runs until it is dropped.
pub async fn run(node: Arc<Splits>) {
    let (mut policy, mut overdue) = (Policy::default(), Overdue::default());
    // Each yields its partition, whether it was a split, and its result.
    let mut jobs = Vec::<BoxFuture<'_, (PartitionId, bool, _)>>::new();
    let mut not_before: BTreeMap<PartitionId, rt::Instant> = BTreeMap::new();
    let (mut splits, mut check_at) = (0, rt::now() + INTERVAL);
    loop {
        tokio::select! {
            biased;
            (id, was_split, done) = next_finished(&mut jobs) => {
                splits -= usize::from(was_split);
                if let Err(Failure { why, backoff }) = done {
                    tracing::debug!(partition = %id, why, "a step of a split will be retried");
                    not_before.insert(id, rt::now() + backoff);
                    overdue.note_failure(id, why);
                }
                if !was_split {
                    continue;
                }
            }
            () = rt::sleep_until(check_at) => check_at = rt::next_tick(INTERVAL, INTERVAL / 2),
        }
        not_before.retain(|_, at| *at > rt::now());
        let (state, now_ms) = (node.control.region_state(), node.options.clock.now_ms());
        let mut led = node.hosting.partitions();
        led.retain(|hosted| hosted.group.leading().is_some());
        policy.observe(&node, &led);
        overdue.report(&node, &state, &led);
        // The largest first, so that none is starved while the table grows.
        led.sort_by_cached_key(|hosted| std::cmp::Reverse(hosted.replica.header().item_bytes));
        for hosted in led.into_iter().filter(|one| !not_before.contains_key(&one.spec.partition)) {
            let Some(record) = state.partitions().get(&hosted.spec.partition) else { continue };
            let job = match record.stage {
                Stage::Active => policy.cause(&node, &state, record, &hosted).map(Job::Split),
                Stage::Splitting => Some(Job::Conclude),
                Stage::Retired => {
                    let (global, (header, marks)) =
                        (node.control.global_state(), hosted.replica.state());
                    let is_due = state.may_remove(record, now_ms)
                        && !has_recent_discard(&marks, now_ms)
                        && is_delivered(&global, &state, &hosted.spec, &marks, header.position);
                    is_due.then_some(Job::Remove)
                }
                Stage::Pending => None,
            };
            let Some(job) = job else { continue };
            let is_split = matches!(job, Job::Split(_));
            if is_split && splits >= SPLITS_MAX {
                // It must not fall asleep before its turn.
                hosted.used();
            } else if let Some(splitter) = Splitter::claim(&node, &hosted) {
                splits += usize::from(is_split);
                jobs.push(Box::pin(async move {
                    (hosted.spec.partition, is_split, perform(splitter, &hosted, job).await)
                }));
            }
        }
    }
}

/// Removes the first job that finishes. The jobs are polled in order: `FuturesUnordered` follows the order of wake-ups,
/// which is random among the receivers of one watch channel, so a simulation would not replay.
pub async fn next_finished<T>(jobs: &mut Vec<BoxFuture<'_, T>>) -> T {
    if jobs.is_empty() {
        return pending().await;
    }
    let (result, at, _) = select_all(jobs.iter_mut()).await;
    drop(jobs.swap_remove(at));
    result
}

async fn perform(splitter: Splitter, hosted: &HostedPartition, job: Job) -> Result<(), Failure> {
    let done = match job {
        Job::Split(cause) => match splitter.split(cause).await {
            Ok(None) => {
                let rescan_s = hosted.replica.header().item_bytes / RESCAN_BYTES_PER_S;
                let why = "it holds a single item, or a single item collection with local indexes";
                let backoff = RETRY + Duration::from_secs(rescan_s);
                return Err(Failure { why: why.to_owned(), backoff });
            }
            done => done.map(drop).map_err(|error| error.to_string()),
        },
        Job::Conclude => splitter.conclude().await,
        Job::Remove => splitter.remove_if_drained().await,
    };
    done.map_err(|why| Failure { why, backoff: RETRY })
}
