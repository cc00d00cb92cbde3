//! Runs openraft on `meridian-runtime`, so that a simulation controls its tasks and random numbers.
//!
//! All tasks of a replica are members of one [`rt::TaskGroup`], and use channels that cost little when nothing changes.
//!
//! Tested by openraft's runtime suite, below.

pub mod channel;
pub mod watch;

use futures_util::FutureExt;
use meridian_runtime as rt;
use openraft::OptionalSend;
use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime;
use std::task::Waker;
use std::time::Duration;
use tokio::sync::oneshot;

/// Identifies a waker for as long as a clone of it exists.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct WakerId(usize, usize);

impl WakerId {
    fn of(waker: &Waker) -> WakerId {
        WakerId(waker.data().addr(), std::ptr::from_ref(waker.vtable()).addr())
    }
}

/// The random source of openraft.
#[derive(Debug, Clone, Copy)]
pub struct ThreadRng;

impl rand::TryRng for ThreadRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        Ok((rt::random() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        Ok(rt::random())
    }

    fn try_fill_bytes(&mut self, dest: &mut [u8]) -> Result<(), Self::Error> {
        rt::fill_random(dest);
        Ok(())
    }
}

/// The runtime of openraft.
#[derive(Debug)]
pub struct Runtime(tokio::runtime::Runtime);

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = oneshot::Receiver<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = ThreadRng;
    type Mpsc = channel::Channel;
    type Watch = watch::Channel;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> oneshot::Receiver<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (done, handle) = oneshot::channel();
        rt::TaskGroup::spawn_in_current(Box::pin(future.map(|output| drop(done.send(output)))));
        handle
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    /// While the runtime exists, only a panic can end a task early.
    fn is_panic(_: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> ThreadRng {
        ThreadRng
    }

    fn new(threads: usize) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Runtime(builder.worker_threads(threads).enable_time().build().expect("threads start"))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_passes_the_suite_of_openraft() {
        type Suite = openraft_rt::testing::Suite<Runtime>;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        // The suite has upper bounds on its sleeps, so it needs virtual time on a busy machine.
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        Suite::test_all_on(&mut Runtime(runtime));
    }
}
