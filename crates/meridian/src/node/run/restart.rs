//! Re-executes the process without any cleanup, as the fault `crash` does.
//!
//! # Invariants
//!
//! - The pid, the command line and the process name stay the same.
//! - Only the same binary runs afterwards, even if its file was replaced: a fault is never an upgrade.
//!
//! Tested by `tests/faults.rs`.

use meridian_control::identities::Identities;
use meridian_control::shared::Shared;
use meridian_runtime::os;
use serde::{Deserialize, Serialize};
use std::io::{self, Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The environment variable that holds the process name. If it is set, standard input contains a [`Handover`].
const RESTARTED_VARIABLE: &str = "MERIDIAN_RESTARTED";

/// The state that a process passes to its successor. It bypasses the data directory, which may be encrypted.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Handover {
    /// Authenticates admin requests until the node runs again. The secrets in it are encrypted.
    pub identities: Shared<Identities>,
    #[serde(default)]
    pub requires_nonces: bool,
    /// The node failed under an injected full disk, and stays down until that fault ends.
    pub waits_for_disk: bool,
}

/// Returns only if the process could not be replaced.
pub(super) fn exec(handover: &Handover) -> io::Result<!> {
    let mut input = os::unnamed_file()?;
    input.write_all(&serde_json::to_vec(handover)?)?;
    input.rewind()?;
    let name = os::process_name()?;
    let mut args = std::env::args_os();
    let mut command = Command::new(os::own_program()?);
    command.arg0(args.next().unwrap_or_default()).args(args);
    meridian_client::stderr::flush();
    Err(command.env(RESTARTED_VARIABLE, name).stdin(input).exec())
}

/// Call it on the main thread before others start.
pub fn restore_process_name() {
    if let Ok(name) = std::env::var(RESTARTED_VARIABLE) {
        os::set_process_name(&name);
    }
}

/// The state that the predecessor passed on, or `None` in a process that was started normally.
pub(super) fn inherited_handover() -> Option<Handover> {
    std::env::var_os(RESTARTED_VARIABLE)?;
    let handover = serde_json::from_reader(io::stdin().lock());
    handover.inspect_err(|error| tracing::warn!(%error, "the handover is unreadable")).ok()
}
