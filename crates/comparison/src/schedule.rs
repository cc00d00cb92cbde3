//! Decides which of a coordinator's comparisons is due, and keeps their last results.
//!
//! # Invariants
//!
//! - Due times derive from stored wall clock times, so a restart postpones nothing.
//! - The comparison that has been due the longest runs first, and one that fails waits behind the others.
//! - Requested comparisons take turns, so repeated requests starve none.
//! - Only a comparison that began after a request satisfies it.
//! - A comparison counts for a run only if it began after this process first heard of the run. No clock is involved.
//! - Item keys are never stored, because the file is not encrypted.
//!
//! Tested below.

use crate::shared::{SharedResults, shareable};
use meridian_replica::messages::comparison::{Difference, SharedResult, Subject, Summary};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

const FORMAT: u32 = 1;
/// The longest delay before the first comparison, and before the next one after a difference.
const SOON_MS: u64 = 3_600_000;
const BACKOFF_MS_MIN: u64 = 1_000;
const BACKOFF_MS_MAX: u64 = 600_000;
/// The number of runs that a node remembers. A forgotten run compares again.
const RUNS_MAX: usize = 64;
/// The maximum number of differences that one node reports.
pub const DIFFERENCES_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    records: Vec<(Subject, Record)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shared: Vec<(Subject, SharedResult)>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    /// When the last comparison completed, or else when this node became the coordinator.
    since_ms: u64,
    has_completed: bool,
    /// The number of operators' requests that are not yet satisfied.
    requests: u64,
    difference: Option<Difference>,
    #[serde(skip)]
    failure: Option<Failure>,
    /// The number of the latest run when the last completed comparison began.
    #[serde(skip)]
    run_number: u64,
    /// When the last attempt of this process ended, with or without success.
    #[serde(skip)]
    attempted_ms: Option<u64>,
}

/// An operator's run, which the node numbers from 1 in the order of arrival.
struct Run {
    id: u64,
    number: u64,
}

#[derive(Clone)]
struct Failure {
    error: String,
    at_ms: u64,
    backoff_ms: u64,
}

#[derive(Clone, Copy)]
pub struct Attempt {
    pub subject: Subject,
    requests: u64,
    run_number: u64,
}

pub struct Schedule {
    interval_ms: Option<u64>,
    records: BTreeMap<Subject, Record>,
    /// `None` until results are first shared or merged.
    shared: Option<SharedResults>,
    runs: VecDeque<Run>,
    is_unsaved: bool,
}

impl Schedule {
    pub fn new(interval: Option<Duration>) -> Self {
        let interval_ms = interval.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        Schedule {
            interval_ms,
            records: BTreeMap::new(),
            shared: None,
            runs: VecDeque::new(),
            is_unsaved: false,
        }
    }

    pub fn load(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Stored { format, records, shared } = serde_json::from_slice(bytes)?;
        if format != FORMAT {
            return Err(io::Error::other(format!("unknown format {format}")));
        }
        self.records = records.into_iter().collect();
        self.merge(shared);
        Ok(())
    }

    /// The stored form, if it has changed since the last call.
    pub fn take_unsaved(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.is_unsaved).then(|| {
            let mut records = Vec::from_iter(self.records.clone());
            records
                .iter_mut()
                .flat_map(|(_, record)| &mut record.difference)
                .for_each(Difference::remove_keys);
            let shared = self.shared();
            serde_json::to_vec(&Stored { format: FORMAT, records, shared })
                .expect("it contains no map")
        })
    }

    /// Sets the comparisons that this node coordinates.
    pub fn assign(&mut self, mut subjects: Vec<Subject>, now_ms: u64) {
        subjects.sort_unstable();
        if !self.records.keys().eq(&subjects) {
            self.records.retain(|subject, _| subjects.binary_search(subject).is_ok());
            for subject in subjects {
                self.records
                    .entry(subject)
                    .or_insert(Record { since_ms: now_ms, ..Record::default() });
            }
            self.is_unsaved = true;
        }
        // A clock that was ahead must not postpone anything.
        for record in self.records.values_mut() {
            self.is_unsaved |= record.since_ms > now_ms;
            record.since_ms = record.since_ms.min(now_ms);
            record.failure.take_if(|failure| failure.at_ms > now_ms);
        }
    }

    pub fn shared(&self) -> Vec<(Subject, SharedResult)> {
        self.shared.as_ref().map(SharedResults::to_vec).unwrap_or_default()
    }

    /// Adds the results that another node knows.
    pub fn merge(&mut self, results: Vec<(Subject, SharedResult)>) {
        for (subject, result) in results {
            self.is_unsaved |= self.shared.get_or_insert_default().merge(subject, result);
        }
    }

    /// Reconciles this node's results with the shared ones; see [`SharedResults::follow`] for `all`. A result of
    /// another coordinator is adopted, and its comparison becomes due immediately.
    pub fn share(&mut self, all: &[(Subject, Option<u64>)]) {
        let shared = self.shared.get_or_insert_default();
        self.is_unsaved |= shared.follow(all);
        for (subject, record) in &mut self.records {
            let own = record.difference.as_ref();
            match shared.get(subject) {
                None => self.is_unsaved |= shared.record(*subject, own),
                Some(known) if known.difference != shareable(own) => {
                    record.difference.clone_from(&known.difference);
                    record.requests = record.requests.saturating_add(1);
                    self.is_unsaved = true;
                }
                Some(_) => {}
            }
        }
    }

    pub fn request(&mut self, tables: Option<&[u64]>) {
        for (subject, record) in &mut self.records {
            if tables.is_none_or(|tables| tables.contains(&subject.table)) {
                record.requests = record.requests.saturating_add(1);
                record.failure = None;
                self.is_unsaved = true;
            }
        }
    }

    /// Requests the comparisons that a run still lacks, and returns those that it has.
    pub fn continue_run(&mut self, id: u64, tables: Option<&[u64]>) -> Vec<Subject> {
        let known = self.runs.iter().find(|run| run.id == id).map(|run| run.number);
        let number = known.unwrap_or(self.latest_run_number() + 1);
        if known.is_none() {
            if self.runs.len() == RUNS_MAX {
                self.runs.pop_front();
            }
            self.runs.push_back(Run { id, number });
            self.request(tables);
        }
        let mut compared = Vec::new();
        for (subject, record) in &mut self.records {
            if tables.is_some_and(|tables| !tables.contains(&subject.table)) {
                continue;
            }
            if record.run_number >= number {
                compared.push(*subject);
            } else if record.requests == 0 {
                record.requests = 1;
                self.is_unsaved = true;
            }
        }
        compared
    }

    fn latest_run_number(&self) -> u64 {
        self.runs.back().map_or(0, |run| run.number)
    }

    fn periodic_due_ms(&self, record: &Record) -> Option<u64> {
        let is_settled = record.has_completed && record.difference.is_none();
        let delay_ms = self.interval_ms.map(|ms| if is_settled { ms } else { ms.min(SOON_MS) })?;
        Some(record.since_ms.saturating_add(delay_ms))
    }

    pub fn next_due(&self, now_ms: u64) -> Option<Attempt> {
        let run_number = self.latest_run_number();
        let due = self.records.iter().filter_map(|(subject, record)| {
            let due_ms = match &record.failure {
                Some(failure) => failure.at_ms + failure.backoff_ms,
                None if record.requests > 0 => 0,
                None => self.periodic_due_ms(record)?,
            };
            let attempt = Attempt { subject: *subject, requests: record.requests, run_number };
            (due_ms <= now_ms).then_some(((due_ms, record.attempted_ms), attempt))
        });
        due.min_by_key(|(order, _)| *order).map(|(_, attempt)| attempt)
    }

    pub fn finish(
        &mut self,
        attempt: Attempt,
        outcome: Result<Option<Difference>, String>,
        now_ms: u64,
    ) {
        let Some(record) = self.records.get_mut(&attempt.subject) else { return };
        match outcome {
            Ok(difference) => {
                if let Some(shared) = &mut self.shared {
                    shared.record(attempt.subject, difference.as_ref());
                }
                let requests = record.requests.saturating_sub(attempt.requests);
                *record = Record {
                    since_ms: now_ms,
                    has_completed: true,
                    requests,
                    difference,
                    failure: None,
                    run_number: attempt.run_number,
                    attempted_ms: Some(now_ms),
                };
                self.is_unsaved = true;
            }
            Err(error) => {
                let doubled =
                    record.failure.as_ref().map_or(BACKOFF_MS_MIN, |last| last.backoff_ms * 2);
                let backoff_ms =
                    doubled.min(BACKOFF_MS_MAX).min(self.interval_ms.unwrap_or(u64::MAX));
                record.failure = Some(Failure { error, at_ms: now_ms, backoff_ms });
                record.attempted_ms = Some(now_ms);
            }
        }
    }

    pub fn summary(&self, now_ms: u64, with_keys: bool) -> Summary {
        let mut summary = Summary { shared: self.shared(), ..Summary::default() };
        let grace_ms = self.interval_ms.unwrap_or(0).max(SOON_MS);
        for (subject, record) in &self.records {
            let late_ms =
                self.periodic_due_ms(record).map_or(0, |due_ms| now_ms.saturating_sub(due_ms));
            summary.scheduled += 1;
            summary.completed += u64::from(record.has_completed);
            summary.pending += u64::from(record.requests > 0);
            summary.overdue += u64::from(late_ms > grace_ms);
            if let Some(failure) = &record.failure {
                summary.failure.get_or_insert_with(|| (*subject, failure.error.clone()));
            }
            summary.differences.extend(record.difference.clone().map(|found| (*subject, found)));
        }
        summary.differences.sort_by_key(|(subject, found)| (found.is_repaired(), subject.region));
        summary.differences.truncate(DIFFERENCES_MAX);
        if !with_keys {
            summary.differences.iter_mut().for_each(|(_, found)| found.remove_keys());
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_replica::messages::comparison::{Hex, ItemDifferences};

    const WEEK_MS: u64 = 168 * SOON_MS;

    fn subjects() -> Vec<Subject> {
        vec![
            Subject { table: 1, partition: 16, region: None },
            Subject { table: 2, partition: 17, region: Some(2) },
        ]
    }

    fn weekly(file: Option<&[u8]>, now_ms: u64) -> Schedule {
        let mut schedule = Schedule::new(Some(Duration::from_millis(WEEK_MS)));
        file.into_iter().for_each(|file| schedule.load(file).unwrap());
        schedule.assign(subjects(), now_ms);
        schedule
    }

    #[test]
    fn hourly_restarts_neither_postpone_nor_repeat_a_comparison() {
        let mut file = None;
        let mut runs = Vec::new();
        for hour in 0..200 {
            let mut schedule = weekly(file.as_deref(), hour * SOON_MS);
            if let Some(attempt) = schedule.next_due(hour * SOON_MS) {
                schedule.finish(attempt, Ok(None), hour * SOON_MS);
                runs.push((hour, attempt.subject.partition));
            }
            file = schedule.take_unsaved().or(file);
        }
        assert_eq!(runs, [(1, 16), (2, 17), (169, 16), (170, 17)]);
    }

    #[test]
    fn a_failing_comparison_blocks_no_other_and_becomes_overdue() {
        let mut schedule = weekly(None, 0);
        schedule.finish(schedule.next_due(SOON_MS).unwrap(), Err("down".into()), SOON_MS);
        let other = schedule.next_due(WEEK_MS).unwrap();
        assert_eq!(other.subject.partition, 17);
        schedule.finish(other, Ok(None), WEEK_MS);
        assert_eq!([1, 2].map(|weeks| schedule.summary(weeks * WEEK_MS, false).overdue), [0, 1]);
    }

    #[test]
    fn repeated_requests_starve_no_comparison() {
        for outcome in [Ok(None), Err("down".to_owned())] {
            let mut schedule = weekly(None, 0);
            let partitions = [1, 2, 3, 4].map(|now_ms| {
                schedule.request(None);
                let attempt = schedule.next_due(now_ms).unwrap();
                schedule.finish(attempt, outcome.clone(), now_ms);
                attempt.subject.partition
            });
            assert_eq!(partitions, [16, 17, 16, 17]);
        }
    }

    #[test]
    fn a_request_during_a_comparison_repeats_it() {
        let mut schedule = weekly(None, 0);
        schedule.request(Some(&[2]));
        let running = schedule.next_due(0).unwrap();
        schedule.request(Some(&[2]));
        schedule.finish(running, Ok(None), 0);
        schedule.finish(schedule.next_due(0).unwrap(), Ok(None), 0);
        assert!(schedule.next_due(0).is_none());
    }

    #[test]
    fn a_run_counts_only_comparisons_that_began_after_it() {
        let tables = Some([1].as_slice());
        let parent = subjects()[0];
        let child = Subject { partition: 20, ..parent };
        let mut schedule = weekly(None, 0);
        schedule.request(tables);
        let earlier = schedule.next_due(0).unwrap();
        assert!(schedule.continue_run(7, tables).is_empty());
        schedule.finish(earlier, Ok(None), 0);
        assert!(schedule.continue_run(7, tables).is_empty());

        // The partition splits while its request is pending.
        schedule.assign(vec![child], 0);
        assert!(schedule.continue_run(7, tables).is_empty());
        schedule.finish(schedule.next_due(0).unwrap(), Ok(None), 0);
        assert_eq!(schedule.continue_run(7, tables), [child]);
        assert!(schedule.next_due(0).is_none());

        let mut restarted = Schedule::new(None);
        restarted.load(&schedule.take_unsaved().unwrap()).unwrap();
        assert!(restarted.continue_run(7, tables).is_empty() && restarted.next_due(0).is_some());
        assert!(schedule.continue_run(8, tables).is_empty());
    }

    #[test]
    fn a_difference_outlasts_a_restart_a_move_and_a_split_until_it_is_compared_again() {
        let parent = subjects()[0];
        let found = Difference::Replicas(vec![vec![1, 2], vec![3]]);
        let mut first = weekly(None, 0);
        first.share(&[(parent, None)]);
        first.finish(first.next_due(SOON_MS).unwrap(), Ok(Some(found.clone())), SOON_MS);
        let stale = first.shared();

        let children = [20, 21].map(|partition| Subject { partition, ..parent });
        for (own, all) in [
            (parent, vec![(parent, None)]),
            (children[0], children.map(|child| (child, Some(parent.partition))).into()),
        ] {
            let mut other = Schedule::new(None);
            other.merge(stale.clone());
            let mut next = Schedule::new(None);
            next.load(&other.take_unsaved().unwrap()).unwrap();
            next.assign(vec![own], 0);
            next.share(&all);
            assert_eq!(next.summary(0, false).differences, [(own, found.clone())]);

            next.finish(next.next_due(0).unwrap(), Ok(None), 0);
            next.merge(stale.clone());
            next.share(&all);
            assert!(next.summary(0, false).differences.is_empty() && next.next_due(0).is_none());
            let open = next.shared().into_iter().filter(|(_, it)| it.difference.is_some());
            assert_eq!(open.count(), all.len() - 1, "the other child is not compared yet");
        }
    }

    #[test]
    fn the_file_matches_its_sample_and_contains_no_keys() {
        let sample = include_str!("../samples/comparisons-1.json").trim_end();
        let mut schedule = weekly(None, 0);
        let items =
            ItemDifferences { absent: 1, diverged: 2, repaired: 3, keys: vec![Hex(vec![7])] };
        for found in [Difference::Replicas(vec![vec![1, 2], vec![3]]), Difference::Items(items)] {
            schedule.finish(schedule.next_due(SOON_MS).unwrap(), Ok(Some(found)), SOON_MS);
        }
        assert_eq!(String::from_utf8(schedule.take_unsaved().unwrap()).unwrap(), sample);
        assert_eq!(
            weekly(Some(sample.as_bytes()), SOON_MS).summary(0, true),
            schedule.summary(0, false)
        );
    }
}
