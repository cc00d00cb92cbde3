//! The timeline of a run, its coverage and its violations.

use crate::cluster::plan::Step;
use crate::cluster::record::coverage::Coverage;
use crate::cluster::record::event::Event;
use crate::cluster::record::phases;
use crate::cluster::world::World;
use crate::environment::clock::BEGIN_MS;
use crate::environment::lifeline::node_of;
use crate::violation::Violation;
use meridian_admin::backend::AdminCall;
use meridian_runtime as rt;
use meridian_runtime::Process;
use meridian_wire::Operation;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

/// How many of the latest faults and operator actions a failing seed shows.
const ACTIONS_SHOWN: usize = 60;
/// How many of the nodes' latest warnings a failing seed shows.
const WARNINGS_SHOWN: usize = 25;

#[derive(Default)]
struct Entries {
    coverage: Coverage,
    /// The numbers of the steps that began before the first violation.
    begun_steps: BTreeSet<usize>,
    /// Each line, and whether a node logged it. The timeline ends at the first violation.
    timeline: Vec<(String, bool)>,
    violations: Vec<Violation>,
    /// What each part of the simulation last waited for.
    waiting: BTreeMap<&'static str, String>,
    /// Processes that may fail, because of a fault that was injected into them.
    allowed_to_fail: BTreeSet<Process>,
    /// Nodes whose processes may fail until a time.
    allowed_to_fail_until: BTreeMap<u64, rt::Instant>,
}

pub struct Journal {
    started: rt::Instant,
    /// Whether each line is printed as soon as it is recorded.
    is_verbose: bool,
    entries: Mutex<Entries>,
    /// The cluster whose phases are paired with the faults.
    pub world: OnceLock<Weak<World>>,
}

impl Journal {
    pub fn new(is_verbose: bool) -> Journal {
        Journal {
            started: rt::now(),
            is_verbose,
            entries: Mutex::default(),
            world: OnceLock::new(),
        }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().expect("the lock is not poisoned")
    }

    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// What a correct wall clock shows, ms since the Unix epoch.
    pub fn true_time_ms(&self) -> u64 {
        BEGIN_MS + self.elapsed_ms()
    }

    fn line(&self, text: impl Display) -> String {
        let ms = self.elapsed_ms();
        let line = format!("{:4}.{:03} {text}", ms / 1000, ms % 1000);
        if self.is_verbose {
            eprintln!("{line}");
        }
        line
    }

    fn push(&self, line: String, is_log: bool) {
        let mut entries = self.entries();
        if entries.violations.is_empty() {
            entries.timeline.push((line, is_log));
        }
    }

    /// Adds something that the simulation did to the timeline.
    pub fn note(&self, text: impl Display) {
        self.push(self.line(text), false);
    }

    /// Takes a log line of a node. Only warnings and errors enter the timeline.
    pub fn log(&self, text: impl Display, is_warning: bool) {
        let line = self.line(text);
        if is_warning {
            self.push(line, true);
        }
    }

    pub fn count(&self, event: Event) {
        *self.entries().coverage.counts.entry(event).or_default() += 1;
    }

    pub fn count_operation(&self, operation: Operation) {
        self.entries().coverage.operations.insert(operation.name().to_owned());
    }

    pub fn count_admin_call(&self, call: &AdminCall) {
        self.entries().coverage.admin_calls.insert(call.variant_name().to_owned());
    }

    pub fn count_pair(&self, fault: Event, phase: String) {
        self.entries().coverage.pairs.entry(phase).or_default().insert(fault);
    }

    pub fn begin_step(&self, step: &Step) {
        self.note(step);
        let mut entries = self.entries();
        if entries.violations.is_empty() {
            entries.begun_steps.insert(step.number);
        }
    }

    pub fn begun_steps(&self) -> BTreeSet<usize> {
        self.entries().begun_steps.clone()
    }

    pub fn coverage(&self) -> Coverage {
        Coverage { seeds: 1, virtual_ms: self.elapsed_ms(), ..self.entries().coverage.clone() }
    }

    /// Counts an event and adds it to the timeline.
    pub fn event(&self, event: Event, detail: impl Display) {
        self.count(event);
        if let Some(world) = self.world.get().filter(|_| event.is_fault()).and_then(Weak::upgrade) {
            phases::current(&world).into_iter().for_each(|phase| self.count_pair(event, phase));
        }
        self.note(format_args!("{event:?}: {detail}"));
    }

    pub fn violation(&self, property: &'static str, detail: String) {
        self.note(format_args!("VIOLATED {property}"));
        self.entries().violations.push(Violation { property, detail });
    }

    pub fn is_violated(&self) -> bool {
        !self.entries().violations.is_empty()
    }

    /// Records what a part of the simulation waits for, or that it has stopped waiting.
    pub fn set_waiting(&self, who: &'static str, what: Option<String>) {
        match what {
            Some(what) => self.entries().waiting.insert(who, what),
            None => self.entries().waiting.remove(who),
        };
    }

    pub fn waiting(&self) -> String {
        let entries = self.entries();
        let all = entries.waiting.iter().map(|(who, what)| format!("{who}: {what}"));
        all.collect::<Vec<_>>().join("; ")
    }

    /// Allows a process to log errors and to exit.
    pub fn allow_failure(&self, process: Process) {
        self.entries().allowed_to_fail.insert(process);
    }

    /// Allows the processes of a node to log errors and to exit for a while.
    pub fn allow_failure_for(&self, node: u64, duration: Duration) {
        let mut entries = self.entries();
        let end = rt::now() + duration;
        let until = entries.allowed_to_fail_until.entry(node).or_insert(end);
        *until = end.max(*until);
    }

    pub fn is_failure_allowed(&self, process: Process) -> bool {
        let entries = self.entries();
        let until = entries.allowed_to_fail_until.get(&node_of(process));
        entries.allowed_to_fail.contains(&process) || until.is_some_and(|until| rt::now() <= *until)
    }

    pub fn has_occurred(&self, event: Event) -> bool {
        self.entries().coverage.counts.contains_key(&event)
    }

    pub fn counts(&self) -> BTreeMap<Event, u64> {
        self.entries().coverage.counts.clone()
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.entries().violations.clone()
    }

    /// The last events before the first violation.
    pub fn timeline(&self) -> Vec<String> {
        let mut actions = 0..ACTIONS_SHOWN;
        let mut warnings = 0..WARNINGS_SHOWN;
        let entries = self.entries();
        let newest_first = entries.timeline.iter().rev().filter(|(_, is_log)| {
            if *is_log { warnings.next().is_some() } else { actions.next().is_some() }
        });
        let mut lines: Vec<String> = newest_first.map(|(line, _)| line.clone()).collect();
        lines.reverse();
        lines
    }
}
