//! SIGINT and SIGTERM, which must also end a command that runs as process 1 of a container.
//!
//! Tested by `tests/operations/node/test_process_one.py`.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A shell reports death by a signal as this number plus that of the signal.
const SIGNAL_STATUS_BASE: i32 = 128;

static IS_HANDLED: AtomicBool = AtomicBool::new(false);

/// Returns the streams of SIGINT and SIGTERM. From now on, neither signal ends the process by itself.
pub fn handle_termination() -> io::Result<[Signal; 2]> {
    let streams = [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
    IS_HANDLED.store(true, Ordering::SeqCst);
    Ok(streams)
}

/// Makes SIGINT and SIGTERM end process 1, for which the kernel discards signals without a handler. As in any other
/// process, this lasts until [`handle_termination`] is called. Requires a tokio runtime.
pub fn exit_on_termination_as_process_one() -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut stream = signal(kind)?;
        tokio::spawn(async move {
            if stream.recv().await.is_some() && !IS_HANDLED.load(Ordering::SeqCst) {
                crate::stderr::flush();
                std::process::exit(SIGNAL_STATUS_BASE + kind.as_raw_value());
            }
        });
    }
    Ok(())
}
