//! A process that a drill must leave alone.

use std::process::{Child, Command};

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
    pub(super) fn is_unharmed(&mut self) -> bool {
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", self.0.id())).unwrap_or_default();
        self.0.try_wait().unwrap().is_none() && !stat.contains(") T")
    }
}

impl Drop for Bystander {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}
