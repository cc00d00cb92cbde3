//! The writer of the node's log, which is a thread, or a task in a simulation.
//!
//! Tested by the group tests and by every simulation seed.

use super::backlog::Backlog;
use super::batching::Batching;
use super::{Job, LogOptions, LogUsage, SyncTimer};
use meridian_runtime as rt;
use meridian_storage::{Location, LogRecord, SegmentedLog, StorageError};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::mpsc;

pub(super) struct Writer {
    log: SegmentedLog,
    options: LogOptions,
    queue: mpsc::Receiver<Job>,
    backlog: Backlog,
    /// The jobs of the current sync.
    jobs: Vec<Job>,
    batching: Batching,
    usage: Arc<Mutex<LogUsage>>,
    timer: Arc<SyncTimer>,
}

/// The result of an append, and the work that remains after the sync.
struct AppendedRecords {
    locations: Vec<Location>,
    trims: bool,
    /// Whether the groups that pin the oldest segment may have changed. Finding them takes time for each group.
    may_change_pins: bool,
}

impl Writer {
    pub(super) fn start(
        log: SegmentedLog,
        options: LogOptions,
        queue: mpsc::Receiver<Job>,
        usage: Arc<Mutex<LogUsage>>,
        timer: Arc<SyncTimer>,
    ) {
        let backlog = Backlog::default();
        let jobs = Vec::new();
        let batching = Batching::new();
        let writer = Writer { log, options, queue, backlog, jobs, batching, usage, timer };
        if writer.options.simulated_sync.is_some() {
            rt::spawn(writer.run_task());
        } else {
            std::thread::Builder::new()
                .name("raft-log".into())
                .spawn(move || writer.run_thread())
                .expect("a thread for the log starts at process start");
        }
    }

    fn run_thread(mut self) {
        let sync_seconds = metrics::histogram!("meridian_log_sync_seconds");
        loop {
            if self.backlog.is_empty() && self.queue.is_empty() {
                let Some(first) = self.queue.blocking_recv() else { return };
                self.backlog.push(first);
                self.batching.run_before_ready_tasks(|| ());
            }
            let started = Instant::now();
            let result = self.append().and_then(|written| self.make_durable(written));
            sync_seconds.record(started.elapsed());
            let Some(complete) = self.completion(result) else { return };
            self.batching.run_before_ready_tasks(complete);
        }
    }

    async fn run_task(mut self) {
        loop {
            if self.backlog.is_empty() {
                let Some(first) = self.queue.recv().await else { return };
                self.backlog.push(first);
            }
            let written = self.append();
            if let Some(duration) = &self.options.simulated_sync {
                rt::sleep(duration()).await;
            }
            let result = written.and_then(|written| self.make_durable(written));
            let Some(complete) = self.completion(result) else { return };
            complete();
        }
    }

    fn append(&mut self) -> Result<AppendedRecords, StorageError> {
        let last_sync = self.timer.times().last;
        self.jobs = self.backlog.next_sync(|| self.queue.try_recv().ok(), rt::now(), last_sync);
        self.timer.begin();
        let mut records = Vec::with_capacity(2 * self.jobs.len());
        for job in &mut self.jobs {
            job.count = job.records.len();
            records.append(&mut job.records);
        }
        self.batching.note(records.iter().filter_map(|record| match record {
            LogRecord::Entry { group, .. } => Some(*group),
            _ => None,
        }));
        let allows_trim =
            |r: &LogRecord| matches!(r, LogRecord::Purge { .. } | LogRecord::Forget { .. });
        let trims = records.is_empty() || records.iter().any(allows_trim);
        let truncates = records.iter().any(|r| matches!(r, LogRecord::Truncate { .. }));
        let segments = self.log.segments();
        let locations = self.log.append(&records)?;
        let may_change_pins = trims || truncates || self.log.segments() != segments;
        Ok(AppendedRecords { locations, trims, may_change_pins })
    }

    fn make_durable(&mut self, written: AppendedRecords) -> Result<Vec<Location>, StorageError> {
        if self.jobs.iter().any(|job| job.durable) {
            self.log.sync()?;
        }
        if written.trims {
            self.log.trim()?;
        }
        let mut usage = self.usage.lock().expect("the lock is not poisoned");
        if written.may_change_pins {
            *usage = LogUsage::of(&self.log);
        } else {
            usage.bytes = self.log.disk_bytes();
            usage.plain_bytes = self.log.plain_bytes();
        }
        Ok(written.locations)
    }

    /// Returns the function that completes the current jobs. After an error it fails them, and the writer must stop.
    fn completion(
        &mut self,
        result: Result<Vec<Location>, StorageError>,
    ) -> Option<impl FnOnce() + Send + use<>> {
        let jobs = std::mem::take(&mut self.jobs);
        self.timer.end(jobs.iter().any(|job| job.durable && job.count > 0));
        match result {
            Ok(locations) => Some(move || finish(jobs, &locations)),
            Err(error) => {
                let error = Arc::new(error);
                jobs.into_iter().for_each(|job| (job.done)(Err(&error)));
                (self.options.fatal)(format!("the Raft log cannot be written: {error}"));
                None
            }
        }
    }
}

fn finish(jobs: Vec<Job>, locations: &[Location]) {
    debug_assert_eq!(
        jobs.iter().map(|job| job.count).sum::<usize>(),
        locations.len(),
        "every record must have a location"
    );
    let mut rest = locations;
    for job in jobs {
        let (job_locations, others) = rest.split_at(job.count.min(rest.len()));
        rest = others;
        (job.done)(Ok(job_locations));
    }
}
