//! A node or a router as a child process.
//!
//! # Invariants
//!
//! - A child exits when this process does, for any reason. On Linux, that depends on the thread that spawned
//!   the child, which therefore lives until the child exits.
//! - A signal is sent only to a child that has not been reaped, so it never reaches an unrelated
//!   process.
//!
//! Tested by `child/tests.rs`.

#[cfg(test)]
mod tests;

use anyhow::Context;
use meridian_config::{NODE_FIELDS, ROUTER_FIELDS};
use meridian_runtime::os::PARENT_VARIABLE;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The stack size of the thread that waits for a child.
const THREAD_STACK_BYTES: usize = 128 * 1024;
const STOPPED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A child process that is running or has exited.
#[derive(Debug, Clone)]
pub(super) struct ChildProcess {
    pid: Pid,
    /// True until the child is reaped.
    alive: Arc<Mutex<bool>>,
    exit_status: watch::Receiver<Option<String>>,
}

impl ChildProcess {
    pub(super) fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// A description of the exit status, or `None` while the child is running.
    pub(super) fn exit_status(&self) -> Option<String> {
        self.exit_status.borrow().clone()
    }

    /// Waits until the child has exited, and returns a description of its exit status.
    pub(super) async fn wait(&self) -> String {
        let mut exit_status = self.exit_status.clone();
        match exit_status.wait_for(Option::is_some).await {
            Ok(status) => status.clone().unwrap_or_default(),
            Err(_) => "the thread that supervises it has exited".to_owned(),
        }
    }

    /// Sends a signal, unless the child has been reaped.
    pub(super) fn signal(&self, signal: Signal) {
        let alive = lock(&self.alive);
        if *alive {
            // This fails only for a child that has exited and is not yet reaped.
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Spawns `command` from a new thread, which then waits for the child to exit.
    pub(super) async fn start(mut command: Command) -> anyhow::Result<Self> {
        NODE_FIELDS.iter().chain(ROUTER_FIELDS).for_each(|field| {
            command.env_remove(field.variable());
        });
        command.env(PARENT_VARIABLE, std::process::id().to_string());
        // Ctrl-C must reach only the playground, which decides when its nodes stop.
        command.process_group(0);
        let (started, starting) = oneshot::channel();
        let (exit_sender, exit_status) = watch::channel(None);
        let alive = Arc::new(Mutex::new(true));
        let thread_alive = alive.clone();
        std::thread::Builder::new()
            .name("keeper".to_owned())
            .stack_size(THREAD_STACK_BYTES)
            .spawn(move || supervise(command, started, &thread_alive, &exit_sender))
            .context("cannot start a thread")?;
        let failure = "cannot start a child process";
        let pid = starting.await.context(failure)?.context(failure)?;
        Ok(ChildProcess { pid, alive, exit_status })
    }
}

fn lock(alive: &Mutex<bool>) -> MutexGuard<'_, bool> {
    alive.lock().unwrap_or_else(PoisonError::into_inner)
}

fn supervise(
    mut command: Command,
    started: oneshot::Sender<std::io::Result<Pid>>,
    alive: &Mutex<bool>,
    exit_sender: &watch::Sender<Option<String>>,
) {
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            // The receiver is gone if the playground is stopping.
            let _ = started.send(Err(error));
            return;
        }
    };
    let pid = Pid::from_child(&child);
    let _ = started.send(Ok(pid));
    wait_without_reaping(pid);
    let status = {
        let mut alive = lock(alive);
        *alive = false;
        reap(&mut child)
    };
    exit_sender.send_replace(Some(status));
}

/// Waits until the child has exited. The kernel cannot reuse its pid yet, so a signal may still be sent.
fn wait_without_reaping(pid: Pid) {
    loop {
        match waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT) {
            Err(rustix::io::Errno::INTR) => {}
            // macOS may also report a child that a drill has stopped.
            Ok(Some(status)) if status.stopped() || status.continued() => {
                std::thread::sleep(STOPPED_POLL_INTERVAL);
            }
            _ => return,
        }
    }
}

fn reap(child: &mut Child) -> String {
    match child.wait() {
        Ok(status) => describe_exit(status),
        Err(error) => format!("cannot be waited for: {error}"),
    }
}

fn describe_exit(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown".to_owned(),
    }
}
