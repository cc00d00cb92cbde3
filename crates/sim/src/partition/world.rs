//! One run: the cluster starts, faults are injected under client load, and after the faults end the cluster must serve
//! again.

use crate::environment::disk;
use crate::environment::runtime::simulate;
use crate::partition::bug::Bug;
use crate::partition::cluster::{Cluster, NODES};
use crate::partition::faults::Faults;
use crate::partition::outcome::Outcome;
use crate::partition::plan::Plan;
use crate::partition::properties;
use crate::partition::workload::clients::{Client, SharedState};
use crate::partition::workload::history::Histories;
use meridian_runtime as rt;
use meridian_runtime::Process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long a cluster may take to have its first leader.
const BOOT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a client retries after the faults have ended. This is the bound of the liveness property.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the replicas may take to converge after the faults have ended.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between polls while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub fn run(seed: u64, bug: Option<Bug>) -> Outcome {
    let plan = Plan::of(seed, bug);
    rt::set_knobs(rt::Knobs { planted: bug.and_then(Bug::of_runtime), ..Default::default() });
    disk::set_sync_ms_max(plan.sync_ms_max);
    disk::set_stalls(true);
    let (cluster, panics) = simulate(seed, async {
        let cluster = Cluster::new(seed, &plan, bug);
        let world = rt::spawn_in(Process::default(), world(Arc::clone(&cluster), plan, seed));
        // `simulate` reports a panic of this task.
        let _ = world.await;
        cluster
    });
    let mut record = std::mem::take(&mut *cluster.recorder.lock());
    record.violations.extend(panics);
    properties::check(&mut record);
    Outcome::of(seed, bug, record)
}

async fn world(cluster: Arc<Cluster>, plan: Plan, seed: u64) {
    let shared = Arc::new(SharedState {
        cluster: Arc::clone(&cluster),
        plan,
        started: rt::now(),
        seen: Mutex::new(vec![None; usize::try_from(plan.keys).unwrap_or(0)]),
        stop: AtomicBool::new(false),
    });
    cluster.recorder.lock().histories = Histories::of(plan.keys);
    if !boot(&cluster).await {
        return cluster.recorder.violation("liveness", "no leader after the first start".into());
    }
    let timeout = Duration::from_millis(plan.timeout_ms);
    let mut clients = Vec::new();
    for number in 1..=plan.clients {
        let client = Client::new(Arc::clone(&shared), seed, number, timeout);
        clients.push(rt::spawn(client.run()));
    }
    let mut faults = Faults::new(Arc::clone(&cluster), plan, seed);
    faults.run().await;
    faults.heal();
    shared.stop.store(true, Ordering::Relaxed);
    for client in clients {
        // `simulate` reports a panic of a client.
        let _ = client.await;
    }
    check_recovery(&shared, seed).await;
}

/// Starts every node and initializes the group. Returns whether a leader was elected in time.
async fn boot(cluster: &Arc<Cluster>) -> bool {
    for node in NODES {
        cluster.start(node);
    }
    let all = || cluster.serving().len() == NODES.len();
    if !wait_until(BOOT_TIMEOUT, all).await {
        return false;
    }
    let Some(first) = cluster.net.endpoint(NODES[0]) else { return false };
    let group = first.hosted.group.clone();
    rt::spawn_in(first.lifeline.process(), async move { group.initialize(&NODES).await });
    wait_until(BOOT_TIMEOUT, || cluster.leader().is_some()).await
}

/// Waits until a condition holds. Returns false on timeout.
async fn wait_until(timeout: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let deadline = rt::now() + timeout;
    while !holds() {
        if rt::now() >= deadline {
            return false;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    true
}

/// Checks that, after the faults, a write and a read of every key succeed in time, and that the replicas converge.
async fn check_recovery(shared: &Arc<SharedState>, seed: u64) {
    let cluster = &shared.cluster;
    let mut client = Client::new(Arc::clone(shared), seed, 900, LIVENESS_TIMEOUT);
    for key in 0..shared.plan.keys {
        client.get(key).await;
        properties::live::note_final(&mut cluster.recorder.lock(), key);
        client.write(key, false).await;
        properties::live::note_write(&mut cluster.recorder.lock(), key);
        client.get(key).await;
        properties::live::note_final(&mut cluster.recorder.lock(), key);
    }
    let equal = wait_until(CONVERGE_TIMEOUT, || {
        // A node may detect damage and exit only now.
        NODES.into_iter().for_each(|node| cluster.start(node));
        let applied = NODES.map(|node| match cluster.net.endpoint(node) {
            Some(endpoint) => endpoint.hosted.replica.lock().applied(),
            None => None,
        });
        applied[0].is_some() && applied.iter().all(|at| *at == applied[0])
    });
    if !equal.await {
        let states = NODES.map(|node| {
            let endpoint = cluster.net.endpoint(node);
            endpoint.map(|e| (e.hosted.group.status(), e.hosted.replica.lock().applied()))
        });
        let detail = format!("the replicas do not become equal: {states:?}");
        cluster.recorder.violation("liveness", detail);
    }
    for node in NODES {
        if let Some(endpoint) = cluster.net.endpoint(node)
            && !endpoint.hosted.group.status().running
        {
            let detail = format!("the replica of node {node} stopped, its process did not");
            cluster.recorder.violation("liveness", detail);
        }
    }
}
