//! Ends a fault of a process if the drill is killed, because such a node cannot enforce a deadline itself.

use std::process::Stdio;

use anyhow::Context as _;
use tokio::process::{Child, Command};

use crate::cluster::process::command_without_cluster;

/// Shells that act when their standard input closes, which happens when the drill's process ends.
pub(super) struct Watchdog {
    _shells: Vec<Child>,
}

impl Watchdog {
    /// Sends SIGCONT to the processes, also when this value is dropped.
    pub(super) fn resuming(pids: &[u32]) -> anyhow::Result<Watchdog> {
        let shell = waiting_shell(r#"kill -s CONT "$@""#)
            .args(pids.iter().map(u32::to_string))
            .spawn()
            .context("cannot start the shell that resumes the nodes if this drill is killed")?;
        Ok(Watchdog { _shells: vec![shell] })
    }

    /// Runs `--start-node` for each node. Dropping this value cancels that, because a drill that is still running
    /// starts the nodes itself.
    pub(super) fn restarting(command: &str, nodes: &[u64]) -> anyhow::Result<Watchdog> {
        let mut shells = Vec::new();
        for node in nodes {
            let shell = waiting_shell(r#"exec sh -c "$1""#)
                .arg(command)
                .env("NODE_ID", node.to_string())
                .kill_on_drop(true)
                .spawn()
                .context("cannot start the shell that restarts a node if this drill is killed")?;
            shells.push(shell);
        }
        Ok(Watchdog { _shells: shells })
    }
}

fn waiting_shell(script: &str) -> Command {
    let mut shell = command_without_cluster("sh");
    shell
        .args(["-c", &format!("read -r _; {script}"), "watchdog"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // A signal to the drill's process group must not end the shell.
        .process_group(0);
    shell
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::{sleep, timeout};

    #[tokio::test]
    async fn a_stopped_process_continues_when_the_pipe_closes() {
        let mut stopped =
            Command::new("sh").args(["-c", "kill -s STOP $$"]).kill_on_drop(true).spawn().unwrap();
        let pid = stopped.id().unwrap();
        let watchdog = Watchdog::resuming(&[pid]).unwrap();
        assert!(timeout(Duration::from_millis(500), stopped.wait()).await.is_err());
        drop(watchdog);
        // On a busy machine, the process may stop itself only after the first signal.
        for _ in 0..60 {
            if timeout(Duration::from_millis(500), stopped.wait()).await.is_ok() {
                return;
            }
            drop(Watchdog::resuming(&[pid]).unwrap());
        }
        panic!("the process is still stopped");
    }

    #[tokio::test]
    async fn nodes_are_started_only_if_the_drill_dies() {
        let folder = tempfile::tempdir().unwrap();
        let command = format!("touch '{}'/$NODE_ID", folder.path().display());
        drop(Watchdog::restarting(&command, &[1]).unwrap());
        let watchdog = Watchdog::restarting(&command, &[2, 3]).unwrap();
        sleep(Duration::from_millis(200)).await;
        let started = || ["1", "2", "3"].map(|node| folder.path().join(node).exists());
        assert_eq!(started(), [false; 3]);
        // Waiting closes the pipe, as the death of the drill does.
        let Watchdog { _shells: shells } = watchdog;
        for mut shell in shells {
            assert!(shell.wait().await.unwrap().success());
        }
        assert_eq!(started(), [false, true, true]);
    }
}
