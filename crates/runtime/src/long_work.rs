//! Runs processor-bound work of requests, such as reading or encoding a large page, off the threads that serve
//! probes, Raft and point requests.
//!
//! The calling thread passes its other tasks to a new worker and then does the work itself, so the work may borrow.
//! Other futures of the same task do not progress meanwhile.
//!
//! Low-priority work runs on a new thread instead, because only a privileged process can raise the priority of a thread
//! again after lowering it.
//!
//! # Invariants
//!
//! - At most one piece of work of each priority runs per core.
//! - In a simulation the work runs in place and uses no state that threads share.
//!
//! Tested below.

use super::{preempt, simulating};
use std::sync::LazyLock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// One semaphore for each [`Priority`], so that urgent work never waits for a low-priority thread.
static CORES: LazyLock<[Semaphore; 2]> = LazyLock::new(|| {
    [std::thread::available_parallelism().map_or(1, usize::from); 2].map(Semaphore::new)
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Normal,
    /// Low-priority work cannot see task-local state. If writes need a lock, the work may hold it only for a lookup.
    Low,
}

/// Runs work whose input is small, or is charged to a memory limit.
pub async fn run<T>(work: impl FnOnce() -> T) -> T {
    run_on_core(Priority::Normal, work).await
}

/// Like [`run`], but at the given priority. `prepare` runs first, at the caller's priority, and returns the work.
pub async fn run_at<T: Send, W: FnOnce() -> T + Send>(
    priority: Priority,
    prepare: impl FnOnce() -> W,
) -> T {
    let work = || match priority {
        Priority::Low if !simulating() => super::background::run_on_new_thread(prepare()),
        Priority::Low | Priority::Normal => prepare()(),
    };
    run_on_core(priority, work).await
}

async fn run_on_core<T>(priority: Priority, work: impl FnOnce() -> T) -> T {
    if simulating() {
        preempt().await;
        return work();
    }
    let began = super::now();
    let _core = CORES[priority as usize].acquire().await;
    metrics::histogram!("meridian_long_work_wait_seconds").record(began.elapsed());
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Counts a request that was rejected because too much work was waiting.
pub fn count_refusal() {
    metrics::counter!("meridian_long_work_refused_total").increment(1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;
    use tokio::sync::oneshot;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_keeps_serving() {
        let (release, released) = mpsc::channel();
        let (began, has_begun) = oneshot::channel();
        let work = move || began.send(()).map(|()| released.recv_timeout(Duration::from_secs(120)));
        tokio::spawn(run(work));
        has_begun.await.unwrap();
        tokio::spawn(tokio::time::sleep(Duration::from_millis(1))).await.unwrap();
        assert!(release.send(()).is_ok(), "the probe did not wait for the work");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_low_priority_work_is_nicer_than_its_caller() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let prepare = || {
            let prepared = nice();
            move || [prepared, nice()]
        };
        let own = nice();
        assert_eq!(run_at(Priority::Normal, prepare).await, [own, own]);
        assert_eq!(
            run_at(Priority::Low, prepare).await,
            [own, own.max(crate::background::NICENESS)]
        );
        assert_eq!(nice(), own);
    }
}
