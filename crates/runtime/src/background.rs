//! Separate runtimes for work that would block the serving threads. Linux runs the threads of the background
//! runtime when the serving threads leave a core idle, and otherwise gives them a tenth of a core.
//!
//! Tested below.

use std::io;
use std::sync::OnceLock;
use std::thread::ScopedJoinHandle;
use tokio::runtime::{Builder, Runtime};

/// The nice value of background threads. Its scheduler weight is 110, against 1,024 for a serving thread.
pub(super) const NICENESS: i32 = 10;
/// The most worker threads of each runtime, however many cores the host has.
const WORKER_THREADS_MAX: usize = 16;

static BACKGROUND: OnceLock<Runtime> = OnceLock::new();
static ISOLATED: OnceLock<Runtime> = OnceLock::new();

/// Starts both runtimes, which live as long as the process. The isolated one inherits the caller's priority.
pub(super) fn start(serving_threads: usize) -> io::Result<[&'static Runtime; 2]> {
    let background = build_background(serving_threads)?;
    let isolated = build_isolated(serving_threads)?;
    Ok([BACKGROUND.get_or_init(|| background), ISOLATED.get_or_init(|| isolated)])
}

/// The number of worker threads of each runtime.
pub(super) fn worker_threads(serving_threads: usize) -> usize {
    serving_threads.min(WORKER_THREADS_MAX)
}

/// The low-priority runtime. In a process that has not called [`start`], such as a test, it starts on first use.
pub(super) fn runtime() -> &'static Runtime {
    BACKGROUND.get_or_init(|| build_background(cores()).expect("only a test starts it this late"))
}

/// Like [`runtime`], but with the priority of the serving threads.
pub(super) fn isolated_runtime() -> &'static Runtime {
    ISOLATED.get_or_init(|| build_isolated(cores()).expect("only a test starts it this late"))
}

pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn build_background(serving_threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(worker_threads(serving_threads))
        .thread_name("aside")
        .on_thread_start(lower_priority)
        .enable_all()
        .build()
}

fn build_isolated(serving_threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(worker_threads(serving_threads))
        .thread_name("isolated")
        .enable_all()
        .build()
}

/// Blocks until a low-priority thread has done the work. If the system has no thread to spare, the caller does it.
pub(super) fn run_on_new_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(meridian_base::panics::inherit(work));
    let mut run = || work.take().expect("the work runs only once")();
    let joined = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("aside".into()).spawn_scoped(scope, || {
            lower_priority();
            run()
        });
        thread.map(ScopedJoinHandle::join)
    });
    match joined {
        Ok(result) => result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => run(),
    }
}

fn lower_priority() {
    crate::os::lower_thread_priority(NICENESS);
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::super::{Priority, blocking, blocking_at, spawn, spawn_background, spawn_isolated};

    #[tokio::test]
    async fn only_background_work_has_a_lower_priority() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        let (of_task, of_blocking, of_child) = spawn_background(async move {
            let of_child = spawn(async move { nice() }).await.unwrap();
            (nice(), blocking(nice).await, of_child)
        })
        .await
        .unwrap();
        assert_eq!([of_task, of_blocking, of_child], [super::NICENESS; 3]);
        assert_eq!(blocking_at(Priority::Low, nice).await, super::NICENESS);
        assert_eq!(spawn_isolated(async move { nice() }).await.unwrap(), before);
        assert_eq!(
            [nice(), blocking(nice).await, spawn(async move { nice() }).await.unwrap()],
            [before; 3]
        );
    }
}
