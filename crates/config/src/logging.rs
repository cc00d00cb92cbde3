//! Logging, which uses only stderr so that stdout carries only command output.
//!
//! Logging never waits for the reader of stderr (`client::stderr`). The exception is an event with the field `fatal`,
//! after which the caller aborts the process: it is flushed, with a timeout.

use crate::choices::LogFormat;
use meridian_client::stderr;
use std::sync::OnceLock;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// Replaces the filter of the installed logger.
static REFILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();

/// True when `filter` is a level or a list of `target=level`.
pub fn filter_is_valid(filter: &str) -> bool {
    !filter.trim().is_empty() && EnvFilter::builder().parse(filter).is_ok()
}

/// Starts logging for the whole process. Later calls do nothing.
///
/// `RUST_LOG`, when set, replaces `filter`.
pub fn start(format: LogFormat, filter: &str) {
    stderr::start();
    stderr::report_drops_with(|lines| {
        tracing::warn!(lines, "log lines were dropped because stderr did not accept them");
    });
    let lines = tracing_subscriber::fmt()
        .with_env_filter(effective_filter(filter))
        .with_writer(QueuedStderr);
    // An error means that a logger is already installed, as in tests. That logger is kept.
    match format {
        LogFormat::Text => {
            let lines = lines.with_ansi(false).with_filter_reloading();
            let handle = lines.reload_handle();
            if lines.try_init().is_ok() {
                let _ = REFILTER.set(Box::new(move |filter| drop(handle.reload(filter))));
            }
        }
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true).with_filter_reloading();
            let handle = lines.reload_handle();
            if lines.try_init().is_ok() {
                let _ = REFILTER.set(Box::new(move |filter| drop(handle.reload(filter))));
            }
        }
    }
}

/// Creates a [`Line`] for each event.
struct QueuedStderr;

/// One event, which is queued when it is complete.
#[derive(Default)]
struct Line {
    bytes: Vec<u8>,
    is_fatal: bool,
}

impl MakeWriter<'_> for QueuedStderr {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line::default()
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> Line {
        Line { bytes: Vec::new(), is_fatal: event.fields().field("fatal").is_some() }
    }
}

impl std::io::Write for Line {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        stderr::write(std::mem::take(&mut self.bytes));
        if self.is_fatal {
            stderr::flush();
        }
    }
}

/// Replaces the filter. As in [`start`], `RUST_LOG` takes precedence.
pub fn set_filter(filter: &str) {
    if let Some(refilter) = REFILTER.get() {
        refilter(effective_filter(filter));
    }
}

fn effective_filter(filter: &str) -> EnvFilter {
    let from_environment = std::env::var(EnvFilter::DEFAULT_ENV)
        .ok()
        .and_then(|filter| EnvFilter::builder().parse(filter).ok());
    from_environment.unwrap_or_else(|| EnvFilter::new(with_libraries(filter)))
}

/// A bare level applies to Meridian's own crates, because libraries log their internals at levels
/// of their own choosing. `openraft` logs an error when a message reaches a group that was stopped
/// on purpose; the node itself reports groups that fail.
fn with_libraries(filter: &str) -> String {
    match filter.trim().to_ascii_lowercase().as_str() {
        level @ ("info" | "warn") => {
            format!("{level},openraft=off,lsm_tree=warn,sled=warn")
        }
        _ => filter.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_checked_and_libraries_quieted() {
        for good in ["info", "info,meridian_raft=debug", &with_libraries("info")] {
            assert!(filter_is_valid(good), "{good}");
        }
        for bad in ["", " ", "info,=", "meridian=loud"] {
            assert!(!filter_is_valid(bad), "{bad}");
        }
        assert_eq!(with_libraries("debug"), "debug");
        assert!(with_libraries("warn").starts_with("warn,openraft=off"));
    }
}
