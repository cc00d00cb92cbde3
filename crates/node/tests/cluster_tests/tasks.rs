//! The supervision of background tasks, as `admin tasks` shows it.

use crate::cluster_tests::harness::testing::{eventually, make_table, options, put, set_recovery};
use async_trait::async_trait;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::ClusterStatus;
use meridian_node::Node;
use meridian_replica::options::DataDir;
use meridian_replica::tasks::leader_tasks::{self, LeaderTask, NextTick};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const FREE_BYTES_MIN: u64 = 1000;
/// The value of the free disk space that makes reading it panic.
const PANICS: u64 = 0;

/// Starts a single node with a table. The node reads its free disk space from `free`.
async fn start(folder: &Path, free: &Arc<AtomicU64>) -> Arc<Node> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut all = options(1, listener.local_addr().unwrap().to_string());
    let free = Arc::clone(free);
    all.options.alone = true;
    all.options.auto_fail_ms = Some(600_000);
    all.options.data = DataDir::Path(folder.join("data"));
    all.options.disk_free_bytes_min = FREE_BYTES_MIN;
    all.options.free_bytes = Arc::new(move |_| match free.load(Ordering::Relaxed) {
        PANICS => panic!("as the test asks"),
        bytes => Ok(bytes),
    });
    let node = Node::start(all, listener).await.unwrap();
    make_table(&node).await;
    node
}

async fn rows(node: &Node, list: &str) -> Vec<Value> {
    node.call(AdminCall::Tasks).await.unwrap()[list].as_array().unwrap().clone()
}

async fn status(node: &Node) -> ClusterStatus {
    ClusterStatus::from_json(&node.call(AdminCall::Status).await.unwrap()).unwrap()
}

/// The row of a task; null if there is none.
async fn row(node: &Node, list: &str, task: &str) -> Value {
    rows(node, list).await.into_iter().find(|row| row["task"] == task).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_tasks_lists_all_tasks_and_a_stop_ends_them() {
    let of_node = [
        "admission",
        "archive audit",
        "archive expiry",
        "archive receipts",
        "automatic failback",
        "backup cleanup",
        "backup manifests",
        "backup metrics",
        "backup plans",
        "backup scrub",
        "backup waits",
        "bundle cleanup",
        "clocks",
        "comparison",
        "control rebuild",
        "currency",
        "delivery reports",
        "discovery",
        "disk space",
        "drill lease",
        "drill metrics",
        "drill tables",
        "duplicate check",
        "earlier archives",
        "encryption",
        "eviction",
        "exports and imports",
        "global catch-up",
        "global tables",
        "handover fences",
        "hot partitions",
        "vector caches",
        "identities",
        "identity upkeep",
        "kinesis destinations",
        "liveness rounds",
        "log trimming",
        "peer addresses",
        "performance",
        "node lifecycles",
        "operation deadlines",
        "outage records",
        "operations",
        "planner",
        "region catch-up",
        "region failure detection",
        "round trips",
        "registration",
        "replica health",
        "replicas",
        "settings copies",
        "replication lag",
        "restore progress",
        "restore tests",
        "rewinds",
        "scheduled wake",
        "sleep",
        "sleeping timestamps",
        "sleeping watermarks",
        "split children",
        "splits",
        "start report",
        "state changes",
        "strong splits",
        "trigger metrics",
        "vault checks",
        "vault copies",
        "vault descriptions",
        "wake",
        "finalization",
        "global planner",
        "region term",
        "restore jobs",
        "shard rollover",
        "table operations",
    ];
    let of_leader =
        ["backups", "indexes", "replication", "stream", "time to live", "transactions", "triggers"];
    let expected: BTreeSet<&str> = of_node.into_iter().chain(of_leader).collect();
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path(), &Arc::new(AtomicU64::new(u64::MAX))).await;
    eventually("all tasks are listed", async || {
        // A sleeping partition has no tasks.
        put(&node, "k", "v").await;
        let rows = rows(&node, "tasks").await;
        let listed: BTreeSet<&str> = rows.iter().map(|row| row["task"].as_str().unwrap()).collect();
        assert!(listed.is_subset(&expected), "{listed:?}");
        listed == expected
    })
    .await;
    assert_eq!(row(&node, "tasks", "planner").await["working"], 1);
    eventually("a task that is done stays listed", async || {
        row(&node, "tasks", "discovery").await["finished"] == 1
    })
    .await;
    node.stop().await;
    for task in of_node {
        eventually(task, async || {
            let row = row(&node, "tasks", task).await;
            assert_eq!(row["panics"], 0, "{row}");
            row["finished"] == 1
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_task_that_panics_is_reported_and_restarted() {
    let folder = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let node = start(folder.path(), &free).await;
    free.store(PANICS, Ordering::Relaxed);
    eventually("it panics repeatedly", async || {
        row(&node, "failing", "disk space").await["failures"].as_u64() >= Some(2)
    })
    .await;
    eventually("the status names it", async || {
        status(&node).await.task_findings.iter().any(|it| it.task == "disk space" && it.is_panic)
    })
    .await;
    put(&node, "k", "the node still serves").await;
    free.store(FREE_BYTES_MIN - 1, Ordering::Relaxed);
    eventually("it watches the disk again", async || node.context.disk_space.refuses_writes())
        .await;
    assert_eq!(row(&node, "failing", "disk space").await, Value::Null);
    let row = row(&node, "tasks", "disk space").await;
    assert!(row["working"] == 1 && row["panics"].as_u64() >= Some(2), "{row}");
    assert!(row["last_error"].as_str().unwrap().contains("panicked"), "{row}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_recovery_that_cannot_begin() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path(), &Arc::new(AtomicU64::new(u64::MAX))).await;
    set_recovery(&node, Some(1)).await;
    eventually("the missing archive is reported", async || {
        status(&node).await.archive_failures.iter().any(|it| it.error.contains("has no archive"))
    })
    .await;
    set_recovery(&node, None).await;
    eventually("the finding ends", async || status(&node).await.archive_failures.is_empty()).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_an_exhausted_listener() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path(), &Arc::new(AtomicU64::new(u64::MAX))).await;
    assert!(status(&node).await.exhausted_listeners.is_empty());
    node.context.exhausted_resource.send_replace(Some("memory"));
    assert_eq!(status(&node).await.exhausted_listeners[0].resource, "memory");
    node.stop().await;
}

/// Panics in every step if it is the first instance.
struct Fragile {
    is_first: bool,
}

#[async_trait]
impl LeaderTask for Fragile {
    fn name(&self) -> &'static str {
        "fragile"
    }

    async fn tick(&mut self, _: Option<u64>) -> Result<NextTick, String> {
        assert!(!self.is_first, "as the test asks");
        Ok(None)
    }

    fn allows_sleep(&self) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_task_that_panics_is_replaced_by_a_new_instance() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path(), &Arc::new(AtomicU64::new(u64::MAX))).await;
    // A partition that has had a request stays awake long enough.
    let mut used = None;
    eventually("a partition is in use", async || {
        put(&node, "k", "v").await;
        let mut open = node.context.hosting.partitions().into_iter();
        used = open.find(|one| one.uses.load(Ordering::Relaxed) > 0);
        used.is_some()
    })
    .await;
    let instances = Arc::new(AtomicU64::new(0));
    let factory = leader_tasks::factory(&instances, |instances, _| Fragile {
        is_first: instances.fetch_add(1, Ordering::Relaxed) == 0,
    });
    leader_tasks::start(&node.context, &used.unwrap(), vec![factory]);
    eventually("the second instance works", async || {
        let row = row(&node, "tasks", "fragile").await;
        row["working"] == 1 && row["panics"] == 1
    })
    .await;
    assert_eq!(instances.load(Ordering::Relaxed), 2);
    node.stop().await;
}
