//! Splits the partitions that this node leads when they are too large or too busy, ends splits that another leader
//! left unfinished, and removes retired parents. `docs/internals/splits.md` describes the protocol.
//!
//! Tested by `cluster_tests/splits` and by the cluster simulation.

pub mod catalogs;
pub mod errors;
pub mod manual;
mod overdue;
mod policy;
pub mod procedure;
mod strong;
mod throughput;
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
/// The maximum number of automatic splits on one node. Each scans half of a partition, and prolongs the others' pause
/// of writes.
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
    error: String,
    /// The delay before the partition's next job.
    backoff: Duration,
}

/// Runs until it is dropped.
pub async fn run(splits: Arc<Splits>) {
    let mut policy = Policy::default();
    let mut overdue = Overdue::default();
    // Each job returns its partition, whether it was a split, and its result.
    let mut jobs = Vec::<BoxFuture<'_, (PartitionId, bool, _)>>::new();
    let mut not_before: BTreeMap<PartitionId, rt::Instant> = BTreeMap::new();
    let mut running_splits = 0;
    let mut check_at = rt::now() + INTERVAL;
    loop {
        tokio::select! {
            biased;
            (id, was_split, done) = next_finished(&mut jobs) => {
                running_splits -= usize::from(was_split);
                if let Err(Failure { error, backoff }) = done {
                    tracing::debug!(partition = %id, why = error, "a step of a split will be retried");
                    not_before.insert(id, rt::now() + backoff);
                    overdue.record_failure(id, error);
                }
                if !was_split {
                    continue;
                }
            }
            () = rt::sleep_until(check_at) => check_at = rt::next_tick(INTERVAL, INTERVAL / 2),
        }
        not_before.retain(|_, at| *at > rt::now());
        let state = splits.node.control.region_state();
        let now_ms = splits.node.options.clock.now_ms();
        let mut led = Vec::new();
        let mut followed_parents = Vec::new();
        for hosted in splits.node.hosting.partitions() {
            let is_retired = || {
                let record = state.partitions().get(&hosted.spec.partition);
                record.is_some_and(|record| record.stage == Stage::Retired)
            };
            if hosted.group.leader_term().is_some() {
                led.push(hosted);
            } else if hosted.strong.is_some() && is_retired() {
                // Every region releases such a parent, and at most one has its leader.
                followed_parents.push(hosted);
            }
        }
        policy.observe(&splits.node, &led);
        overdue.report(&splits.node, &state, &led);
        // The largest first, so that none is starved while the table grows.
        led.sort_by_cached_key(|hosted| std::cmp::Reverse(hosted.replica.header().item_bytes));
        let candidates = led.into_iter().chain(followed_parents);
        for hosted in candidates.filter(|one| !not_before.contains_key(&one.spec.partition)) {
            let Some(record) = state.partitions().get(&hosted.spec.partition) else { continue };
            let job = match record.stage {
                Stage::Active => {
                    policy.cause(&splits.node, &state, record, &hosted).map(Job::Split)
                }
                Stage::Splitting => Some(Job::Conclude),
                Stage::Retired => {
                    let global = splits.node.control.global_state();
                    let (header, marks) = hosted.replica.state();
                    let awaits_other_regions = state.is_strong(record.id)
                        && state.split_of(record).is_some_and(|split| split.drained.is_some());
                    let is_due = state.may_remove(record, now_ms)
                        && !awaits_other_regions
                        && !has_recent_discard(&marks, now_ms)
                        && is_delivered(&global, &state, &hosted.spec, &marks, header.position);
                    is_due.then_some(Job::Remove)
                }
                Stage::Pending => None,
            };
            let Some(job) = job else { continue };
            let is_split = matches!(job, Job::Split(_));
            if is_split && running_splits >= SPLITS_MAX {
                // The partition must not fall asleep while it waits.
                hosted.record_request();
            } else if let Some(splitter) = Splitter::claim(&splits, &hosted) {
                running_splits += usize::from(is_split);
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
    let (result, index, _) = select_all(jobs.iter_mut()).await;
    drop(jobs.swap_remove(index));
    result
}

async fn perform(splitter: Splitter, hosted: &HostedPartition, job: Job) -> Result<(), Failure> {
    let done = match job {
        Job::Split(cause) => match splitter.split(cause).await {
            Ok(None) => {
                let rescan_s = hosted.replica.header().item_bytes / RESCAN_BYTES_PER_S;
                let error =
                    "it holds a single item, or a single item collection with local indexes";
                let backoff = RETRY + Duration::from_secs(rescan_s);
                return Err(Failure { error: error.to_owned(), backoff });
            }
            done => done.map(drop).map_err(|error| error.to_string()),
        },
        Job::Conclude => splitter.conclude().await.map_err(|error| error.to_string()),
        Job::Remove => splitter.remove_if_drained().await.map_err(|error| error.to_string()),
    };
    done.map_err(|error| Failure { error, backoff: RETRY })
}
