//! The actions that were taken through the console. Admin commands and drills run as child processes of this binary,
//! so they do exactly what their displayed command lines do.
//!
//! # Invariants
//!
//! - No shell is involved, and a secret is never an argument.
//! - At most one drill runs at a time.
//! - Except in a playground, a child outlives a console that is killed, so that a drill still undoes its changes.
//!
//! Tested by `tests/console`.

use crate::access::credentials::Principal;
use meridian_drill::cluster::process::{Signal, signal};
use serde_json::Value;
use std::collections::VecDeque;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{Notify, watch};

/// Beyond this many jobs, the oldest finished one is discarded.
const JOBS_MAX: usize = 100;
const RUNNING_MAX: usize = 16;
const LINES_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A request of the DynamoDB API. It can contain items, so only its author sees it.
    Request,
    Admin,
    /// `meridian protect`, with the link to the page of its table.
    Protection(String),
    /// A rewind, which only its author sees. For a preview, the payload is the link to the confirmation page.
    Rewind(Option<String>),
    /// A drill, with the name of its report directory.
    Drill(String),
    /// `meridian report`, with the name of its directory.
    Report(String),
}

pub struct Description {
    pub kind: Kind,
    pub title: String,
    pub command: String,
    pub author: Principal,
}

#[derive(Default)]
pub struct Progress {
    /// The last lines on stderr.
    pub lines: VecDeque<(Instant, String)>,
    pub is_interrupted: bool,
    pub end: Option<End>,
}

pub struct End {
    pub at: Instant,
    pub succeeded: bool,
    /// The line of JSON on stdout, or null.
    pub output: Value,
}

pub struct Job {
    pub id: u64,
    pub description: Description,
    pub started: Instant,
    pub started_at: SystemTime,
    pub progress: watch::Sender<Progress>,
    interrupted: Notify,
}

impl Job {
    pub fn is_running(&self) -> bool {
        self.progress.borrow().end.is_none()
    }

    pub fn is_drill(&self) -> bool {
        matches!(self.description.kind, Kind::Drill(_))
    }

    /// Sends SIGINT, but only once: a second signal would prevent a drill from undoing its changes.
    pub fn interrupt(&self) {
        if self
            .progress
            .send_if_modified(|progress| !std::mem::replace(&mut progress.is_interrupted, true))
        {
            self.interrupted.notify_one();
        }
    }

    pub async fn wait(&self) {
        // The sender lives as long as `self`.
        let _ = self.progress.subscribe().wait_for(|progress| progress.end.is_some()).await;
    }

    pub fn log(&self, line: String) {
        self.progress.send_modify(|Progress { lines, .. }| {
            lines.push_back((Instant::now(), line));
            lines.drain(..lines.len().saturating_sub(LINES_MAX));
        });
    }

    pub fn finish(&self, succeeded: bool, output: Value) {
        self.progress.send_modify(|progress| {
            progress.end = Some(End { at: Instant::now(), succeeded, output })
        });
    }

    /// Runs the command with `input` on its stdin. Returns whether it succeeded, and its output.
    pub async fn run(&self, mut command: Command, input: String) -> (bool, Value) {
        // Ctrl-C at the console's terminal must not count as a drill's second interrupt.
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0);
        let followed = async { self.follow(command.spawn()?, input).await };
        followed.await.unwrap_or_else(|error| {
            self.log(format!("error: cannot run the command: {error}"));
            (false, Value::Null)
        })
    }

    async fn follow(&self, mut child: Child, input: String) -> std::io::Result<(bool, Value)> {
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((mut stdin, mut stdout), stderr) = pipes.ok_or(std::io::ErrorKind::BrokenPipe)?;
        // Ignore a failed write: a child that has already exited reports the reason itself.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
        let pid = child.id();
        let mut output = Vec::new();
        let log = async {
            let mut lines = BufReader::new(stderr).split(b'\n');
            while let Ok(Some(line)) = lines.next_segment().await {
                self.log(String::from_utf8_lossy(&line).into_owned());
            }
        };
        let forward_interrupt = async {
            self.interrupted.notified().await;
            // The child has not been reaped, so the pid is still its own.
            let _ = pid.map(|pid| signal(pid, Signal::INT));
            std::future::pending().await
        };
        let read = async { tokio::join!(log, stdout.read_to_end(&mut output)).1 };
        tokio::select! {
            read = read => read?,
            never = forward_interrupt => never,
        };
        Ok((child.wait().await?.success(), serde_json::from_slice(&output).unwrap_or_default()))
    }
}

/// The jobs of the console, the oldest first.
#[derive(Default)]
pub struct Jobs(Mutex<VecDeque<Arc<Job>>>);

impl Jobs {
    fn all(&self) -> MutexGuard<'_, VecDeque<Arc<Job>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a job, which the caller must finish.
    pub fn begin(&self, description: Description) -> Result<Arc<Job>, String> {
        let mut all = self.all();
        let running = || all.iter().filter(|job| job.is_running());
        if matches!(description.kind, Kind::Drill(_)) && running().any(|job| job.is_drill()) {
            return Err("A drill is already running. Wait for its report, or stop it.".to_owned());
        }
        if description.kind != Kind::Request && running().count() >= RUNNING_MAX {
            return Err(format!(
                "{RUNNING_MAX} commands are already running. Wait for one to finish."
            ));
        }
        let job = Arc::new(Job {
            id: all.back().map_or(1, |last| last.id + 1),
            description,
            started: Instant::now(),
            started_at: SystemTime::now(),
            progress: watch::Sender::default(),
            interrupted: Notify::new(),
        });
        if let Some(oldest) =
            all.iter().position(|job| !job.is_running()).filter(|_| all.len() >= JOBS_MAX)
        {
            all.remove(oldest);
        }
        all.push_back(Arc::clone(&job));
        Ok(job)
    }

    /// All jobs, the newest first.
    pub fn list(&self) -> Vec<Arc<Job>> {
        self.all().iter().rev().cloned().collect()
    }

    pub fn running_drill(&self) -> Option<Arc<Job>> {
        self.all().iter().find(|job| job.is_drill() && job.is_running()).cloned()
    }
}
