//! RPO limits.

use crate::cluster_tests::harness::accounts::{
    KEYS, Request, TABLES, add, balance, deposit, send, start, succeeds, transaction,
};
use crate::cluster_tests::harness::testing::{
    Cluster, after_closed_timestamps, answered, awake, change, definition, eventually,
    pause_replication, region_fault,
};
use crate::cluster_tests::sleep::idle::fall_asleep;
use crate::cluster_tests::splits::split_all;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_api::replica_regions;
use meridian_control::region::Command;
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::table::GlobalSnapshot;
use meridian_partition::transact::{Transact, TransactResponse};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::rpo_gate::RpoPeers;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const BOUNDED: &str = TABLES[0];
const UNBOUNDED: &str = TABLES[1];

fn set_rpo(table: &str, limit: Option<RpoLimit>) -> AdminCall {
    AdminCall::TableSetRpo { table: table.to_owned(), limit }
}

fn open_partitions(cluster: &Cluster, table: &str) -> Vec<Arc<HostedPartition>> {
    let node = cluster.node(1);
    let id = cluster.node(1).table(table).unwrap().id;
    node.context.hosting.partitions().into_iter().filter(|it| it.spec.table == id).collect()
}

/// Sets the limit, and waits until the first region enforces it.
pub(crate) async fn set_limit(cluster: &Cluster, limit: Option<RpoLimit>) {
    let node = cluster.node(1);
    answered(async || node.call(set_rpo(BOUNDED, limit)).await).await;
    eventually("the region has the limit", async || {
        let mut open = open_partitions(cluster, BOUNDED).into_iter();
        node.table(BOUNDED).unwrap().rpo_limit() == limit
            && open.all(|it| it.settings.borrow().rpo_limit == limit)
    })
    .await;
}

async fn bounded(regions: u64, replicas: usize, tables: &[&str]) -> Cluster {
    let cluster = start(regions, replicas, tables).await;
    set_limit(&cluster, Some(RpoLimit::MIN)).await;
    cluster
}

fn update(table: &str, key: &str) -> Request {
    (Operation::UpdateItem, add(table, key))
}

/// Waits until every partition of the bounded table refuses writes in the first region.
async fn await_refusals(cluster: &Cluster) {
    for key in (0..16).map(|number| format!("probe-{number}")) {
        is_refused(cluster, &update(BOUNDED, &key)).await;
    }
}

async fn is_refused(cluster: &Cluster, request: &Request) {
    eventually("the RPO limit refuses the request", async || {
        matches!(send(cluster, 1, request).await, Err(ApiError::RpoLimitReached(_)))
    })
    .await;
}

async fn fail(cluster: &Cluster, region: usize, through: usize) {
    let region = format!("region-{region}");
    let node = cluster.node(through);
    let call = AdminCall::RegionFail {
        region,
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    answered(async || node.call(call.clone()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_needs_a_global_table() {
    let cluster = start(2, 1, &[BOUNDED]).await;
    let node = cluster.node(1);
    let refusal = async |table| {
        answered(async || match node.call(set_rpo(table, Some(RpoLimit::MIN))).await {
            Err(AdminError::Refused(why) | AdminError::TableNotFound(why)) => Ok(why),
            other => Err(other),
        })
        .await
    };
    assert!(refusal(BOUNDED).await.contains("needs a replica in another region"));
    assert_eq!(refusal("missing").await, "there is no global table missing");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_write_is_refused_without_effect_while_replication_is_paused() {
    let cluster = bounded(2, 2, &TABLES).await;
    let node = cluster.node(1);
    let listed = json!([{"region": "region-1", "table": BOUNDED, "rpo_limit_ms": 5000}]);
    assert_eq!(node.call(AdminCall::Status).await.unwrap()["rpo_limits"], listed);
    change(
        async || node.create_table("regional", definition(), Vec::new()).await,
        || node.table("regional").is_some(),
    )
    .await;
    let committed = deposit("committed", &KEYS);
    succeeds(&cluster, 1, &committed).await;

    node.faults.set_network_faults(&[pause_replication(2)]);
    await_refusals(&cluster).await;
    let with = |table| {
        transaction(
            table,
            [json!({"Update": add(table, "a")}), json!({"Update": add(BOUNDED, "a")})],
        )
    };
    let delete = json!({"DeleteRequest": {"Key": {"pk": {"S": "a"}}}});
    let statement = format!("DELETE FROM {BOUNDED} WHERE pk = 'a'");
    succeeds(&cluster, 1, &update("regional", "ready")).await;
    for (request, other_regions) in [
        (update(BOUNDED, "a"), 1),
        (deposit("one partition", &["a"]), 1),
        (deposit("two phases", &KEYS), 1),
        (with(UNBOUNDED), 1),
        (with("regional"), 0),
        ((Operation::BatchWriteItem, json!({"RequestItems": {BOUNDED: [delete]}})), 1),
        ((Operation::ExecuteStatement, json!({"Statement": statement})), 1),
    ] {
        is_refused(&cluster, &request).await;
        let regions = replica_regions(&**node, request.0, request.1.to_string().as_bytes());
        assert_eq!(usize::from(regions.contains("region-2")), other_regions, "{request:?}");
    }
    succeeds(&cluster, 1, &committed).await;
    for key in KEYS {
        assert_eq!(balance(&cluster, 1, BOUNDED, key).await, Some(100));
    }
    assert_eq!(balance(&cluster, 1, UNBOUNDED, "a").await, None);
    succeeds(&cluster, 1, &update(UNBOUNDED, "a")).await;

    set_limit(&cluster, None).await;
    succeeds(&cluster, 1, &update(BOUNDED, "a")).await;
    set_limit(&cluster, Some(RpoLimit::MIN)).await;
    await_refusals(&cluster).await;
    node.faults.set_network_faults(&[]);
    succeeds(&cluster, 1, &deposit("two phases", &KEYS)).await;
    cluster.stop().await;
}

/// The other participant's prepare is delayed until the home has prepared and then reached its limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_commit_cannot_take_effect_later() {
    let cluster = bounded(2, 2, &TABLES).await;
    let set_gates = |table, limit| {
        for hosted in open_partitions(&cluster, table) {
            hosted.rpo_gate.set_limit(limit);
            hosted.rpo_gate.set_peers(RpoPeers::default());
        }
    };
    let mut attempts = 0;
    // Replication reopens the gates every few seconds, which can spoil an attempt.
    eventually("a commit is refused", async || {
        attempts += 1;
        let key = format!("key-{attempts}");
        for table in TABLES {
            set_gates(table, None);
            succeeds(&cluster, 1, &update(table, &key)).await;
        }
        set_gates(UNBOUNDED, Some(RpoLimit::MIN));
        let request = transaction(&key, TABLES.map(|table| json!({"Update": add(table, &key)})));
        let mut prepared = None;
        let interfere = async {
            while prepared.is_none() {
                for home in open_partitions(&cluster, BOUNDED) {
                    let held = home.abandoned_transactions(u64::MAX).await.unwrap_or_default().held;
                    prepared = held.first().map(|head| (home, *head)).or(prepared.take());
                }
            }
            set_gates(BOUNDED, Some(RpoLimit::MIN));
            set_gates(UNBOUNDED, None);
            std::future::pending().await
        };
        let response = tokio::select! {
            biased;
            response = send(&cluster, 1, &request) => response,
            never = interfere => never,
        };
        let Err(ApiError::RpoLimitReached(_)) = response else {
            return false;
        };
        let Some((home, head)) = prepared else {
            return false;
        };
        for table in TABLES {
            assert_eq!(balance(&cluster, 1, table, &key).await, Some(100));
        }
        set_gates(BOUNDED, None);
        let delayed = Transact::Commit(head, None, Vec::new(), head.began_ms);
        home.transact(delayed).await == Ok(TransactResponse::Aborted)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_is_waived_while_the_only_other_replica_is_lost_and_ends_with_that_replica() {
    let cluster = bounded(3, 2, &[BOUNDED]).await;
    let node = cluster.node(1);
    cluster.node(2).context.options.switch.set(true);
    await_refusals(&cluster).await;
    fail(&cluster, 2, 1).await;
    succeeds(&cluster, 1, &deposit("alone", &KEYS)).await;

    cluster.node(2).context.options.switch.set(false);
    answered(async || {
        node.call(AdminCall::RegionRestore { region: "region-2".into(), force: false }).await
    })
    .await;
    node.faults.set_network_faults(&[pause_replication(2)]);
    await_refusals(&cluster).await;
    node.faults.set_network_faults(&[]);

    let removal = vec![ReplicaChange::Delete("region-2".into())];
    let is_regional = || node.table(BOUNDED).unwrap().global.is_none();
    change(async || node.update_replicas(BOUNDED, removal.clone()).await, is_regional).await;
    eventually("the table is regional", async || is_regional()).await;
    assert!(node.call(AdminCall::Status).await.unwrap()["rpo_limits"].is_null());
    succeeds(&cluster, 1, &deposit("regional", &KEYS)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_region_stops_although_its_writes_still_arrive() {
    let cluster = bounded(3, 3, &[BOUNDED]).await;
    fail(&cluster, 1, 2).await;
    await_refusals(&cluster).await;
    let written = balance(&cluster, 1, BOUNDED, "probe-0").await;
    eventually("they arrive", async || balance(&cluster, 2, BOUNDED, "probe-0").await == written)
        .await;
    succeeds(&cluster, 2, &deposit("survivor", &KEYS)).await;

    let failback = AdminCall::RegionRestore { region: "region-1".into(), force: false };
    answered(async || cluster.node(2).call(failback.clone()).await).await;
    succeeds(&cluster, 1, &deposit("returned", &KEYS)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_that_were_never_acknowledged_start_from_the_stored_timestamp() {
    let cluster = start(2, 2, &[BOUNDED]).await;
    let node = cluster.node(1);
    set_limit(&cluster, Some(RpoLimit::MAX)).await;
    succeeds(&cluster, 1, &deposit("connected", &KEYS)).await;
    eventually("the acknowledgements are stored", async || {
        let partitions = node.table(BOUNDED).unwrap().partitions.clone();
        partitions
            .iter()
            .all(|id| node.context.hosting.marks(*id).unwrap().acknowledged.contains_key(&2))
    })
    .await;
    cluster.node(2).stop().await;
    let stopped_ms = after_closed_timestamps(node).await;
    // Like a restarted replica, a child has only its marks.
    split_all(node, BOUNDED).await;
    succeeds(&cluster, 1, &deposit("alone", &KEYS)).await;
    for hosted in open_partitions(&cluster, BOUNDED) {
        assert!(hosted.rpo_gate.version_limit().unwrap().ms() <= stopped_ms + RpoLimit::MAX.ms());
    }
    cluster.stop().await;
}

/// The oldest timestamp that the second region has acknowledged for a sleeping partition of the first, ms.
fn acknowledged_in_sleep_ms(cluster: &Cluster) -> Option<u64> {
    let sleeping = cluster.node(1).context.hosting.sleeping_partitions();
    sleeping.iter().map(|one| one.acknowledged().get(&2).map(|closed| closed.ms())).min().flatten()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waking_leader_starts_from_the_last_acknowledged_roster() {
    let cluster = start(2, 2, &[BOUNDED]).await;
    let node = cluster.node(1);
    set_limit(&cluster, Some(RpoLimit::MAX)).await;
    fall_asleep([node]).await;
    let slept_ms = node.now_ms();
    let is_renewed = async || acknowledged_in_sleep_ms(&cluster) > Some(slept_ms);
    eventually("a roster is acknowledged", is_renewed).await;
    cluster.node(2).stop().await;
    let stopped_ms = after_closed_timestamps(node).await;

    let partition = node.table(BOUNDED).unwrap().partitions[0];
    // The second round shows that the timestamp survives another sleep without any roster.
    for _ in 0..2 {
        let hosted = awake(node, partition).await;
        let start_ms = || hosted.rpo_gate.version_limit().unwrap().ms() - RpoLimit::MAX.ms();
        eventually("the gate opens", async || start_ms() > slept_ms).await;
        assert!(start_ms() <= stopped_ms, "it did not start from its own clock");
        fall_asleep([node]).await;
    }
    succeeds(&cluster, 1, &deposit("alone", &KEYS)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rosters_do_not_renew_the_limit_of_a_lost_or_paused_region() {
    let cluster = bounded(3, 2, &[BOUNDED]).await;
    let node = cluster.node(1);
    let assert_not_renewed = async || {
        fall_asleep([node]).await;
        // A response that was under way may still arrive, with an earlier timestamp.
        let since_ms = node.now_ms();
        let has_rounds = async || node.context.liveness_round.borrow().closed_ms > since_ms + 2_000;
        eventually("more rosters were sent", has_rounds).await;
        assert!(acknowledged_in_sleep_ms(&cluster) <= Some(since_ms));
    };
    fall_asleep([node]).await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(1)]);
    assert_not_renewed().await;
    cluster.node(2).faults.set_network_faults(&[]);
    let resumed_ms = node.now_ms();
    eventually("it is renewed", async || {
        fall_asleep([node]).await;
        acknowledged_in_sleep_ms(&cluster) > Some(resumed_ms)
    })
    .await;
    fail(&cluster, 1, 2).await;
    assert_not_renewed().await;
    cluster.stop().await;
}

/// Keeps a region's global replica where it is.
fn isolate_control(cluster: &Cluster, region: u64) {
    let fault = region_fault(FaultKind::Isolate { traffic: Traffic::Control }, region);
    cluster
        .nodes
        .iter()
        .for_each(|node| node.faults.set_network_faults(std::slice::from_ref(&fault)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_leader_with_a_stale_global_state_keeps_the_limit() {
    let cluster = start(3, 2, &[BOUNDED]).await;
    let node = cluster.node(1);
    let table = cluster.node(1).table(BOUNDED).unwrap();
    isolate_control(&cluster, 1);
    // What a previous leader of the region has recorded.
    let known = table.global.clone().unwrap();
    let newer =
        GlobalSnapshot { version: known.version + 1, rpo_limit: Some(RpoLimit::MIN), ..known };
    let record = Command::SetGlobal { table: table.id, global: Some(newer) };
    let revision = node.context.control.global_state().revision() + 100;
    let record = Command::AtRevision { revision, command: Box::new(record) };
    answered(async || node.context.control.region(&record).await).await.unwrap();
    let limit = || node.table(BOUNDED).unwrap().rpo_limit();
    eventually("the catalog has it", async || limit().is_some()).await;
    rt::sleep(Duration::from_secs(3)).await;
    assert_eq!(limit(), Some(RpoLimit::MIN));

    cluster.stop().await;
}
