//! The audit log records the caller, origin, operation and result of calls, as one JSON object per line.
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
pub use meridian_config::AuditConfig;

use files::Files;
use meridian_control::time::iso_label;
use metrics::{Counter, counter};
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The maximum size of the lines that are queued for the disk. They must fit into one file.
const QUEUED_BYTES_MAX: usize = meridian_config::AUDIT_FILE_BYTES_MIN as usize;
/// The maximum number of lines for refused unauthenticated calls per [`UNAUTHENTICATED_PERIOD`], so that they cannot displace
/// all other lines.
const UNAUTHENTICATED_LINES_MAX: u32 = 600;
const UNAUTHENTICATED_PERIOD: Duration = Duration::from_secs(60);
/// The interval between attempts to write the count of dropped lines.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Line<T> {
    time: String,
    #[serde(flatten)]
    content: T,
}

/// A line that reports how many lines were dropped before it.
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
    queue: Mutex<Queue>,
    /// The start of the current period, and the number of refused unauthenticated calls in it.
    unauthenticated: Mutex<(Instant, u32)>,
    /// Notified when lines are queued, and when the writer has written them.
    changed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct Queue {
    lines: Vec<u8>,
    count: u64,
    /// The number of lines that did not fit into the queue.
    dropped: u64,
    must_reopen: bool,
    /// Whether the writer has dequeued lines that are not on disk yet.
    is_writing: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0 && !self.must_reopen
    }
}

impl AuditLog {
    /// Opens the file and starts the writer thread. The error names the file.
    pub fn open(config: &AuditConfig) -> io::Result<AuditLog> {
        let files = Files::open(config).map_err(|e| {
            io::Error::new(e.kind(), format!("audit.file: {} {e}", config.file.display()))
        })?;
        let dropped = counter!("meridian_audit_lines_dropped_total");
        let queue = Mutex::default();
        let changed = Condvar::new();
        let unauthenticated = Mutex::new((Instant::now(), 0));
        let shared = Arc::new(Shared { queue, unauthenticated, changed, dropped });
        let writer = Writer { shared: shared.clone(), files, unreported: 0, is_failing: false };
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run())?;
        Ok(AuditLog { shared, tables: Arc::new(config.tables.iter().cloned().collect()) })
    }

    /// Whether item requests for one of these resources are logged. The part of a resource before `/` is the table's
    /// name.
    fn logs_items_of(&self, resources: &BTreeSet<String>) -> bool {
        let is_chosen = |resource: &String| {
            let name = resource.split('/').next().unwrap_or_default();
            self.tables.contains("*") || self.tables.contains(name)
        };
        resources.iter().any(is_chosen)
    }

    fn record(&self, entry: &Entry) {
        let line = line(entry);
        let is_unauthenticated = entry.user.is_none() && entry.result != "ok";
        let is_over_limit = is_unauthenticated && !self.shared.admits_unauthenticated();
        let mut queue = self.shared.queue();
        if is_over_limit || queue.lines.len() + line.len() > QUEUED_BYTES_MAX {
            queue.dropped += 1;
            self.shared.dropped.increment(1);
        } else {
            queue.lines.extend_from_slice(&line);
            queue.count += 1;
        }
        drop(queue);
        self.shared.changed.notify_all();
    }

    /// Reopens the file after another process has renamed it.
    pub fn reopen(&self) {
        self.shared.queue().must_reopen = true;
        self.shared.changed.notify_all();
    }

    /// Waits until all lines are written, for at most `time`.
    pub async fn settle(&self, time: Duration) {
        let shared = self.shared.clone();
        let settling = tokio::task::spawn_blocking(move || {
            let is_busy = |queue: &mut Queue| queue.is_writing || !queue.is_empty();
            let waited = shared.changed.wait_timeout_while(shared.queue(), time, is_busy);
            drop(waited);
        });
        // The task does not panic, but it may never start if the blocking pool is exhausted.
        let _ = tokio::time::timeout(time, settling).await;
    }
}

fn line<T: Serialize>(content: T) -> Vec<u8> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    let line = Line { time: format!("{}Z", iso_label(now_ms)), content };
    let mut line = serde_json::to_vec(&line).expect("all keys are text");
    line.push(b'\n');
    line
}

impl Shared {
    fn admits_unauthenticated(&self) -> bool {
        let mut unauthenticated =
            self.unauthenticated.lock().unwrap_or_else(PoisonError::into_inner);
        if unauthenticated.0.elapsed() >= UNAUTHENTICATED_PERIOD {
            *unauthenticated = (Instant::now(), 0);
        }
        unauthenticated.1 = unauthenticated.1.saturating_add(1);
        unauthenticated.1 <= UNAUTHENTICATED_LINES_MAX
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the queued lines, on a dedicated thread that lives as long as the process.
struct Writer {
    shared: Arc<Shared>,
    files: Files,
    /// The number of dropped lines that the log has not reported yet.
    unreported: u64,
    is_failing: bool,
}

impl Writer {
    fn run(mut self) {
        loop {
            let taken = self.take();
            if taken.must_reopen {
                let reopened = self.files.reopen();
                self.report(reopened);
            }
            self.unreported += taken.dropped;
            self.write(&taken);
            self.shared.queue().is_writing = false;
            self.shared.changed.notify_all();
        }
    }

    /// Waits for lines and dequeues them. The wait is limited while dropped lines remain to be reported.
    fn take(&self) -> Queue {
        let timeout = if self.unreported > 0 { RETRY_INTERVAL } else { Duration::MAX };
        let until = Instant::now().checked_add(timeout);
        let mut queue = self.shared.queue();
        while queue.is_empty() {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            queue = match left {
                None => self.shared.changed.wait(queue).unwrap_or_else(PoisonError::into_inner),
                Some(Duration::ZERO) => break,
                Some(left) => {
                    let waited = self.shared.changed.wait_timeout(queue, left);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        let taken = std::mem::take(&mut *queue);
        queue.is_writing = true;
        taken
    }

    fn write(&mut self, taken: &Queue) {
        let mut lines = Vec::new();
        if self.unreported > 0 {
            lines = line(Dropped { dropped: self.unreported });
        }
        lines.extend_from_slice(&taken.lines);
        if lines.is_empty() {
            return;
        }
        let written = self.files.append(&lines);
        if written.is_ok() {
            self.unreported = 0;
        } else {
            self.unreported += taken.count;
            self.shared.dropped.increment(taken.count);
        }
        self.report(written);
    }

    /// Logs the first failure and the recovery.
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
