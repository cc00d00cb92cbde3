//! The audit log: who did what, from where, with which result; one JSON object a line.
//!
//! # Invariants
//!
//! - Logging a line never waits for the disk, because a dedicated thread does the writing. Lines
//!   that it cannot write, or not in time, are dropped and counted, and the next line written
//!   reports their number.
//! - The log contains no secrets and no item contents, only the caller, names such as those of
//!   operations and tables, and the parameters of admin calls.
//!
//! Tested by `audit/tests.rs`, and over HTTP by `http/tests.rs` and `admin/tests.rs`.

mod call;
mod files;
#[cfg(test)]
mod tests;

pub use call::{Call, Entry, Source};

use files::Files;
use meridian_control::time::iso_label;
use metrics::{Counter, counter};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Most bytes of lines that wait for the disk.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Smallest size at which a new file may be begun: whatever waits fits into one.
pub const FILE_BYTES_MIN: u64 = 1 << 20;
/// Most lines in [`UNPROVEN_TIME`] of refused calls by nobody knows whom: they must not push out all others.
const UNPROVEN_LINES_MAX: u32 = 600;
const UNPROVEN_TIME: Duration = Duration::from_secs(60);
/// How often it is tried again to say how many lines were dropped.
const RETRY: Duration = Duration::from_secs(1);

/// Where the audit log is, and what is in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditConfig {
    pub file: PathBuf,
    /// Size at which a new file is begun; 0 for never.
    pub file_bytes_max: u64,
    /// How many files are kept, the current one included.
    pub files_max: u32,
    /// Tables whose item requests are in it too; `*` for all.
    pub tables: Vec<String>,
}

#[derive(Serialize)]
struct Line<T> {
    time: String,
    #[serde(flatten)]
    what: T,
}

/// Says that lines are missing before it.
#[derive(Serialize)]
struct Dropped {
    dropped: u64,
}

/// An audit log; clones share it.
#[derive(Clone)]
pub struct AuditLog {
    shared: Arc<Shared>,
    tables: Arc<BTreeSet<String>>,
}

struct Shared {
    waiting: Mutex<Waiting>,
    /// Since when refused calls by nobody knows whom are counted, and how many there were.
    unproven: Mutex<(Instant, u32)>,
    /// Told when something waits, and when nothing does any more.
    changed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct Waiting {
    lines: Vec<u8>,
    count: u64,
    /// Lines that found no space here.
    dropped: u64,
    is_to_reopen: bool,
    /// Whether lines were taken and are not on disk yet.
    is_writing: bool,
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0 && !self.is_to_reopen
    }
}

impl AuditLog {
    /// Opens the file and starts to write. The error names the file.
    pub fn open(config: &AuditConfig) -> io::Result<AuditLog> {
        let files = Files::open(config).map_err(|e| {
            io::Error::new(e.kind(), format!("audit.file: {} {e}", config.file.display()))
        })?;
        let dropped = counter!("meridian_audit_lines_dropped_total");
        let (waiting, changed) = (Mutex::default(), Condvar::new());
        let unproven = Mutex::new((Instant::now(), 0));
        let shared = Arc::new(Shared { waiting, unproven, changed, dropped });
        let writer = Writer { shared: shared.clone(), files, untold: 0, is_failing: false };
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run())?;
        Ok(AuditLog { shared, tables: Arc::new(config.tables.iter().cloned().collect()) })
    }

    /// Whether requests for items of one of these are noted. The part before a `/` is the table's name.
    fn has_items_of(&self, resources: &BTreeSet<String>) -> bool {
        let is_chosen = |resource: &String| {
            let name = resource.split('/').next().unwrap_or_default();
            self.tables.contains("*") || self.tables.contains(name)
        };
        resources.iter().any(is_chosen)
    }

    fn note(&self, entry: &Entry) {
        let line = line(entry);
        let is_unproven = entry.user.is_none() && entry.result != "ok";
        let is_too_much = is_unproven && !self.shared.has_space_for_unproven();
        let mut waiting = self.shared.waiting();
        if is_too_much || waiting.lines.len() + line.len() > WAITING_BYTES_MAX {
            waiting.dropped += 1;
            self.shared.dropped.increment(1);
        } else {
            waiting.lines.extend_from_slice(&line);
            waiting.count += 1;
        }
        drop(waiting);
        self.shared.changed.notify_all();
    }

    /// Reopens the file after another process has renamed it.
    pub fn reopen(&self) {
        self.shared.waiting().is_to_reopen = true;
        self.shared.changed.notify_all();
    }

    /// Waits until all lines are written, for so long at most.
    pub async fn settle(&self, time: Duration) {
        let shared = self.shared.clone();
        let settling = tokio::task::spawn_blocking(move || {
            let is_busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.is_empty();
            let waited = shared.changed.wait_timeout_while(shared.waiting(), time, is_busy);
            drop(waited);
        });
        // The task does not panic, but it may never start if the blocking pool is exhausted.
        let _ = tokio::time::timeout(time, settling).await;
    }
}

/// Whether a file can be written; the text says why not.
pub fn check(file: &Path) -> Result<(), String> {
    files::check(file).map_err(|error| format!("{} {error}", file.display()))
}

fn line<T: Serialize>(what: T) -> Vec<u8> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    let line = Line { time: format!("{}Z", iso_label(now_ms)), what };
    let mut line = serde_json::to_vec(&line).expect("all keys are text");
    line.push(b'\n');
    line
}

impl Shared {
    fn has_space_for_unproven(&self) -> bool {
        let mut unproven = self.unproven.lock().unwrap_or_else(PoisonError::into_inner);
        if unproven.0.elapsed() >= UNPROVEN_TIME {
            *unproven = (Instant::now(), 0);
        }
        unproven.1 = unproven.1.saturating_add(1);
        unproven.1 <= UNPROVEN_LINES_MAX
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes what waits, on a thread of its own that lives as long as the process.
struct Writer {
    shared: Arc<Shared>,
    files: Files,
    /// Dropped lines of which no line tells yet.
    untold: u64,
    is_failing: bool,
}

impl Writer {
    fn run(mut self) {
        loop {
            let taken = self.take();
            if taken.is_to_reopen {
                let reopened = self.files.reopen();
                self.report(reopened);
            }
            self.untold += taken.dropped;
            self.write(&taken);
            self.shared.waiting().is_writing = false;
            self.shared.changed.notify_all();
        }
    }

    /// Waits for lines, and not for ever while there is something else to say.
    fn take(&self) -> Waiting {
        let timeout = if self.untold > 0 { RETRY } else { Duration::MAX };
        let until = Instant::now().checked_add(timeout);
        let mut waiting = self.shared.waiting();
        while waiting.is_empty() {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            waiting = match left {
                None => self.shared.changed.wait(waiting).unwrap_or_else(PoisonError::into_inner),
                Some(Duration::ZERO) => break,
                Some(left) => {
                    let waited = self.shared.changed.wait_timeout(waiting, left);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        let taken = std::mem::take(&mut *waiting);
        waiting.is_writing = true;
        taken
    }

    fn write(&mut self, taken: &Waiting) {
        let mut lines = Vec::new();
        if self.untold > 0 {
            lines = line(Dropped { dropped: self.untold });
        }
        lines.extend_from_slice(&taken.lines);
        if lines.is_empty() {
            return;
        }
        let written = self.files.append(&lines);
        if written.is_ok() {
            self.untold = 0;
        } else {
            self.untold += taken.count;
            self.shared.dropped.increment(taken.count);
        }
        self.report(written);
    }

    /// Logs the first failure, and the end of it.
    fn report(&mut self, result: io::Result<()>) {
        match result {
            Err(error) if !self.is_failing => {
                let file = self.files.path().display();
                tracing::error!(%file, %error, "cannot write the audit log; dropping and counting its lines");
                self.is_failing = true;
            }
            Ok(()) if self.is_failing => {
                tracing::info!("writing to the audit log has resumed");
                self.is_failing = false;
            }
            Ok(()) | Err(_) => {}
        }
    }
}
