//! The panic hook: it logs and counts every panic, and ends a server process that cannot recover from one.
//!
//! A request, a supervised task and a call into a storage library recover from a panic through `base::panics`. Any
//! other task or thread would disappear silently and leave the process running without it.
//!
//! # Invariants
//!
//! - While a [`FailFast`] exists, a panic that nothing catches aborts the process. Acknowledged writes survive that as
//!   they survive any crash.
//! - A panic caused by a poisoned lock also aborts the process, even if it is caught: only a restart repairs the state
//!   behind the lock.
//!
//! Tested below, in child processes.

use meridian_base::panics;
use meridian_client::stderr;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How the message of `expect` ends for a poisoned lock.
const POISONED: &str = ": PoisonError { .. }";
/// The names of sled's I/O threads begin with this. sled catches their panics and fails the engine's calls, so that
/// damaged data is rebuilt instead of aborting every start.
const SLED_THREADS: &str = "sled-io-";

static COUNT: AtomicU64 = AtomicU64::new(0);
static FAILS_FAST: AtomicBool = AtomicBool::new(false);

/// Makes unrecoverable panics abort the process. Drop it before the runtime shuts down, because the timers and sockets
/// of a runtime that has shut down panic in the tasks that still use them.
#[must_use]
pub struct FailFast(());

impl FailFast {
    pub fn enable() -> Self {
        FAILS_FAST.store(true, Ordering::SeqCst);
        FailFast(())
    }
}

impl Drop for FailFast {
    fn drop(&mut self) {
        FAILS_FAST.store(false, Ordering::SeqCst);
    }
}

/// Installs the hook. It writes through the queue of stderr, because the default hook blocks while stderr is full.
pub fn install_hook() {
    std::panic::set_hook(Box::new(on_panic));
}

/// Panics since the process started.
pub(crate) fn count() -> u64 {
    COUNT.load(Ordering::Relaxed)
}

fn on_panic(panic: &PanicHookInfo<'_>) {
    COUNT.fetch_add(1, Ordering::Relaxed);
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let thread = thread.name().unwrap_or("<unnamed>");
    stderr::line(format_args!("thread '{thread}' {panic}"));
    if backtrace.status() == BacktraceStatus::Captured {
        stderr::line(backtrace);
    }
    stderr::flush();
    let message = panics::message(panic.payload());
    let is_caught = panics::is_caught() || thread.starts_with(SLED_THREADS);
    if FAILS_FAST.load(Ordering::SeqCst) && (!is_caught || message.ends_with(POISONED)) {
        tracing::error!(
            thread,
            panic = message,
            fatal = true,
            "the process cannot recover from a panic and aborts; start it again, and report this defect"
        );
        std::process::abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metering::MetricsPage;
    use meridian_config::LogFormat;
    use rustix::process::{Resource, Rlimit, Signal, setrlimit};
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::sync::Mutex;

    /// Set in the child process.
    const CHILD: &str = "MERIDIAN_TEST_PANIC_CHILD";

    /// Runs the calling test again in a child process, which executes `scenario` with the hook installed.
    fn expect_in_child(aborts: bool, scenario: impl AsyncFnOnce(FailFast)) {
        if std::env::var_os(CHILD).is_some() {
            setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
            meridian_config::logging::start(LogFormat::Text, "error");
            install_hook();
            return tokio::runtime::Runtime::new().unwrap().block_on(scenario(FailFast::enable()));
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", std::thread::current().name().unwrap()]);
        let output = child.env(CHILD, "1").env_remove("RUST_LOG").output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        let expected = if aborts { (None, Some(Signal::ABORT.as_raw())) } else { (Some(0), None) };
        assert_eq!((output.status.code(), output.status.signal()), expected, "{log}");
        assert!(log.contains("as the test asks"), "{log}");
        assert_eq!(log.contains("cannot recover from a panic"), aborts, "{log}");
    }

    fn fail() {
        panic!("as the test asks");
    }

    #[test]
    fn a_panic_in_an_unsupervised_task_aborts_the_process() {
        expect_in_child(true, async |_fail_fast| drop(tokio::spawn(async { fail() }).await));
    }

    #[test]
    fn a_panic_in_a_thread_aborts_the_process() {
        expect_in_child(true, async |_fail_fast| drop(std::thread::spawn(fail).join()));
    }

    #[test]
    fn a_poisoned_lock_aborts_the_process_even_if_the_panic_is_caught() {
        expect_in_child(true, async |_fail_fast| {
            let lock = Mutex::new(());
            for _ in 0..2 {
                let _ = panics::catch(|| {
                    let _held = lock.lock().expect("the lock is not poisoned");
                    fail();
                });
            }
        });
    }

    #[test]
    fn a_panic_that_is_caught_or_follows_the_shutdown_is_only_logged_and_counted() {
        expect_in_child(false, async |fail_fast| {
            let page = MetricsPage::install();
            assert!(page.render().contains("meridian_panics_total 0\n"));
            assert!(panics::catch(fail).is_err());
            drop(fail_fast);
            assert!(std::thread::spawn(fail).join().is_err());
            assert!(page.render().contains("meridian_panics_total 2\n"));
        });
    }
}
