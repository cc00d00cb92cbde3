//! Runs processor-bound work of requests, such as reading or encoding a large page, off the threads that serve
//! probes, Raft and point requests.
//!
//! The calling thread passes its other tasks to a new worker and then does the work itself, so the work may borrow.
//! Other futures of the same task do not progress meanwhile.
//!
//! Work that must yield to point requests runs on a new thread instead, because only a privileged process could restore
//! the priority of its own.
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
use tokio::sync::{Semaphore, SemaphorePermit};

/// The total size of the results that may wait to be encoded.
const HELD_BYTES_MAX: u32 = 256 << 20;

/// By [`Priority`], so that urgent work never waits for a thread that the kernel neglects.
static CORES: LazyLock<[Semaphore; 2]> = LazyLock::new(|| {
    [std::thread::available_parallelism().map_or(1, usize::from); 2].map(Semaphore::new)
});
static HELD_BYTES: Semaphore = Semaphore::const_new(HELD_BYTES_MAX as usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Normal,
    /// The work may hold a lock that a write needs only for a lookup, and sees no task-local state.
    Low,
}

/// Runs work whose input is small, or is charged to a memory limit.
pub async fn run<T>(work: impl FnOnce() -> T) -> T {
    on_core(Priority::Normal, work).await
}

/// As [`run`], at a priority. `prepare` runs first, at the caller's own priority, and returns the work.
pub async fn run_at<T: Send, W: FnOnce() -> T + Send>(
    priority: Priority,
    prepare: impl FnOnce() -> W,
) -> T {
    let work = || match priority {
        Priority::Low if !simulating() => super::background::run_on_new_thread(prepare()),
        Priority::Low | Priority::Normal => prepare()(),
    };
    on_core(priority, work).await
}

async fn on_core<T>(priority: Priority, work: impl FnOnce() -> T) -> T {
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

/// The memory of a result that waits to be encoded.
pub struct HeldBytes {
    _permit: Option<SemaphorePermit<'static>>,
}

/// Charges a result to the memory limit; `None` if too many others are waiting.
pub fn hold(bytes: usize) -> Option<HeldBytes> {
    if simulating() {
        return Some(HeldBytes { _permit: None });
    }
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(HELD_BYTES_MAX);
    let permit = HELD_BYTES.try_acquire_many(bytes).map_err(|_| count_refusal()).ok()?;
    Some(HeldBytes { _permit: Some(permit) })
}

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
        let ((release, released), (began, has_begun)) = (mpsc::channel(), oneshot::channel());
        let work = move || began.send(()).map(|()| released.recv_timeout(Duration::from_secs(120)));
        tokio::spawn(run(work));
        has_begun.await.unwrap();
        tokio::spawn(tokio::time::sleep(Duration::from_millis(1))).await.unwrap();
        assert!(release.send(()).is_ok(), "the probe did not wait for the work");
    }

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

    #[test]
    fn the_memory_of_waiting_results_is_bounded() {
        let all = hold(usize::MAX).unwrap();
        assert!(hold(1).is_none() && hold(0).is_some());
        drop(all);
        assert!(hold(1).is_some());
    }
}
