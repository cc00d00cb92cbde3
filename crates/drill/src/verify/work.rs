//! Counts the partitions that the comparison of a table has found and completed, for its progress output.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, interval, interval_at};

use crate::cli::progress::Progress;

const BAR_INTERVAL: Duration = Duration::from_millis(200);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct PartitionProgress {
    passes: AtomicUsize,
    found: AtomicUsize,
    completed: AtomicUsize,
}

impl PartitionProgress {
    pub fn begin_pass(&self) {
        self.passes.fetch_add(1, Relaxed);
        self.found.store(0, Relaxed);
        self.completed.store(0, Relaxed);
    }

    pub fn add(&self, partitions: usize) {
        self.found.fetch_add(partitions, Relaxed);
    }

    pub fn complete_one(&self) {
        self.completed.fetch_add(1, Relaxed);
    }

    /// Shows the counts until `comparison` ends.
    pub async fn show_during<T>(
        &self,
        comparison: impl Future<Output = T>,
        progress: &Progress,
    ) -> T {
        let mut comparison = std::pin::pin!(comparison);
        let mut bar = interval(BAR_INTERVAL);
        let mut lines = interval_at(Instant::now() + LINE_INTERVAL, LINE_INTERVAL);
        loop {
            tokio::select! {
                result = &mut comparison => return result,
                _ = bar.tick() => progress.status(&self.to_string()),
                _ = lines.tick() => progress.log_status(),
            }
        }
    }
}

impl fmt::Display for PartitionProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of {} partitions compared",
            self.completed.load(Relaxed),
            self.found.load(Relaxed)
        )?;
        match self.passes.load(Relaxed) {
            0 | 1 => Ok(()),
            pass => write!(f, " in pass {pass}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pass_counts_from_zero() {
        let work = PartitionProgress::default();
        for expected in ["1 of 4 partitions compared", "1 of 4 partitions compared in pass 2"] {
            work.begin_pass();
            work.add(4);
            work.complete_one();
            assert_eq!(work.to_string(), expected);
        }
    }
}
