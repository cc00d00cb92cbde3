//! Completes the deletions and the requested splits of tables, on the leader of the region group.

use crate::deletions;
use crate::splits::procedure::Splits;
use crate::splits::whole_table;
use async_trait::async_trait;
use meridian_base::TableId;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for tasks that have returned without completing their work.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Delete,
    Split,
}

pub struct TableTasks {
    splits: Arc<Splits>,
    tasks: Subtasks<(TableId, Work)>,
}

impl TableTasks {
    pub fn new(splits: Arc<Splits>) -> Self {
        TableTasks { splits, tasks: Subtasks::default() }
    }
}

#[async_trait]
impl RegionTask for TableTasks {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let state = self.splits.node.control.region_state();
        let due = Vec::from_iter(state.tables().values().filter_map(|table| {
            if table.is_closing && !state.has_backup_in_progress(table.id) {
                return Some((table.id, Work::Delete));
            }
            table
                .requested_split
                .as_ref()
                .filter(|it| it.is_running())
                .map(|_| (table.id, Work::Split))
        }));
        let next = (!due.is_empty()).then_some(RETRY_INTERVAL);
        // Each task returns when its work has ended.
        self.tasks.start_missing(due, |&(id, work)| {
            let splits = Arc::clone(&self.splits);
            Task::start(async move {
                match work {
                    Work::Delete => deletions::run(&splits.node, id, term).await,
                    Work::Split => whole_table::run(&splits, id, term).await,
                }
            })
        });
        Ok(next)
    }
}
