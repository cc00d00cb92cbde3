//! Tasks, time and random numbers. A real process uses tokio directly. A simulation uses tokio with paused time, a
//! seeded scheduler and a seeded random source.
//!
//! Code below `server` calls the functions here instead of `tokio::spawn`, `tokio::time` or a global random
//! source. A simulation thread calls [`start_simulation`] first; from then on the seed decides
//! which of the ready tasks runs, and every random number comes from it. Virtual time is tokio's
//! paused clock.
//!
//! [`os`] holds everything that differs between operating systems.
//!
//! Tested by the simulation's replay test, which checks that a seed always produces the same history.

mod background;
mod interception;
mod knobs;
pub mod long_work;
pub mod os;
mod process_clock;
mod simulation;
mod task_group;
pub mod threads;
mod tick;

pub use interception::{Interceptor, Point, intercept, set_interceptor};
pub use knobs::{Knobs, Planted, batch_size, is_planted, knobs, set_knobs};
pub use simulation::{
    Panicked, Process, current_process, has_panicked, kill, pause, poll_count, resume,
    run_scheduler, simulating, start_simulation, stop_simulation, trace, trace_hash,
};
pub use task_group::TaskGroup;
pub use tick::{next_tick, tick};

use long_work::Priority;
use rand::Rng;
use simulation::Gated;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

pub use tokio::task::JoinHandle;
pub use tokio::time::Instant;

/// A random number: from the seed in a simulation, from the system otherwise.
pub fn random() -> u64 {
    simulation::random().unwrap_or_else(|| rand::rng().next_u64())
}

/// Fills a slice with random bytes. Outside of a simulation they are suitable for keys and nonces.
pub fn fill_random(bytes: &mut [u8]) {
    for part in bytes.chunks_mut(8) {
        part.copy_from_slice(&random().to_le_bytes()[..part.len()]);
    }
}

/// A random number in `0..bound`, or 0 if `bound` is 0.
pub fn random_below(bound: u64) -> u64 {
    if bound == 0 { 0 } else { random() % bound }
}

/// Of this many calls of [`preempt`], on average one sleeps and three yield.
const PREEMPT_ONE_IN: u64 = 32;
/// Longest sleep of [`preempt`], ms.
const PREEMPT_MS_MAX: u64 = 20;

pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    start(None, Box::pin(future), tokio::spawn)
}

/// Like [`spawn`], but saves an allocation outside of a simulation. It is meant for per-request tasks.
pub fn spawn_unboxed(future: impl Future<Output = ()> + Send + 'static) {
    if simulating() {
        spawn(future);
    } else {
        tokio::spawn(future);
    }
}

/// Starts a background task. It runs on low-priority threads, as do the tasks that it spawns and
/// its blocking calls.
pub fn spawn_background<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    start(None, Box::pin(future), |future| background::runtime().spawn(future))
}

/// Starts a task that must keep up with the requests, but whose long steps must not block their threads.
pub fn spawn_isolated<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    start(None, Box::pin(future), |future| background::isolated_runtime().spawn(future))
}

/// Starts a task in a simulated process. Outside of a simulation, `process` is ignored.
pub fn spawn_in<F>(process: Process, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    start(Some(process), Box::pin(future), tokio::spawn)
}

/// The future of a task. It is boxed because tokio's task machinery has about forty generic functions, which would
/// otherwise be compiled again for each type of future.
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Starts a task in this thread's simulation, or with `spawn_unsimulated` if there is no simulation.
fn start<T: Send + 'static>(
    process: Option<Process>,
    future: Boxed<T>,
    spawn_unsimulated: impl FnOnce(Boxed<T>) -> JoinHandle<T>,
) -> JoinHandle<T> {
    match Gated::new(process, future) {
        Ok(gated) => tokio::spawn(gated),
        Err(future) => spawn_unsimulated(future),
    }
}

/// Waits for `duration`.
pub fn sleep(duration: Duration) -> tokio::time::Sleep {
    tokio::time::sleep(duration)
}

/// Waits until `deadline`.
pub fn sleep_until(deadline: Instant) -> tokio::time::Sleep {
    tokio::time::sleep_until(deadline)
}

/// The future did not complete in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct TimedOut;

/// Runs `future` for at most `duration`.
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Result<F::Output, TimedOut> {
    tokio::time::timeout(duration, future).await.map_err(|_| TimedOut)
}

/// Runs blocking work on a separate thread. A simulation has only one thread, so it runs the work inline.
pub async fn blocking<T, F>(work: F) -> T
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    blocking_at(Priority::Normal, work).await
}

/// Like [`blocking`], but runs the work at the given priority.
pub async fn blocking_at<T, F>(priority: Priority, work: F) -> T
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    if simulating() {
        return work();
    }
    let work = meridian_base::panics::inherit(work);
    let task = match priority {
        Priority::Low => background::runtime().spawn_blocking(work),
        Priority::Normal => tokio::task::spawn_blocking(work),
    };
    match task.await {
        Ok(value) => value,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and is about to drop the calling task.
        Err(_) => std::future::pending().await,
    }
}

/// Reads the monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Reads a monotonic clock that also counts the time during which the machine was suspended. In a simulation, each
/// process has its own, and their rates differ.
pub fn uptime() -> Duration {
    simulation::uptime().unwrap_or_else(os::uptime)
}

/// Lets other tasks run.
pub async fn yield_now() {
    tokio::task::yield_now().await;
}

/// Lets a simulation run other tasks, or advance time slightly, between two steps of the caller, as preemptive
/// threads would. Does nothing outside of a simulation.
pub async fn preempt() {
    if !simulating() {
        return;
    }
    match random_below(PREEMPT_ONE_IN) {
        0 => sleep(Duration::from_millis(random_below(PREEMPT_MS_MAX))).await,
        1..4 => yield_now().await,
        _ => {}
    }
}
