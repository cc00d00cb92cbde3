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

/// The former and the current log target of each module that was moved out of the crate `server`.
const MOVED_MODULES: [(&str, &str); 3] = [
    ("meridian_server::config", "meridian_config"),
    ("meridian_server::logging", "meridian_config::logging"),
    ("meridian_server::router", "meridian_router"),
];
/// The folders into which the router's former top-level modules were grouped.
const ROUTER_FOLDERS: [&str; 4] = ["listeners", "nodes", "requests", "steering"];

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
        .and_then(|filter| EnvFilter::builder().parse(with_moved_targets(&filter)).ok());
    from_environment.unwrap_or_else(|| EnvFilter::new(with_moved_targets(&with_libraries(filter))))
}

/// Extends a filter so that directives for the targets of releases before 0.6.0 select the same events.
fn with_moved_targets(filter: &str) -> String {
    let target_length = |directive: &&str| directive.find(['[', '=']).unwrap_or(directive.len());
    let mut directives = Vec::from_iter(filter.split(',').map(str::trim));
    // The later of two directives for one target wins. The derived directives therefore go from least to most specific,
    // and the operator's original filter comes last.
    directives.sort_by_key(target_length);
    let mut extended = String::new();
    for directive in directives {
        let (target, settings) = directive.split_at(target_length(&directive));
        for moved in moved_targets(target) {
            extended += &format!("{moved}{settings},");
        }
    }
    extended + filter
}

/// The current log targets of the events that `target` selected before their modules were moved out of `server`.
fn moved_targets(target: &str) -> Vec<String> {
    // A filter matches by prefix. A prefix of `meridian_` selects the new crates by itself.
    if target.len() <= "meridian_".len() {
        return Vec::new();
    }
    let whole = MOVED_MODULES.iter().filter(|(old, _)| old.starts_with(target));
    let mut targets = Vec::from_iter(whole.map(|(_, new)| (*new).to_owned()));
    if let Some(module) = target.strip_prefix("meridian_server::config::") {
        targets.push(format!("meridian_config::{module}"));
    }
    if let Some(module) = target.strip_prefix("meridian_server::router::") {
        // `node` must not select the whole folder `nodes`.
        if !ROUTER_FOLDERS.iter().any(|folder| folder.starts_with(module)) {
            targets.push(format!("meridian_router::{module}"));
        }
        targets.extend(ROUTER_FOLDERS.map(|folder| format!("meridian_router::{folder}::{module}")));
    }
    targets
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

    /// Whether a filter lets a debug event of the router's module `node`, and one of the module `tls`, through.
    fn shows_debug(filter: &str) -> [bool; 2] {
        let filter = EnvFilter::builder().parse(with_moved_targets(filter)).unwrap();
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).finish();
        tracing::subscriber::with_default(subscriber, || {
            [
                tracing::enabled!(target: "meridian_router::nodes::node", tracing::Level::DEBUG),
                tracing::enabled!(target: "meridian_config::tls", tracing::Level::DEBUG),
            ]
        })
    }

    #[test]
    fn filters_that_name_former_targets_keep_working() {
        for (filter, expected) in [
            ("info", [false, false]),
            ("info,meridian_server=debug", [true, true]),
            ("meridian_server::router", [true, false]),
            ("info,meridian_server::router::node=debug", [true, false]),
            ("info,meridian_server::router::probe=debug", [false, false]),
            ("info,meridian_server::config::tls=debug", [false, true]),
            ("info,meridian_server::http=debug", [false, false]),
            ("meridian_server::router=warn,meridian_server=debug", [false, true]),
            ("meridian_router=debug,meridian_server=warn", [true, false]),
        ] {
            assert_eq!(shows_debug(filter), expected, "{filter}");
        }
    }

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
