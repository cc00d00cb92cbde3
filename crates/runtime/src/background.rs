//! Separate runtimes for work that would block the serving threads. Linux runs the threads of the background
//! runtime when the serving threads leave a core idle, and otherwise gives them a tenth of a core.

use std::sync::OnceLock;
use std::thread::ScopedJoinHandle;
use tokio::runtime::{Builder, Runtime};

/// The nice value of background threads. Its scheduler weight is 110, against 1,024 for a serving thread.
pub(super) const NICENESS: i32 = 10;

/// The background runtime, which starts on first use and lives as long as the process.
pub(super) fn runtime() -> &'static Runtime {
    static BACKGROUND: OnceLock<Runtime> = OnceLock::new();
    BACKGROUND.get_or_init(|| {
        let built = Builder::new_multi_thread()
            .thread_name("aside")
            .on_thread_start(lower_priority)
            .enable_all()
            .build();
        built.expect("the system has threads for a second runtime")
    })
}

/// A runtime with the priority of the serving threads. It must be started from one of them, whose priority it inherits.
pub(super) fn isolated_runtime() -> &'static Runtime {
    static ISOLATED: OnceLock<Runtime> = OnceLock::new();
    ISOLATED.get_or_init(|| {
        let built = Builder::new_multi_thread().thread_name("isolated").enable_all().build();
        built.expect("the system has threads for another runtime")
    })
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
