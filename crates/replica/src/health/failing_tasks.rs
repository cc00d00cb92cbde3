//! Decides which background tasks of a node need an operator, for the status and the metrics.
//!
//! # Invariants
//!
//! - A task that has a finding of its own is not reported again for its errors.
//! - A task name is reported once, however many partitions run the task.
//!
//! Tested below, and by `cluster_tests/tasks.rs` of `meridian-node`.

use crate::context::NodeContext;
use crate::messages::control::TaskFailure;
use crate::tasks::task_board::{PANICKED, TaskState, TaskStatus};
use std::collections::BTreeMap;
use std::time::Duration;

/// The task that archives a partition for point-in-time recovery.
const ARCHIVER: &str = "archive";
const ARCHIVE_TASKS: [&str; 4] = [ARCHIVER, "archive audit", "backup", "backup plans"];
/// The errors of these tasks appear in the findings about deletions, triggers, disks and the replication lag.
const REPORTED_ELSEWHERE: [&str; 4] = ["delete table", "deliver to", "disk space", "replicate to"];
/// The consecutive failures or panics after which a task is reported. Fewer are usual during a change of leaders.
const FAILURES_MIN: u32 = 3;
/// How long a task other than those of the archive may keep failing. It outlasts elections, restarts and splits.
const FAILING_TIME_MAX: Duration = Duration::from_mins(5);
/// A failure is outdated after this time plus three of the task's average intervals between failures.
const RETRY_TOLERANCE: Duration = Duration::from_secs(10);
/// How long an archiver may take to store or find the first base backup of its partition.
const PREPARATION_MINUTES_MAX: u64 = 30;
const ERROR_CHARACTERS_MAX: usize = 500;

/// What is wrong with the tasks of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TaskFindings {
    /// Why the node cannot archive or back up.
    pub archive_failure: Option<String>,
    /// The partitions whose archiving cannot begin, or is late to begin.
    pub unarchived_partitions: u32,
    pub failures: Vec<TaskFailure>,
}

pub fn find(node: &NodeContext) -> TaskFindings {
    let mut tasks = node.tasks.irregular();
    for hosted in node.hosting.partitions() {
        tasks.extend(hosted.tasks.irregular());
    }
    judge(&tasks)
}

fn judge(tasks: &[TaskStatus]) -> TaskFindings {
    let unarchived = tasks.iter().filter(|task| is_unarchived(task)).count();
    let mut archive_failure = longest_archive_error(tasks);
    let is_archive_failing = archive_failure.is_some();
    if archive_failure.is_none() && unarchived > 0 {
        archive_failure = Some(format!(
            "point-in-time recovery has not begun after {PREPARATION_MINUTES_MAX} minutes in {unarchived} of its \
             partitions"
        ));
    }
    let mut failures = BTreeMap::new();
    for task in tasks {
        if task.recent_panics >= FAILURES_MIN {
            failures.insert(task.name, failure(task, PANICKED, true));
        } else if let Some(error) = lasting_error(task)
            // Many other tasks use the archive, and fail with it.
            && !is_archive_failing
            && !REPORTED_ELSEWHERE.contains(&task.name)
        {
            failures.entry(task.name).or_insert_with(|| failure(task, error, false));
        }
    }
    TaskFindings {
        archive_failure,
        unarchived_partitions: u32::try_from(unarchived).unwrap_or(u32::MAX),
        failures: failures.into_values().collect(),
    }
}

fn failure(task: &TaskStatus, error: &str, is_panic: bool) -> TaskFailure {
    let error = error.chars().take(ERROR_CHARACTERS_MAX).collect();
    TaskFailure { task: task.name.to_owned(), error, is_panic }
}

fn is_unarchived(task: &TaskStatus) -> bool {
    let Some(preparing_for) = task.preparing_for else { return false };
    let is_failing = matches!(task.state, TaskState::Failing { attempts: FAILURES_MIN.., .. });
    task.name == ARCHIVER
        && (is_failing || preparing_for >= Duration::from_mins(PREPARATION_MINUTES_MAX))
}

/// The error of the archiving or backup task that has been failing longest.
fn longest_archive_error(tasks: &[TaskStatus]) -> Option<String> {
    let of_archive = tasks.iter().filter(|task| ARCHIVE_TASKS.contains(&task.name));
    let errors = of_archive.filter_map(|task| match &task.state {
        TaskState::Failing { error, attempts: FAILURES_MIN.., since } => Some((*since, error)),
        _ => None,
    });
    errors.max().map(|(_, error)| error.clone())
}

/// The error of a task that has been failing for long, and still does. A task whose work has become unnecessary may
/// never report the success that clears its state.
fn lasting_error(task: &TaskStatus) -> Option<&str> {
    let TaskState::Failing { error, attempts, since } = &task.state else { return None };
    let (age, _) = task.last_error.as_ref()?;
    let span = since.saturating_sub(*age);
    if *attempts < FAILURES_MIN || span < FAILING_TIME_MAX {
        return None;
    }
    (*age <= span / *attempts * 3 + RETRY_TOLERANCE).then_some(error.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task_board::{TaskBoard, TaskReporter};
    use meridian_runtime as rt;
    use std::sync::Arc;

    fn failing_names(board: &TaskBoard) -> Vec<String> {
        judge(&board.irregular()).failures.into_iter().map(|it| it.task).collect()
    }

    /// Lets the tasks fail every second.
    async fn fail(reports: &[&TaskReporter], seconds: u64) {
        for _ in 0..seconds {
            for report in reports {
                report.record_failure("refused");
            }
            rt::sleep(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn errors_are_reported_once_and_only_while_they_last() {
        let board = Arc::new(TaskBoard::default());
        let first = board.begin("index", "a");
        let second = board.begin("index", "b");
        let replicator = board.begin("replicate to", "eu");
        fail(&[&first, &second, &replicator], 290).await;
        assert!(failing_names(&board).is_empty());
        fail(&[&first, &second, &replicator], 20).await;
        assert_eq!(failing_names(&board), ["index"]);
        rt::sleep(Duration::from_secs(20)).await;
        assert!(failing_names(&board).is_empty(), "they no longer try");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_archive_explains_other_errors() {
        let board = Arc::new(TaskBoard::default());
        let archiver = board.begin(ARCHIVER, "");
        let cleaner = board.begin("bundle cleanup", "");
        fail(&[&archiver, &cleaner], 310).await;
        let expected =
            TaskFindings { archive_failure: Some("refused".to_owned()), ..TaskFindings::default() };
        assert_eq!(judge(&board.irregular()), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn successes_between_panics_do_not_hide_them() {
        let board = Arc::new(TaskBoard::default());
        let report = board.begin("backups", "");
        for _ in 0..FAILURES_MIN {
            assert!(failing_names(&board).is_empty());
            report.record_panic();
            report.record_success(true);
            rt::sleep(Duration::from_mins(1)).await;
        }
        assert_eq!(failing_names(&board), ["backups"]);
        rt::sleep(Duration::from_mins(5)).await;
        assert!(failing_names(&board).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_archiver_that_never_begins_is_reported_without_an_error() {
        let board = Arc::new(TaskBoard::default());
        let report = board.begin(ARCHIVER, "");
        report.record_preparing();
        report.record_success(true);
        assert_eq!(judge(&board.irregular()), TaskFindings::default());
        rt::sleep(Duration::from_mins(PREPARATION_MINUTES_MAX)).await;
        let found = judge(&board.irregular());
        assert_eq!(found.unarchived_partitions, 1);
        assert!(found.archive_failure.unwrap().contains("has not begun"));
        report.record_prepared();
        assert_eq!(judge(&board.irregular()), TaskFindings::default());
    }
}
