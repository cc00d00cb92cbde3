//! The state of the background tasks of a node or of a partition's leader, as `admin tasks` shows it.
//!
//! Tested below, and by `cluster_tests/tasks.rs` of `meridian-node`.

use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The error of a task that panicked. The message of the panic is left out, because it may quote an item.
const PANICKED: &str = "the task panicked and was restarted; see the log of the node";

/// How a task stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskStatus {
    pub name: &'static str,
    /// Which one of several, by the region, index or backup that it is for; empty where there is only one.
    pub about: String,
    pub state: TaskState,
    pub panics: u64,
    /// The age and the text of the most recent error, even if the task has recovered since.
    pub last_error: Option<(Duration, String)>,
}

/// What a task does now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskState {
    /// The replica here does not lead.
    Waits,
    Works,
    /// It is tried again.
    Fails {
        why: String,
        times: u32,
        since: Duration,
    },
    /// A node task has completed its work, or has none in this configuration.
    Finished,
}

#[derive(Debug, Clone)]
enum Entry {
    Waits,
    /// It works, and may have to go on by itself.
    Works {
        allows_sleep: bool,
    },
    Fails {
        why: String,
        times: u32,
        since: rt::Instant,
        is_panic: bool,
    },
}

#[derive(Debug)]
struct Row {
    /// A task that replaces another has a different number.
    number: u64,
    entry: Entry,
    panics: u64,
    last_error: Option<(rt::Instant, String)>,
    is_finished: bool,
    is_suspended: bool,
}

/// The rows by the name of the task and what it is about.
type Entries = BTreeMap<(&'static str, String), Row>;

/// The tasks of a node or of a partition.
#[derive(Debug, Default)]
pub struct TaskBoard(Mutex<Entries>);

impl TaskBoard {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes a task until the report is dropped.
    pub fn begin(self: &Arc<Self>, name: &'static str, about: impl ToString) -> Report {
        let id = (name, about.to_string());
        let mut entries = self.entries();
        // The one before may not have ended yet.
        let number = entries.get(&id).map_or(0, |row| row.number + 1);
        let row = Row {
            number,
            entry: Entry::Waits,
            panics: 0,
            last_error: None,
            is_finished: false,
            is_suspended: false,
        };
        entries.insert(id.clone(), row);
        drop(entries);
        Report { board: Arc::clone(self), id, number }
    }

    /// Suspends or resumes a task of the region's leader, so that a test can observe the states between its steps.
    pub fn set_suspended(&self, name: &'static str, is_suspended: bool) {
        let mut entries = self.entries();
        entries.get_mut(&(name, String::new())).expect("the task has started").is_suspended =
            is_suspended;
    }

    pub fn is_suspended(&self, name: &'static str) -> bool {
        self.entries().get(&(name, String::new())).is_some_and(|row| row.is_suspended)
    }

    /// Whether no task has anything to do before something is asked, stored or changed.
    pub fn can_sleep(&self) -> bool {
        self.entries().values().all(|row| matches!(row.entry, Entry::Works { allows_sleep: true }))
    }

    pub fn all(&self) -> Vec<TaskStatus> {
        let status = |((name, about), row): (&(&'static str, String), &Row)| TaskStatus {
            name,
            about: about.clone(),
            panics: row.panics,
            last_error: row.last_error.as_ref().map(|(at, why)| (at.elapsed(), why.clone())),
            state: match &row.entry {
                Entry::Waits | Entry::Works { .. } if row.is_finished => TaskState::Finished,
                Entry::Waits => TaskState::Waits,
                Entry::Works { .. } => TaskState::Works,
                Entry::Fails { why, times, since, .. } => {
                    let (why, times) = (why.clone(), *times);
                    TaskState::Fails { why, times, since: since.elapsed() }
                }
            },
        };
        self.entries().iter().map(status).collect()
    }
}

/// What one task says of itself.
pub struct Report {
    board: Arc<TaskBoard>,
    id: (&'static str, String),
    number: u64,
}

impl Report {
    fn note(&self, change: impl FnOnce(&mut Row)) {
        if let Some(row) = self.board.entries().get_mut(&self.id)
            && row.number == self.number
        {
            change(row);
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.id.0
    }

    pub fn is_suspended(&self) -> bool {
        self.board.is_suspended(self.id.0)
    }

    /// All is well: it works, or waits for the replica to lead.
    pub fn works(&self, leads: bool) {
        self.note(|row| {
            row.entry = if leads { Entry::Works { allows_sleep: true } } else { Entry::Waits }
        });
    }

    /// Shows a waiting task as working before its first result. A failure stays visible.
    pub(crate) fn begins(&self) {
        self.note(|row| {
            if matches!(row.entry, Entry::Waits) {
                row.entry = Entry::Works { allows_sleep: true };
            }
        });
    }

    /// All is well, and there is more to do.
    pub fn goes_on(&self) {
        self.note(|row| row.entry = Entry::Works { allows_sleep: false });
    }

    /// An attempt failed.
    pub fn fails(&self, why: impl ToString) {
        self.record_failure(why.to_string(), false);
    }

    fn record_failure(&self, why: String, is_panic: bool) {
        self.note(|row| {
            let (times, since) = match row.entry {
                Entry::Fails { times, since, .. } => (times, since),
                Entry::Waits | Entry::Works { .. } => (0, rt::now()),
            };
            row.last_error = Some((rt::now(), why.clone()));
            row.entry = Entry::Fails { why, times: times.saturating_add(1), since, is_panic };
        });
    }

    /// Records the outcome of one iteration of a node task.
    pub fn outcome(&self, outcome: Result<(), impl ToString>) {
        match outcome {
            Ok(()) => self.works(true),
            Err(why) => self.fails(why),
        }
    }

    /// Records a panic as a failed attempt.
    pub(crate) fn panicked(&self) {
        self.note(|row| row.panics += 1);
        self.record_failure(PANICKED.to_owned(), true);
    }

    /// Clears the failure of a panic, unless the task has reported its own state since.
    pub(crate) fn recovers(&self) {
        self.note(|row| {
            if matches!(row.entry, Entry::Fails { is_panic: true, .. }) {
                row.entry = Entry::Works { allows_sleep: false };
            }
        });
    }

    /// Marks a node task as finished. Its row stays after the report is dropped, and so does a failure.
    pub(crate) fn finishes(&self) {
        self.note(|row| row.is_finished = true);
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let mut entries = self.board.entries();
        if entries.get(&self.id).is_some_and(|row| row.number == self.number && !row.is_finished) {
            entries.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_shown_as_long_as_it_runs_with_its_last_error() {
        let board = Arc::new(TaskBoard::default());
        let state = || board.all().into_iter().map(|task| task.state).next();
        let report = board.begin("archive", 7);
        assert_eq!(state(), Some(TaskState::Waits));
        report.fails("no folder");
        report.fails("still no folder");
        let Some(TaskState::Fails { why, times, .. }) = state() else { panic!("it fails") };
        assert_eq!((why.as_str(), times), ("still no folder", 2));
        assert!(!board.can_sleep());
        report.goes_on();
        assert_eq!(state(), Some(TaskState::Works));
        assert!(!board.can_sleep());
        report.works(true);
        assert!(board.can_sleep());
        let next = board.begin("archive", 7);
        drop(report);
        assert_eq!(state(), Some(TaskState::Waits), "the next one has begun");
        drop(next);
        assert_eq!(state(), None);
    }
}
