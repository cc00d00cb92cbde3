//! Keeps one task running for each key.

use crate::tasks::task::Task;
use std::collections::{BTreeMap, BTreeSet};

/// Tasks that are cancelled when this value is dropped.
pub struct Subtasks<K> {
    running: BTreeMap<K, Task>,
}

impl<K> Default for Subtasks<K> {
    fn default() -> Self {
        Subtasks { running: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> Subtasks<K> {
    pub fn contains(&self, key: &K) -> bool {
        self.running.contains_key(key)
    }

    pub fn remove(&mut self, key: &K) -> Option<Task> {
        self.running.remove(key)
    }

    /// Cancels the tasks that are not wanted, and then acts as [`Subtasks::start_missing`].
    pub fn reconcile(
        &mut self,
        wanted: impl IntoIterator<Item = K>,
        start: impl FnMut(&K) -> Task,
    ) {
        let wanted = BTreeSet::from_iter(wanted);
        self.running.retain(|key, _| wanted.contains(key));
        self.start_missing(wanted, start);
    }

    /// Starts the tasks that are wanted and not running. One that has returned starts again only in the next call,
    /// because `wanted` may come from a state that does not show its result yet.
    pub fn start_missing(
        &mut self,
        wanted: impl IntoIterator<Item = K>,
        mut start: impl FnMut(&K) -> Task,
    ) {
        for key in wanted {
            self.running.entry(key).or_insert_with_key(&mut start);
        }
        self.running.retain(|_, task| !task.is_finished());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_finished_task_restarts_one_call_later_and_an_unwanted_one_is_cancelled() {
        let mut tasks = Subtasks::default();
        let alive = Arc::new(());
        let mut reconcile = async |wanted: &[&'static str]| {
            let mut started = Vec::new();
            tasks.reconcile(wanted.iter().copied(), |key| {
                started.push(*key);
                let is_endless = *key == "endless";
                let alive = Arc::clone(&alive);
                Task::start(async move {
                    let _alive = alive;
                    if is_endless {
                        std::future::pending::<()>().await;
                    }
                })
            });
            tokio::time::sleep(Duration::from_secs(1)).await;
            (started, Arc::strong_count(&alive) - 1)
        };
        assert_eq!(reconcile(&["brief", "endless"]).await, (vec!["brief", "endless"], 1));
        assert_eq!(reconcile(&["brief", "endless"]).await, (vec![], 1));
        assert_eq!(reconcile(&["brief"]).await, (vec!["brief"], 0));
    }
}
