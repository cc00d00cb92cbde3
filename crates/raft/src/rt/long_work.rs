//! Runs processor-bound work of requests, such as reading or encoding a large page, off the threads that serve
//! probes, Raft and point requests.
//!
//! The calling thread passes its other tasks to a new worker and then does the work itself, so the work may borrow.
//! Other futures of the same task do not progress meanwhile. The work keeps its priority, because a client waits for it.
//!
//! # Invariants
//!
//! - At most one piece of work runs per core.
//! - New reads ([`start`]) cannot delay work on data that is already in memory by more than one turn each.
//! - In a simulation the work runs in place and uses no state that threads share.
//!
//! Tested below.

use super::{preempt, simulating, timeout};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// The total size of the results that may wait to be encoded.
const HELD_BYTES_MAX: u32 = 256 << 20;

static QUEUES: LazyLock<Queues> =
    LazyLock::new(|| Queues::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// The work was not run, because too much other work is waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overloaded;

/// Runs work whose input is small, or is charged to another memory limit.
pub async fn run<T>(work: impl FnOnce() -> T) -> T {
    if simulating() {
        preempt().await;
        return work();
    }
    QUEUES.run(work).await
}

/// Runs work whose input occupies `bytes` of memory while it waits.
pub async fn run_holding<T>(bytes: usize, work: impl FnOnce() -> T) -> Result<T, Overloaded> {
    if simulating() {
        return Ok(run(work).await);
    }
    QUEUES.run_holding(bytes, work).await
}

/// Runs a read that brings new data into memory, unless earlier reads keep it waiting for longer than `wait_max`.
pub async fn start<T>(wait_max: Duration, work: impl FnOnce() -> T) -> Result<T, Overloaded> {
    if simulating() {
        return Ok(run(work).await);
    }
    QUEUES.start(wait_max, work).await
}

struct Queues {
    cores: Semaphore,
    /// Reads that are running or are queued for a core.
    reads: Semaphore,
    held_bytes: Semaphore,
}

impl Queues {
    fn new(cores: usize) -> Queues {
        Queues {
            cores: Semaphore::new(cores),
            reads: Semaphore::new(cores),
            held_bytes: Semaphore::new(HELD_BYTES_MAX as usize),
        }
    }

    async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = super::now();
        let _core = self.cores.acquire().await;
        metrics::histogram!("meridian_long_work_wait_seconds").record(began.elapsed());
        match Handle::current().runtime_flavor() {
            RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
            _ => work(),
        }
    }

    async fn run_holding<T>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T,
    ) -> Result<T, Overloaded> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(HELD_BYTES_MAX);
        let _held = self.held_bytes.try_acquire_many(bytes).map_err(overloaded)?;
        Ok(self.run(work).await)
    }

    async fn start<T>(
        &self,
        wait_max: Duration,
        work: impl FnOnce() -> T,
    ) -> Result<T, Overloaded> {
        let began = super::now();
        let read = timeout(wait_max, self.reads.acquire()).await;
        metrics::histogram!("meridian_long_read_wait_seconds").record(began.elapsed());
        let _read = read.map_err(overloaded)?;
        Ok(self.run(work).await)
    }
}

fn overloaded<E>(_: E) -> Overloaded {
    metrics::counter!("meridian_long_work_refused_total").increment(1);
    Overloaded
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;
    use std::sync::{Arc, Mutex, mpsc};
    use tokio::sync::oneshot;

    const LONG: Duration = Duration::from_secs(120);

    /// Occupies the only core with a read until the sender is dropped.
    async fn occupied() -> (Arc<Queues>, mpsc::Sender<()>) {
        let queues = Arc::new(Queues::new(1));
        let ((release, released), (began, has_begun)) = (mpsc::channel(), oneshot::channel());
        let shared = Arc::clone(&queues);
        tokio::spawn(async move {
            let work = move || began.send(()).map(|()| released.recv_timeout(LONG));
            shared.start(LONG, work).await
        });
        has_begun.await.unwrap();
        (queues, release)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_keeps_serving_while_excess_work_waits() {
        let (queues, release) = occupied().await;
        let probe = tokio::spawn(tokio::time::sleep(Duration::from_millis(1)));
        probe.await.unwrap();
        assert_eq!(queues.start(Duration::from_millis(10), || ()).await, Err(Overloaded));
        assert!(release.send(()).is_ok(), "the probe did not wait for the read");
        assert_eq!(queues.start(LONG, || 7).await, Ok(7));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn results_overtake_waiting_reads_and_their_memory_is_bounded() {
        let (queues, release) = occupied().await;
        let order = Mutex::new(Vec::new());
        let note = |name| order.lock().unwrap().push(name);
        let mut read = pin!(queues.start(LONG, || note("read")));
        let mut result = pin!(queues.run_holding(HELD_BYTES_MAX as usize, || note("result")));
        assert_eq!((read.as_mut().now_or_never(), result.as_mut().now_or_never()), (None, None));
        assert_eq!(queues.run_holding(1, || note("excess")).await, Err(Overloaded));
        drop(release);
        assert_eq!(tokio::join!(read, result), (Ok(()), Ok(())));
        assert_eq!(*order.lock().unwrap(), ["result", "read"]);
        assert_eq!(queues.run_holding(1, || ()).await, Ok(()));
    }
}
