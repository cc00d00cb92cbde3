//! Starts the threads of a process, so that a limit on their number stops it at startup and not during its work.
//!
//! # Invariants
//!
//! - A node has started all its runtimes before it opens its data.
//! - Each runtime of a server keeps a thread for blocking work. If the system refuses a further one, tokio then queues
//!   the work; without any such thread, it would panic.
//!
//! Tested below, and under a real limit by `tests/operations/node/test_threads.py`.

use super::{background, os};
use meridian_base::panics;
use rustix::process::{Resource, getrlimit};
use std::io::{self, ErrorKind};
use std::num::NonZeroUsize;
use std::sync::RwLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The environment variable that sets the number of serving threads. The default is the number of cores.
pub const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";
/// The most worker threads of a command that only waits for responses.
const COMMAND_THREADS_MAX: usize = 4;
/// The threads that a server needs beside its workers: for its log, for reloading files, and for blocking work.
const SERVER_SPARE_THREADS: usize = 4;
/// The same for a node, which also has threads for its Raft log, its engine and its audit log.
const NODE_SPARE_THREADS: usize = 16;
const PROBE_STACK_BYTES: usize = 256 << 10;
/// Half of the time after which tokio ends an idle blocking thread.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// What a process needs threads for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// A short command.
    Command,
    /// A command that can keep every core busy.
    Bulk,
    /// A process that runs until it is stopped, and is not a node.
    Server,
    Node,
}

impl Workload {
    /// The most threads that are running during [`start`], including the main thread.
    fn threads(self, workers: usize) -> usize {
        let others = match self {
            Workload::Command | Workload::Bulk => 0,
            Workload::Server => SERVER_SPARE_THREADS,
            Workload::Node => 2 * background::worker_threads(workers) + NODE_SPARE_THREADS,
        };
        workers.saturating_add(others + 1)
    }
}

/// Starts the runtimes of the process, and returns the serving one, whose threads call `on_idle` when they run out of
/// work. Call it once, on the main thread.
///
/// # Errors
///
/// [`WORKERS_VARIABLE`] is invalid, or the system refuses a thread. The message then names the limits.
pub fn start(workload: Workload, on_idle: fn()) -> io::Result<Runtime> {
    let mut workers = configured_workers()?;
    if workload == Workload::Command {
        workers = workers.min(COMMAND_THREADS_MAX);
    }
    start_runtimes(workload, workers, on_idle).map_err(|error| {
        // A runtime also needs file descriptors, whose errors are of another kind.
        if error.kind() != ErrorKind::WouldBlock {
            return error;
        }
        let of_user = getrlimit(Resource::Nproc).current;
        io::Error::other(describe_shortage(workload, workers, of_user, os::thread_quota()))
    })
}

fn configured_workers() -> io::Result<usize> {
    let Some(value) = std::env::var_os(WORKERS_VARIABLE) else { return Ok(background::cores()) };
    match value.to_string_lossy().parse::<NonZeroUsize>() {
        Ok(workers) => Ok(workers.get()),
        Err(_) => Err(io::Error::other(format!("{WORKERS_VARIABLE} must be a positive number"))),
    }
}

fn start_runtimes(workload: Workload, workers: usize, on_idle: fn()) -> io::Result<Runtime> {
    let serving = Builder::new_multi_thread()
        .worker_threads(workers)
        .on_thread_park(on_idle)
        .enable_all()
        .build()?;
    match workload {
        Workload::Command | Workload::Bulk => {}
        Workload::Server => {
            probe(SERVER_SPARE_THREADS)?;
            keep_blocking_thread(&serving);
        }
        Workload::Node => {
            let [background, isolated] = background::start(workers)?;
            probe(NODE_SPARE_THREADS)?;
            for runtime in [&serving, background, isolated] {
                keep_blocking_thread(runtime);
            }
        }
    }
    Ok(serving)
}

/// Checks that the system allows this many further threads at once.
fn probe(count: usize) -> io::Result<()> {
    let gate = RwLock::new(());
    std::thread::scope(|scope| -> io::Result<()> {
        let closed = gate.write();
        let mut threads = Vec::new();
        for _ in 0..count {
            let builder = std::thread::Builder::new().stack_size(PROBE_STACK_BYTES);
            threads.push(builder.spawn_scoped(scope, || drop(gate.read()))?);
        }
        drop(closed);
        // The end of the scope would not wait until the threads have exited, so they could still count.
        for thread in threads {
            thread.join().expect("the thread only waits for a lock");
        }
        Ok(())
    })
}

/// Starts a blocking thread, and gives it empty work often enough that it never ends. A longer keep-alive time would
/// instead retain all the threads of a burst.
fn keep_blocking_thread(runtime: &Runtime) {
    drop(runtime.spawn_blocking(|| ()));
    runtime.spawn(async {
        loop {
            tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
            // The thread can end while the process is suspended. The panic hook reports a failure to replace it.
            let _ = panics::catch(|| drop(tokio::task::spawn_blocking(|| ())));
        }
    });
}

fn describe_shortage(
    workload: Workload,
    workers: usize,
    of_user: Option<u64>,
    of_group: Option<u64>,
) -> String {
    let format_limit = |limit: Option<u64>| limit.map_or("not set".to_owned(), |it| it.to_string());
    format!(
        "cannot start the {} threads that this process needs. The limit for all processes of its user \
         (`ulimit -u`, `LimitNPROC=`) is {}, and that of its control group (`TasksMax=`, `--pids-limit`) is {}. \
         Raise the limit, or lower the number of worker threads ({workers}) with {WORKERS_VARIABLE}",
        workload.threads(workers),
        format_limit(of_user),
        format_limit(of_group),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_names_the_need_and_the_limits() {
        let message = describe_shortage(Workload::Node, 64, Some(100), None);
        assert!(message.starts_with("cannot start the 113 threads"), "{message}");
        assert!(message.contains("`LimitNPROC=`) is 100,"), "{message}");
        assert!(message.contains("`--pids-limit`) is not set."), "{message}");
    }

    #[test]
    fn a_server_keeps_one_task_for_its_blocking_thread_and_a_command_has_none() {
        for (workload, tasks) in [(Workload::Command, 0), (Workload::Server, 1)] {
            let runtime = start_runtimes(workload, 1, || ()).unwrap();
            assert_eq!(runtime.metrics().num_alive_tasks(), tasks);
        }
    }
}
