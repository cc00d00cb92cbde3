//! The result of a run: its violations, a hash of its history, and its activity counters.

use crate::partition::bug::Bug;
use crate::partition::recorder::{Counts, Record};
use crate::violation::Violation;
use meridian_checker::{Call, Reply};
use meridian_partition::{ApplyOutcome, Command};
use std::fmt;
use std::fmt::Write as _;
use xxhash_rust::xxh64::Xxh64;

/// The result of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    pub bug: Option<Bug>,
    /// Empty for a run that passed.
    pub violations: Vec<Violation>,
    /// Two runs with the same history have the same hash.
    pub history_hash: u64,
    pub activity: Activity,
}

/// The activity counters of one or more runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Activity {
    pub acknowledged: u64,
    pub refused: u64,
    pub reads: u64,
    /// Calls that certainly had no effect.
    pub failed: u64,
    /// Calls without a response.
    pub unknown: u64,
    pub entries: u64,
    /// Incarnations of the pipeline.
    pub incarnations: u64,
    /// Decisions that the fence refused.
    pub fenced: u64,
    pub counts: Counts,
}

impl Outcome {
    pub(crate) fn of(seed: u64, bug: Option<Bug>, record: Record) -> Outcome {
        let activity = Activity::of(&record);
        let mut hash = Xxh64::new(0);
        let mut text = String::new();
        for calls in &record.histories.keys {
            // Writing to a String cannot fail.
            let _ = write!(text, "{calls:?}");
        }
        for (index, applied) in &record.entries {
            let _ = write!(text, "{index} {applied:?}");
        }
        let _ = write!(text, "{:?} {:?} {activity:?}", record.states, record.violations);
        hash.update(text.as_bytes());
        let violations = record.violations;
        let history_hash = hash.digest();
        Outcome { seed, bug, violations, history_hash, activity }
    }

    /// Whether no property was violated.
    pub fn is_good(&self) -> bool {
        self.violations.is_empty()
    }

    /// True when one of these properties was violated.
    pub fn violates(&self, properties: &[&str]) -> bool {
        self.violations.iter().any(|violation| properties.contains(&violation.property))
    }
}

impl Activity {
    fn of(record: &Record) -> Activity {
        let mut activity = Activity { counts: record.counts, ..Activity::default() };
        for operation in record.histories.keys.iter().flatten() {
            match (operation.call, operation.reply) {
                (_, Reply::Done) => activity.acknowledged += 1,
                (_, Reply::Refused(_)) => activity.refused += 1,
                (_, Reply::Got(_)) => activity.reads += 1,
                (Call::Get | Call::Put(_) | Call::PutIf { .. }, Reply::Failed) => {
                    activity.failed += 1;
                }
                (_, Reply::Unknown) => activity.unknown += 1,
            }
        }
        activity.entries = record.entries.len() as u64;
        for (_, command, outcome) in record.commands() {
            match command {
                Command::Begin { .. } => activity.incarnations += 1,
                Command::Batch(_) => activity.fenced += u64::from(outcome == ApplyOutcome::Fenced),
            }
        }
        activity
    }

    pub fn add(&mut self, other: &Activity) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.reads += other.reads;
        self.failed += other.failed;
        self.unknown += other.unknown;
        self.entries += other.entries;
        self.incarnations += other.incarnations;
        self.fenced += other.fenced;
        let total = &mut self.counts;
        let added = &other.counts;
        total.crashes += added.crashes;
        total.power_losses += added.power_losses;
        total.cuts += added.cuts;
        total.pauses += added.pauses;
        total.installs += added.installs;
        total.releases += added.releases;
        total.handovers += added.handovers;
        total.rebuilds += added.rebuilds;
        total.damages += added.damages;
        total.sleeps += added.sleeps;
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { crashes, power_losses, cuts, pauses, installs, releases, .. } = self.counts;
        let Counts { handovers, rebuilds, damages, sleeps, .. } = self.counts;
        writeln!(
            f,
            "calls: {} writes acknowledged, {} conditions refused, {} reads, {} failed, {} unknown",
            self.acknowledged, self.refused, self.reads, self.failed, self.unknown
        )?;
        writeln!(
            f,
            "log: {} entries, {} incarnations, {} decisions fenced, {installs} snapshots installed",
            self.entries, self.incarnations, self.fenced
        )?;
        write!(
            f,
            "faults: {crashes} crashes ({power_losses} power losses), {cuts} cuts, {pauses} pauses, \
             {releases} purges, {handovers} handovers, {damages} damaged engines, {rebuilds} rebuilds, \
             {sleeps} naps"
        )
    }
}
