//! Compiles the tests and then runs the lints, at the lowest priority, while other checks run.
//!
//! `cargo test` would compile everything before the first test, and could not start while the lints lock the build
//! directory.

use crate::{build, root};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

/// More than the workspace has, so that compilation never waits for a test.
const BINARIES_MAX: usize = 1_000;

pub struct TestBinary {
    pub name: String,
    pub path: PathBuf,
    /// The folder of its package, in which cargo would run it.
    pub folder: PathBuf,
}

enum Event {
    Test(TestBinary),
    TestsBuilt,
    LintsPassed,
    Failed(anyhow::Error),
}

/// The running command, and whether no further one may start.
type Current = Arc<Mutex<(Option<Child>, bool)>>;

/// Stops compiling when it is dropped.
pub struct Compiler {
    events: Receiver<Event>,
    has_more_tests: bool,
    current: Current,
}

impl Compiler {
    pub fn start(with_lints: bool) -> Result<Self> {
        let (sender, events) = sync_channel(BINARIES_MAX);
        let current = Current::default();
        let mut worker = Worker { sender, current: Arc::clone(&current), sent: BTreeSet::new() };
        std::thread::Builder::new().spawn(move || {
            if let Err(error) = worker.run(with_lints) {
                let _ = worker.sender.send(Event::Failed(error));
            }
        })?;
        Ok(Compiler { events, has_more_tests: true, current })
    }

    /// Waits for the next test binary; `None` after the last.
    pub fn next_test(&mut self) -> Result<Option<TestBinary>> {
        if !self.has_more_tests {
            return Ok(None);
        }
        let event = self.events.recv()?;
        self.has_more_tests = matches!(event, Event::Test(_));
        match event {
            Event::Test(binary) => Ok(Some(binary)),
            Event::TestsBuilt | Event::LintsPassed => Ok(None),
            Event::Failed(error) => Err(error),
        }
    }

    /// Call after the last test binary.
    pub fn lints_pass(&self) -> Result<bool> {
        match self.events.recv()? {
            Event::Failed(error) => Err(error),
            event => Ok(matches!(event, Event::LintsPassed)),
        }
    }
}

impl Drop for Compiler {
    fn drop(&mut self) {
        let mut current = self.current.lock().expect("the lock is not poisoned");
        current.1 = true;
        if let Some(child) = &mut current.0 {
            // Both calls do nothing if the command has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

struct Worker {
    sender: SyncSender<Event>,
    current: Current,
    sent: BTreeSet<PathBuf>,
}

impl Worker {
    fn run(&mut self, with_lints: bool) -> Result<()> {
        // The cluster tests take longest to run, so they start first.
        for targets in [&["--test", "cluster"][..], &["--tests"]] {
            let mut command = build::command("build", targets)?;
            self.execute(command.arg("--message-format=json-render-diagnostics"))?;
        }
        self.sender.send(Event::TestsBuilt)?;
        if with_lints {
            self.execute(&build::command("clippy", &["--all-targets", "--", "-D", "warnings"])?)?;
            self.sender.send(Event::LintsPassed)?;
        }
        Ok(())
    }

    fn execute(&mut self, command: &Command) -> Result<()> {
        let output = {
            let mut current = self.current.lock().expect("the lock is not poisoned");
            if current.1 {
                bail!("cancelled");
            }
            let child = current.0.insert(nice(command)?.spawn().context("cannot start nice")?);
            child.stdout.take().context("stdout is piped")?
        };
        for line in BufReader::new(output).lines() {
            if let Some(binary) = test_binary(&line?).filter(|it| self.sent.insert(it.path.clone()))
            {
                self.sender.send(Event::Test(binary))?;
            }
        }
        let mut current = self.current.lock().expect("the lock is not poisoned");
        if !current.0.as_mut().context("the command has started")?.wait()?.success() {
            bail!("{command:?} failed");
        }
        Ok(())
    }
}

fn nice(command: &Command) -> Result<Command> {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    nice.current_dir(root()?).stdout(Stdio::piped());
    Ok(nice)
}

/// The test binary that a message of cargo announces.
fn test_binary(line: &str) -> Option<TestBinary> {
    let message =
        serde_json::from_str::<Value>(line).ok().filter(|it| it["profile"]["test"] == true)?;
    Some(TestBinary {
        name: message["target"]["name"].as_str()?.to_owned(),
        path: message["executable"].as_str()?.into(),
        folder: PathBuf::from(message["manifest_path"].as_str()?).parent()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_binaries_are_run() {
        let message = |is_test: bool| {
            let message = serde_json::json!({
                "target": {"name": "geo"}, "profile": {"test": is_test},
                "executable": "/target/geo-1", "manifest_path": "/crates/geo/Cargo.toml",
            });
            test_binary(&message.to_string())
        };
        assert_eq!(message(true).unwrap().folder, PathBuf::from("/crates/geo"));
        assert!(message(false).is_none());
        assert!(test_binary(r#"{"reason":"build-finished","success":true}"#).is_none());
    }
}
