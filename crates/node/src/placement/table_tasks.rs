//! Work on single tables that the region group's leader runs beside its planner.

use super::deletions;
use crate::node::Node;
use crate::splits::whole_table;
use meridian_base::TableId;
use meridian_control::region::{RegionState, TableSplit};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Delete,
    Split,
}

#[derive(Default)]
pub(super) struct TableTasks(BTreeMap<(TableId, Work), rt::JoinHandle<Option<()>>>);

impl TableTasks {
    /// Starts the tasks that are due and not running. Each returns when its work or the term has ended.
    pub(super) fn start(&mut self, node: &Arc<Node>, state: &RegionState) {
        self.0.retain(|_, task| !task.is_finished());
        let Some(term) = node.region_term() else { return };
        for table in state.tables().values() {
            let work = if table.is_closing && !state.is_held(table.id) {
                Work::Delete
            } else if table.requested_split.as_ref().is_some_and(TableSplit::is_running) {
                Work::Split
            } else {
                continue;
            };
            let (node, id) = (Arc::clone(node), table.id);
            self.0.entry((id, work)).or_insert_with(|| {
                rt::spawn(async move {
                    match work {
                        Work::Delete => node.until_stopped(deletions::run(&node, id, term)).await,
                        Work::Split => node.until_stopped(whole_table::run(&node, id, term)).await,
                    }
                })
            });
        }
    }
}
