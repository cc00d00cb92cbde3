//! Standard error for processes that must outlive whatever reads it.
//!
//! Lines wait in a bounded queue for a thread of their own.
//!
//! # Invariants
//!
//! - [`write`] never waits for the reader and never fails. Lines that do not fit or cannot be written are counted.
//! - [`flush`] waits only while the reader makes progress, and never longer than [`FLUSH_TIMEOUT`].
//!
//! Tested below, and with real pipes by `tests/operations/node/test_host.py`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::{Condvar, Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// Most bytes that wait for the reader.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// A reader that has not accepted a line for this long counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff when standard error is non-blocking and full.
const BACKOFF: Duration = Duration::from_millis(10);

static QUEUE: Queue = Queue::new();
static WRITER: Once = Once::new();

/// Starts the thread that writes the queued lines, unless it is running.
pub fn start() {
    WRITER.call_once(|| {
        let run = || loop {
            QUEUE.write_next(&mut UnlockedStderr);
        };
        // Without the thread the queue fills up, and lines are counted as dropped.
        let _ = std::thread::Builder::new().name("stderr".to_owned()).spawn(run);
    });
}

/// Queues a line, which includes its line ending.
pub fn write(line: Vec<u8>) {
    start();
    QUEUE.push(line);
}

/// Queues a line of text.
pub fn line(text: impl std::fmt::Display) {
    write(format!("{text}\n").into_bytes());
}

/// Whether the queue was started. From then on, a direct write could block or overtake queued lines.
pub fn is_in_use() -> bool {
    WRITER.is_completed()
}

/// Waits for the queued lines; to be called before the process ends.
pub fn flush() {
    QUEUE.flush();
}

/// Lines dropped since the process started.
pub fn dropped_lines() -> u64 {
    QUEUE.state().dropped
}

/// Sets the function that is called with the number of dropped lines when the reader has caught up.
pub fn report_drops_with(report: fn(u64)) {
    let _ = QUEUE.report.set(report);
}

/// Standard error without the lock of [`io::Stderr`], which a stalled write would hold.
struct UnlockedStderr;

impl Write for UnlockedStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match rustix::io::write(io::stderr(), bytes).map_err(io::Error::from) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(BACKOFF),
                written => return written,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Queue {
    state: Mutex<State>,
    queued: Condvar,
    drained: Condvar,
    report: OnceLock<fn(u64)>,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// When the write in progress began.
    writing_since: Option<Instant>,
    dropped: u64,
    reported: u64,
}

impl Queue {
    const fn new() -> Queue {
        let state = State {
            lines: VecDeque::new(),
            bytes: 0,
            writing_since: None,
            dropped: 0,
            reported: 0,
        };
        Queue {
            state: Mutex::new(state),
            queued: Condvar::new(),
            drained: Condvar::new(),
            report: OnceLock::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: Vec<u8>) {
        let mut state = self.state();
        if state.bytes + line.len() > QUEUE_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.queued.notify_one();
    }

    /// Waits for a line and writes it. One write per line keeps lines whole in a pipe that processes share.
    fn write_next(&self, output: &mut impl Write) {
        let waited = self.queued.wait_while(self.state(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().unwrap_or_default();
        state.bytes -= line.len();
        state.writing_since = Some(Instant::now());
        drop(state);
        let is_written = output.write_all(&line).is_ok();
        let mut state = self.state();
        state.writing_since = None;
        state.dropped += u64::from(!is_written);
        if !state.lines.is_empty() {
            return;
        }
        self.drained.notify_all();
        if is_written
            && state.dropped > state.reported
            && let Some(report) = self.report.get()
        {
            let unreported = state.dropped - state.reported;
            state.reported = state.dropped;
            drop(state);
            report(unreported);
        }
    }

    fn flush(&self) {
        let began = Instant::now();
        let mut state = self.state();
        while state.writing_since.is_some() || !state.lines.is_empty() {
            let is_stalled =
                state.writing_since.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT);
            if is_stalled || began.elapsed() >= FLUSH_TIMEOUT {
                return;
            }
            state =
                self.drained.wait_timeout(state, BACKOFF).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn lines_that_do_not_fit_or_fail_are_counted_and_reported_once() {
        static REPORTED: AtomicU64 = AtomicU64::new(0);
        let queue = Queue::new();
        queue.report.set(|lines| _ = REPORTED.fetch_add(lines, Ordering::Relaxed)).unwrap();
        (0..7).for_each(|number| queue.push(vec![number; QUEUE_BYTES_MAX / 4]));
        assert_eq!(queue.state().dropped, 3);
        let mut full: &mut [u8] = &mut [];
        queue.write_next(&mut full);
        assert_eq!((queue.state().dropped, REPORTED.load(Ordering::Relaxed)), (4, 0));
        let mut output = Vec::new();
        (0..3).for_each(|_| queue.write_next(&mut output));
        queue.push(vec![9]);
        queue.write_next(&mut output);
        output.dedup();
        assert_eq!((output, REPORTED.load(Ordering::Relaxed)), (vec![1, 2, 3, 9], 4));
    }
}
