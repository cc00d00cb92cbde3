//! The background tasks of this node and of its partition leaders, for `admin tasks`.

use crate::node::Node;
use meridian_admin::types::{FailingTask, TaskCounts, Tasks};
use meridian_replica::tasks::task_board::TaskState;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most failing tasks that are listed. Those that have been failing the longest come first.
const FAILING_MAX: usize = 100;

/// The number of tasks with one name in each state.
#[derive(Default)]
struct StateCounts {
    working: u64,
    waiting: u64,
    failing: u64,
    finished: u64,
    panics: u64,
    /// The age and the text of the most recent error.
    last_error: Option<(Duration, String)>,
}

pub(crate) fn list_tasks(node: &Node) -> Tasks {
    let mut counts: BTreeMap<&'static str, StateCounts> = BTreeMap::new();
    let mut failing = Vec::new();
    let hosted = node.context.hosting.partitions();
    let boards = hosted.iter().map(|replica| (Some(&replica.spec), &replica.tasks));
    for (spec, board) in boards.chain([(None, &node.context.tasks)]) {
        for task in board.all() {
            let count = counts.entry(task.name).or_default();
            count.panics += task.panics;
            count.last_error = count.last_error.take().into_iter().chain(task.last_error).min();
            match task.state {
                TaskState::Finished => count.finished += 1,
                TaskState::Idle => count.waiting += 1,
                TaskState::Running => count.working += 1,
                TaskState::Failing { error: why, attempts: times, since } => {
                    count.failing += 1;
                    let table = spec.map(|spec| node.context.table_name(spec.table));
                    failing.push((
                        since,
                        table,
                        spec.map(|spec| spec.partition.0),
                        task.name,
                        task.about,
                        times,
                        why,
                    ));
                }
            }
        }
    }
    failing.sort_by_key(|(since, ..)| std::cmp::Reverse(*since));
    let failing = failing.into_iter().take(FAILING_MAX);
    let failing = failing.map(|(since, table, partition, task, about, times, error)| FailingTask {
        node: node.context.id().0,
        task: task.to_owned(),
        about,
        table,
        partition,
        failures: times,
        since_s: since.as_secs(),
        error,
    });
    let tasks = counts.into_iter().map(|(name, count)| {
        let (age, last_error) = count.last_error.unzip();
        TaskCounts {
            task: name.to_owned(),
            working: count.working,
            waiting: count.waiting,
            failing: count.failing,
            finished: count.finished,
            panics: count.panics,
            last_error_age_s: age.map(|age| age.as_secs()),
            last_error,
        }
    });
    Tasks { failing: failing.collect(), tasks: tasks.collect() }
}
