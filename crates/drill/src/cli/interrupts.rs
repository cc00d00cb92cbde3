//! The signals that ask a drill or a monitor to stop.

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The handlers for SIGINT, SIGTERM and SIGHUP, which arrives when an ssh session drops. A command keeps one instance
/// throughout, so that no signal is missed between its phases.
pub struct Interrupts(Vec<Signal>);

impl Interrupts {
    pub fn install() -> anyhow::Result<Interrupts> {
        let mut streams = Vec::from(meridian_client::signals::handle_termination()?);
        if is_ended_by_hangup() {
            streams.push(signal(SignalKind::hangup())?);
        }
        Ok(Interrupts(streams))
    }

    pub async fn next(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }
}

/// Whether to handle SIGHUP. A handler would defeat `nohup`, so the result is false if the signal is ignored, or if
/// the system does not report whether it is.
fn is_ended_by_hangup() -> bool {
    meridian_runtime::os::ignores_hangup() == Some(false)
}
