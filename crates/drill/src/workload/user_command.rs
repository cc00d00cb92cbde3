//! `--workload`: the user's own load or test, as a shell command that runs during each trial.
//!
//! # Invariants
//!
//! - The command has its own process group, and no process of that group outlives the trial. If the drill is killed,
//!   a watchdog process terminates the group.
//! - Only the command line supplies the command.
//!
//! Tested below, and with real signals by `tests/operations/drills/test_workload.py`.

use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::Child;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::process::command_without_cluster;

/// Time between SIGTERM and SIGKILL.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The watchdog's script. Its standard input closes when the drill dies. Its arguments are the process group and the
/// timeout in seconds.
const WATCHDOG: &str = "read -r _; kill -s TERM -- -$1 && sleep $2 && kill -s KILL -- -$1";
/// A shell reports death by a signal as this number plus that of the signal.
const SIGNAL_STATUS_BASE: i32 = 128;

/// How the command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The command's exit status and its running time.
    Status(i32, Duration),
    /// The drill's SIGTERM ended it, so it reported no result.
    Terminated,
}

/// Runs at most one instance of the command at a time.
#[derive(Default)]
pub struct UserCommand {
    running: Option<JoinHandle<std::io::Result<Exit>>>,
}

/// Dropping this terminates the command, as when a drill is interrupted.
pub struct CommandGuard(oneshot::Sender<()>);

impl CommandGuard {
    /// Terminates the command unless it ends within `wait`.
    pub async fn end_after(mut self, wait: Duration) {
        let _ = timeout(wait, self.0.closed()).await;
    }
}

impl UserCommand {
    /// Starts the command with additional environment variables. All its output goes to `log`.
    pub fn start(
        &mut self,
        command: &str,
        variables: &[(&str, String)],
        log: &Path,
    ) -> anyhow::Result<CommandGuard> {
        let output =
            log.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| File::create(log));
        let output = output.with_context(|| format!("cannot write {}", log.display()))?;
        let child = command_without_cluster("sh")
            .args(["-c", command])
            .envs(variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the command of --workload")?;
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let group = group.context("the command of --workload has no process id")?;
        let watchdog = command_without_cluster("sh")
            .args(["-c", WATCHDOG, "watchdog", &group.as_raw_nonzero().to_string()])
            .arg(TERMINATION_TIMEOUT.as_secs().to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start the watchdog of --workload")?;
        let (guard, guard_dropped) = oneshot::channel();
        self.running = Some(tokio::spawn(supervise(child, group, watchdog, guard_dropped)));
        Ok(CommandGuard(guard))
    }

    /// Waits until the command has ended, which dropping its guard enforces. Returns `None` if it is not running.
    pub async fn ended(&mut self) -> anyhow::Result<Option<Exit>> {
        let Some(running) = &mut self.running else { return Ok(None) };
        let exit = running.await;
        self.running = None;
        Ok(Some(exit?.context("cannot wait for the command of --workload")?))
    }
}

async fn supervise(
    mut child: Child,
    group: Pid,
    mut watchdog: Child,
    guard_dropped: oneshot::Receiver<()>,
) -> std::io::Result<Exit> {
    let began = Instant::now();
    let natural_exit = tokio::select! {
        biased;
        status = child.wait() => Some(Exit::Status(status_code(status?), began.elapsed())),
        _ = guard_dropped => None,
    };
    // This also ends what the command has left in the background. Signals fail only if the group is empty.
    let _ = kill_process_group(group, Signal::TERM);
    let deadline = Instant::now() + TERMINATION_TIMEOUT;
    while child.try_wait()?.is_none() || test_kill_process_group(group).is_ok() {
        if Instant::now() >= deadline {
            let _ = kill_process_group(group, Signal::KILL);
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    let status = status_code(child.wait().await?);
    watchdog.kill().await?;
    let is_terminated = status == SIGNAL_STATUS_BASE + Signal::TERM.as_raw();
    let after_signal =
        if is_terminated { Exit::Terminated } else { Exit::Status(status, began.elapsed()) };
    Ok(natural_exit.unwrap_or(after_signal))
}

fn status_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| SIGNAL_STATUS_BASE + status.signal().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::load::eventually;

    /// Runs a command until it has printed something, and then for at most `wait`. Returns its status and output.
    async fn run(command: &str, wait: Duration) -> (Option<i32>, String) {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("new/log");
        let mut user = UserCommand::default();
        let guard = user.start(command, &[("WORD", "ready".to_owned())], &log).unwrap();
        let output = || std::fs::read_to_string(&log).unwrap();
        assert!(eventually(Duration::from_secs(60), async || !output().is_empty()).await);
        guard.end_after(wait).await;
        match user.ended().await.unwrap().unwrap() {
            Exit::Status(status, _) => (Some(status), output()),
            Exit::Terminated => (None, output()),
        }
    }

    #[tokio::test]
    async fn only_the_drills_own_signal_is_no_result() {
        let long = Duration::from_secs(60);
        let none = Duration::ZERO;
        for (command, wait, status) in [
            ("echo $WORD; sleep 0.2; exit 7", long, Some(7)),
            ("echo $WORD >&2; kill $$", long, Some(143)),
            ("echo $WORD; exec sleep 60", none, None),
            ("trap 'exit 5' TERM; echo $WORD; while :; do :; done", none, Some(5)),
        ] {
            assert_eq!(run(command, wait).await, (status, "ready\n".to_owned()), "{command}");
        }
    }
}
