//! Chooses the jobs of each sync, so that a small write does not wait for many megabytes of a bulk load.
//!
//! # Invariants
//!
//! - A job overtakes only jobs of other groups, and a job without records overtakes none.
//! - Each sync includes the oldest job, so bulk work always progresses.
//!
//! Tested below.

use super::Job;
use meridian_runtime as rt;
use meridian_storage::LogRecord;
use std::collections::BTreeSet;
use std::time::Duration;

/// Jobs that are considered for one sync.
const JOBS_MAX: usize = 4096;
/// A job with more bytes of entries is bulk work.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// While there are small jobs, a sync takes no further bulk job once its bulk jobs have this many bytes.
const BULK_BYTES_MAX: usize = 256 << 10;
/// The bound grows with the time of a sync, so that it allows this rate on a disk with a high latency.
const BULK_BYTES_PER_MS: usize = 64 << 10;
/// How long after a small job the syncs are kept short, in expectation of the next small job.
const SMALL_JOBS_EXPECTED: Duration = Duration::from_secs(1);

/// The jobs that have left the queue and are not written yet.
#[derive(Default)]
pub(super) struct Backlog {
    jobs: Vec<Job>,
    small_job_at: Option<rt::Instant>,
}

fn entry_bytes(job: &Job) -> usize {
    let bytes = |record: &LogRecord| match record {
        LogRecord::Entry { payload, .. } => payload.len(),
        _ => 0,
    };
    job.records.iter().map(bytes).sum()
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn push(&mut self, job: Job) {
        self.jobs.push(job);
    }

    /// Adds the jobs that `queued` returns, and takes those of the next sync.
    pub(super) fn next_sync(
        &mut self,
        queued: impl FnMut() -> Option<Job>,
        now: rt::Instant,
        last_sync: Duration,
    ) -> Vec<Job> {
        let sync_ms = usize::try_from(last_sync.as_millis()).unwrap_or(usize::MAX);
        let bulk_bytes_max = BULK_BYTES_MAX.max(sync_ms.saturating_mul(BULK_BYTES_PER_MS));
        let free_slots = JOBS_MAX.saturating_sub(self.jobs.len());
        self.jobs.extend(std::iter::from_fn(queued).take(free_slots));
        if self.jobs.iter().any(|job| (1..=SMALL_BYTES_MAX).contains(&entry_bytes(job))) {
            self.small_job_at = Some(now);
        }
        let is_bounded = self.small_job_at.is_some_and(|at| now < at + SMALL_JOBS_EXPECTED);
        let mut bulk_bytes = 0;
        let mut postponed = BTreeSet::new();
        let is_taken = |job: &mut Job| {
            let Some(group) = job.records.first().map(LogRecord::group) else {
                return postponed.is_empty();
            };
            let bytes =
                Some(entry_bytes(job)).filter(|bytes| is_bounded && *bytes > SMALL_BYTES_MAX);
            if postponed.contains(&group) || bytes.is_some() && bulk_bytes >= bulk_bytes_max {
                postponed.insert(group);
                return false;
            }
            bulk_bytes += bytes.unwrap_or(0);
            true
        };
        let taken: Vec<Job> = self.jobs.extract_if(.., is_taken).collect();
        debug_assert!(!taken.is_empty() || self.jobs.is_empty(), "a sync must make progress");
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The syncs of jobs with these groups and sizes, as positions in the list. A size of 0 stands for no record.
    fn syncs(
        backlog: &mut Backlog,
        jobs: &[(u64, usize)],
        now: rt::Instant,
        sync_ms: u64,
    ) -> Vec<Vec<usize>> {
        let mut jobs = jobs.iter().enumerate().map(|(count, &(group, bytes))| {
            let entry = LogRecord::Entry { group, index: 0, term: 0, payload: vec![0; bytes] };
            let records = if bytes == 0 { Vec::new() } else { vec![entry] };
            Job { records, count, durable: true, done: Box::new(|_| ()) }
        });
        let next = || {
            backlog
                .next_sync(|| jobs.next(), now, Duration::from_millis(sync_ms))
                .iter()
                .map(|job| job.count)
                .collect()
        };
        std::iter::repeat_with(next).take_while(|sync: &Vec<usize>| !sync.is_empty()).collect()
    }

    #[test]
    fn small_jobs_overtake_only_the_bulk_jobs_of_other_groups() {
        let mut backlog = Backlog::default();
        let now = rt::now();
        let bulk = BULK_BYTES_MAX;
        let jobs = [(1, bulk), (2, bulk), (2, 10), (3, 10), (4, bulk), (0, 0), (1, 10)];
        assert_eq!(syncs(&mut backlog, &jobs, now, 1), [vec![0, 3, 6], vec![1, 2], vec![4, 5]]);

        let load = [(1, bulk), (2, bulk)];
        assert_eq!(syncs(&mut backlog, &load, now, 1), [[0], [1]], "more small jobs may follow");
        assert_eq!(syncs(&mut backlog, &load, now, 20), [[0, 1]], "the disk has a high latency");
        assert_eq!(syncs(&mut backlog, &load, now + SMALL_JOBS_EXPECTED, 1), [[0, 1]]);
    }
}
