//! A process that a drill must leave alone.

use std::process::{Child, Command};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

/// An unrelated process whose pid is in the cluster file; killed when dropped.
pub(super) struct Bystander(Child);

impl Bystander {
    pub(super) fn start() -> Self {
        Bystander(Command::new("sleep").arg("600").spawn().unwrap())
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Whether it is neither ended nor stopped.
    pub(super) fn is_unharmed(&self) -> bool {
        let changes = WaitIdOptions::EXITED | WaitIdOptions::STOPPED;
        let options = changes | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.0)), options).unwrap().is_none()
    }
}

impl Drop for Bystander {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}
