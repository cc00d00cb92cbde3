//! `admin tasks`.

use super::ask::Cluster;
use meridian_admin::types::{TaskCounts, Tasks};
use meridian_admin::{Body, calls};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Merges the tasks of all nodes.
pub(super) async fn list(cluster: &Cluster) -> anyhow::Result<Value> {
    let mut failing = Vec::new();
    let mut silent = Vec::new();
    let mut totals: BTreeMap<String, TaskCounts> = BTreeMap::new();
    for (node, response) in cluster.query_each_node(&calls::tasks()).await {
        let Some(response) = response else {
            silent.push(json!({ "node": node }));
            continue;
        };
        failing.extend(response.failing);
        for row in response.tasks {
            add_task(totals.entry(row.task.clone()).or_default(), row);
        }
    }
    let tasks: Vec<TaskCounts> = totals.into_values().collect();
    anyhow::ensure!(!tasks.is_empty() || silent.is_empty(), "no node answers");
    let mut result = Tasks { failing, tasks }.to_json();
    result["silent"] = silent.into();
    Ok(result)
}

/// Adds one node's row for a task to the row of the cluster.
fn add_task(total: &mut TaskCounts, row: TaskCounts) {
    total.task = row.task;
    total.working += row.working;
    total.waiting += row.waiting;
    total.failing += row.failing;
    total.finished += row.finished;
    total.panics += row.panics;
    if row.last_error_age_s.unwrap_or(u64::MAX) <= total.last_error_age_s.unwrap_or(u64::MAX) {
        total.last_error_age_s = row.last_error_age_s;
        total.last_error = row.last_error;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_of_a_task_are_summed_and_keep_the_newest_error() {
        let row = |age: Option<u64>, error: &str| TaskCounts {
            task: "t".to_owned(),
            last_error_age_s: age,
            last_error: age.map(|_| error.to_owned()),
            ..TaskCounts::default()
        };
        let mut total = TaskCounts::default();
        for row in [
            TaskCounts { working: 1, panics: 2, ..row(Some(9), "old") },
            TaskCounts { failing: 1, panics: 1, ..row(Some(3), "new") },
            TaskCounts { working: 2, waiting: 4, ..row(None, "") },
        ] {
            add_task(&mut total, row);
        }
        let expected = json!({
            "task": "t", "working": 3, "waiting": 4, "failing": 1, "finished": 0, "panics": 3,
            "last_error_age_s": 3, "last_error": "new",
        });
        assert_eq!(json!(total), expected);
    }
}
