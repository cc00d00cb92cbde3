//! The state of the background tasks of a node or of a partition's leader, as `admin tasks` shows it.
//!
//! Tested below, and by `cluster_tests/tasks.rs` of `meridian-node`.

use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// How long a task may wait for the global state before it is shown as failing.
const GLOBAL_STATE_WAIT_S_MAX: u64 = 10;

/// A panic that follows the previous one within this time continues a series.
const PANIC_SERIES_GAP: Duration = Duration::from_mins(5);

/// The error of a task that panicked. The message of the panic is left out, because it may quote an item.
pub(crate) const PANICKED: &str = "the task panicked and was restarted; see the log of the node";

/// The status of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskStatus {
    pub name: &'static str,
    /// The region, index or backup that distinguishes this task from others of its name; empty if there are no others.
    pub about: String,
    pub state: TaskState,
    pub panics: u64,
    /// The length of the current series of panics. Unlike a failure, it outlasts the successes between them.
    pub recent_panics: u32,
    /// For how long the task has been preparing, if it has announced that and has not become effective yet.
    pub preparing_for: Option<Duration>,
    /// The age and the text of the most recent error, even if the task has recovered since.
    pub last_error: Option<(Duration, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskState {
    /// The local replica does not lead.
    Idle,
    Running,
    /// The last attempt has failed, and the task is being retried.
    Failing {
        error: String,
        attempts: u32,
        since: Duration,
    },
    /// A node task has completed its work, or has none in this configuration.
    Finished,
}

#[derive(Debug, Clone)]
enum Entry {
    Idle,
    /// The task is running. Without `allows_sleep`, it has pending work that keeps the partition awake.
    Running {
        allows_sleep: bool,
    },
    Failing {
        error: String,
        attempts: u32,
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
    /// The time of the last panic, and the length of its series.
    panic_series: Option<(rt::Instant, u32)>,
    preparing_since: Option<rt::Instant>,
    last_error: Option<(rt::Instant, String)>,
    is_finished: bool,
    is_suspended: bool,
}

impl Row {
    fn recent_panics(&self) -> u32 {
        match self.panic_series {
            Some((last, length)) if last.elapsed() < PANIC_SERIES_GAP => length,
            Some(_) | None => 0,
        }
    }

    fn is_irregular(&self) -> bool {
        matches!(self.entry, Entry::Failing { .. })
            || self.recent_panics() > 0
            || self.preparing_since.is_some()
    }
}

/// The rows, by the name and the subject of their task.
type Entries = BTreeMap<(&'static str, String), Row>;

/// The tasks of a node or of a partition.
#[derive(Debug, Default)]
pub struct TaskBoard(Mutex<Entries>);

impl TaskBoard {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Lists a task until the returned reporter is dropped.
    pub fn begin(self: &Arc<Self>, name: &'static str, about: impl ToString) -> TaskReporter {
        let id = (name, about.to_string());
        let mut entries = self.entries();
        // The previous task with this id may not have ended yet.
        let number = entries.get(&id).map_or(0, |row| row.number + 1);
        let row = Row {
            number,
            entry: Entry::Idle,
            panics: 0,
            panic_series: None,
            preparing_since: None,
            last_error: None,
            is_finished: false,
            is_suspended: false,
        };
        entries.insert(id.clone(), row);
        drop(entries);
        TaskReporter { board: Arc::clone(self), id, number }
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

    /// Whether no task has work until a request arrives or the state changes.
    pub fn can_sleep(&self) -> bool {
        self.entries()
            .values()
            .all(|row| matches!(row.entry, Entry::Running { allows_sleep: true }))
    }

    pub fn all(&self) -> Vec<TaskStatus> {
        self.select(|_| true)
    }

    /// The tasks that are failing or preparing, or have panicked recently.
    pub(crate) fn irregular(&self) -> Vec<TaskStatus> {
        self.select(Row::is_irregular)
    }

    fn select(&self, is_selected: fn(&Row) -> bool) -> Vec<TaskStatus> {
        let status = |((name, about), row): (&(&'static str, String), &Row)| TaskStatus {
            name,
            about: about.clone(),
            panics: row.panics,
            recent_panics: row.recent_panics(),
            preparing_for: row.preparing_since.map(|since| since.elapsed()),
            last_error: row.last_error.as_ref().map(|(at, error)| (at.elapsed(), error.clone())),
            state: match &row.entry {
                Entry::Idle | Entry::Running { .. } if row.is_finished => TaskState::Finished,
                Entry::Idle => TaskState::Idle,
                Entry::Running { .. } => TaskState::Running,
                Entry::Failing { error, attempts, since, .. } => {
                    let error = error.clone();
                    let attempts = *attempts;
                    TaskState::Failing { error, attempts, since: since.elapsed() }
                }
            },
        };
        self.entries().iter().filter(|(_, row)| is_selected(row)).map(status).collect()
    }
}

/// The handle through which a task reports its state.
pub struct TaskReporter {
    board: Arc<TaskBoard>,
    id: (&'static str, String),
    number: u64,
}

impl TaskReporter {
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

    /// Reports a success. The task is running if `leads` is true, and otherwise idle.
    pub fn record_success(&self, leads: bool) {
        self.note(|row| {
            row.entry = if leads { Entry::Running { allows_sleep: true } } else { Entry::Idle }
        });
    }

    /// Shows an idle task as running before its first result. A failure stays visible.
    pub(crate) fn record_start(&self) {
        self.note(|row| {
            if matches!(row.entry, Entry::Idle) {
                row.entry = Entry::Running { allows_sleep: true };
            }
        });
    }

    /// Reports that the task has no effect until [`TaskReporter::record_prepared`], even if it does not fail.
    pub fn record_preparing(&self) {
        self.note(|row| row.preparing_since = Some(rt::now()));
    }

    pub fn record_prepared(&self) {
        self.note(|row| row.preparing_since = None);
    }

    /// Reports a success after which more work is pending.
    pub fn record_pending_work(&self) {
        self.note(|row| row.entry = Entry::Running { allows_sleep: false });
    }

    /// Reports that the task is waiting for the global state. A long wait counts as a failure, so that the operator sees it.
    pub(crate) fn record_wait_for_global_state(&self, waited: Duration) {
        if waited.as_secs() < GLOBAL_STATE_WAIT_S_MAX {
            self.record_pending_work();
        } else {
            self.record_failure("this node has not received the global state; check that a majority of the regions is reachable");
        }
    }

    /// Reports a failed attempt.
    pub fn record_failure(&self, error: impl ToString) {
        self.record_error(error.to_string(), false);
    }

    fn record_error(&self, error: String, is_panic: bool) {
        self.note(|row| {
            let (attempts, since) = match row.entry {
                Entry::Failing { attempts, since, .. } => (attempts, since),
                Entry::Idle | Entry::Running { .. } => (0, rt::now()),
            };
            row.last_error = Some((rt::now(), error.clone()));
            row.entry =
                Entry::Failing { error, attempts: attempts.saturating_add(1), since, is_panic };
        });
    }

    /// Records the outcome of one iteration of a node task.
    pub fn record_outcome(&self, outcome: Result<(), impl ToString>) {
        match outcome {
            Ok(()) => self.record_success(true),
            Err(error) => self.record_failure(error),
        }
    }

    /// Records a panic as a failed attempt.
    pub(crate) fn record_panic(&self) {
        self.note(|row| {
            row.panics += 1;
            row.panic_series = Some((rt::now(), row.recent_panics().saturating_add(1)));
        });
        self.record_error(PANICKED.to_owned(), true);
    }

    /// Clears the failure of a panic, unless the task has reported its own state since.
    pub(crate) fn record_recovery(&self) {
        self.note(|row| {
            if matches!(row.entry, Entry::Failing { is_panic: true, .. }) {
                row.entry = Entry::Running { allows_sleep: false };
            }
        });
    }

    /// Marks a node task as finished. Its row, including any failure, stays after the reporter is dropped.
    pub(crate) fn record_finish(&self) {
        self.note(|row| row.is_finished = true);
    }
}

impl Drop for TaskReporter {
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
        assert_eq!(state(), Some(TaskState::Idle));
        report.record_failure("no folder");
        report.record_failure("still no folder");
        let Some(TaskState::Failing { error, attempts, .. }) = state() else { panic!("it fails") };
        assert_eq!((error.as_str(), attempts), ("still no folder", 2));
        assert!(!board.can_sleep());
        report.record_pending_work();
        assert_eq!(state(), Some(TaskState::Running));
        assert!(!board.can_sleep());
        report.record_success(true);
        assert!(board.can_sleep());
        let next = board.begin("archive", 7);
        drop(report);
        assert_eq!(state(), Some(TaskState::Idle), "the next one has begun");
        drop(next);
        assert_eq!(state(), None);
    }
}
