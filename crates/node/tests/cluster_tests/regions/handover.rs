//! Handovers of traffic that returns to region 1, and evacuations that keep regional tables.

use crate::cluster_tests::harness::accounts::{
    KEYS, Request, TABLES, add, balance, deposit, key, send, send_with_tokens, start, succeeds,
};
use crate::cluster_tests::harness::hung_disk::HungDisk;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication, put, region_fault, strong_get,
};
use crate::cluster_tests::sleep::idle::fall_asleep;
use futures_util::future::join_all;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::fault::FaultKind;
use meridian_admin::notice::Notice;
use meridian_api::RequestError;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_base::{Cause, Change, Hlc, Incarnation, Origin, Position, Version, VersionVector};
use meridian_control::global::{Command, RegionRecord, RegionStatus};
use meridian_model::{AttributeValue, Key};
use meridian_partition::transact::{Participant, Transact, TransactId, TransactRef};
use meridian_partition::{Action, Returns, Write};
use meridian_replica::items::RegionGate;
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::messages::regions::RegionsRequest;
use meridian_replica::options::DataDir;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

const TARGET: &str = "region-1";

async fn two_regions() -> Cluster {
    start(2, 2, &TABLES[..1]).await
}

fn record(cluster: &Cluster) -> RegionRecord {
    cluster.node(2).context.control.global_state().regions()[TARGET].clone()
}

fn evacuate(abort: bool, keep_regional: bool) -> AdminCall {
    AdminCall::RegionEvacuate {
        region: TARGET.into(),
        target: None,
        abort,
        keep_regional,
        force: false,
    }
}

fn evacuate_second(target: Option<&str>) -> AdminCall {
    let region = "region-2".into();
    let target = target.map(Into::into);
    AdminCall::RegionEvacuate { region, target, abort: false, keep_regional: false, force: false }
}

/// Also reports that a router has left the region, without which the failback of an Active one changes nothing.
fn fail_back(cluster: &Cluster, force: bool) -> AdminCall {
    cluster
        .nodes
        .iter()
        .for_each(|node| node.context.notices.add_abandoned([(TARGET.into(), u64::MAX)].into()));
    AdminCall::RegionRestore { region: TARGET.into(), force }
}

async fn admin(cluster: &Cluster, call: AdminCall) -> Value {
    answered(async || cluster.node(2).call(call.clone()).await).await
}

async fn drain(cluster: &Cluster) {
    let draining = RegionStatus::Draining { target: "region-2".into() };
    let replication = &cluster.node(2).replication;
    answered(async || {
        replication.set_region_status(TARGET, draining.clone(), record(cluster).epoch).await
    })
    .await;
    eventually("the partitions are frozen", async || {
        let hosted = cluster.node(1).context.hosting.partitions();
        hosted.iter().all(|hosted| hosted.replica.marks().freeze.is_some())
    })
    .await;
}

pub(super) fn increment() -> Request {
    let mut update = add(TABLES[0], "a");
    update["ReturnValues"] = json!("ALL_NEW");
    (Operation::UpdateItem, update)
}

/// Sends a request as a router does, until it succeeds or must be held.
pub(super) async fn held(
    cluster: &Cluster,
    region: usize,
    tokens: &Tokens,
    request: &Request,
) -> Option<Hold> {
    answered(async || match send_with_tokens(cluster.node(region), request, Some(tokens)).await {
        Ok(_) => Ok(None),
        Err(RequestError { error: ApiError::ServiceUnavailable(_), hold: Some(hold), .. }) => {
            Ok(Some(hold))
        }
        other => Err(other),
    })
    .await
}

fn token(epoch: u64) -> Tokens {
    Tokens::default().with(TARGET, epoch)
}

/// Runs `operation` while direct clients of region 1 increment a counter. Returns how many increments were lost.
async fn lost_during(cluster: &Cluster, operation: impl Future<Output = ()>) -> usize {
    lost_among(cluster, &[1], operation).await
}

/// The same with clients in each of `regions`.
pub(super) async fn lost_among(
    cluster: &Cluster,
    regions: &[usize],
    operation: impl Future<Output = ()>,
) -> usize {
    let is_over = AtomicBool::new(false);
    let acknowledged = AtomicUsize::new(0);
    let client = async |region: usize| {
        let mut values = Vec::new();
        while !is_over.load(Relaxed) {
            if let Ok(response) = send(cluster, region, &increment()).await {
                values.push(response["Attributes"]["n"]["N"].to_string());
                acknowledged.fetch_add(1, Relaxed);
            }
        }
        values
    };
    let more_increments = async || {
        let wanted = acknowledged.load(Relaxed) + 30;
        eventually("the clients are served", async || acknowledged.load(Relaxed) >= wanted).await;
    };
    let operator = async {
        more_increments().await;
        operation.await;
        more_increments().await;
        is_over.store(true, Relaxed);
    };
    let (values, ()) =
        tokio::join!(join_all(regions.iter().copied().cycle().take(8).map(client)), operator);
    let values = values.concat();
    values.len() - BTreeSet::from_iter(&values).len()
}

fn slow_down(cluster: &Cluster) {
    cluster
        .node(2)
        .faults
        .set_network_faults(&[region_fault(FaultKind::Delay { delay_ms: 60 }, 2)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_loses_no_forwarded_increment() {
    let cluster = two_regions().await;
    slow_down(&cluster);
    for _ in 0..2 {
        admin(&cluster, evacuate(false, false)).await;
        let failback = async {
            assert_eq!(admin(&cluster, fail_back(&cluster, false)).await["handover"], "proven")
        };
        assert_eq!(lost_during(&cluster, failback).await, 0);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_is_forwarded_before_its_freeze_is_committed() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(2, |options| {
        options.options.data = DataDir::Path(dir.path().join(options.options.node.to_string()));
        options.options.partitions = 1;
    });
    let cluster = cluster.await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster.put(1, "k", "before").await;
    cluster.shows(2, "k", "before").await;

    let hosted = cluster.node(1).context.hosting.partitions().remove(0);
    // The leader does not thaw a freeze of a future epoch.
    let epoch = record(&cluster).epoch + 1;
    let target = cluster.node(2).context.region_id().unwrap();
    let disk = HungDisk::of(cluster.node(1));
    let observe = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(hosted.replica.marks().freeze, None);
        assert_eq!(cluster.get(2, "k").await.as_deref(), Some("before"));
        drop(disk);
    };
    let freeze =
        answered(async || hosted.execute_internal(InternalRequest::Freeze { epoch, target }).await);
    tokio::join!(biased; freeze, cluster.put(1, "k", "after"), observe);
    cluster.shows(2, "k", "after").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_was_held_until_an_abort_stays_in_its_region() {
    let cluster = two_regions().await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    succeeds(&cluster, 1, &increment()).await;
    drain(&cluster).await;
    let node = cluster.node(1);
    let written = |it: &Arc<HostedPartition>| {
        let freeze = it.replica.marks().freeze.filter(|freeze| freeze.position > Position(0))?;
        Some((it.spec.partition, freeze))
    };
    let (partition, freeze) = node.context.hosting.partitions().iter().find_map(written).unwrap();
    let abort = async {
        admin(&cluster, evacuate(true, false)).await;
        succeeds(&cluster, 1, &increment()).await;
        cluster.node(2).faults.set_network_faults(&[]);
    };
    let (may_forward, ()) =
        tokio::join!(node.replication.regions.drained(partition, &freeze), abort);
    assert!(!may_forward);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_waits_for_the_writes_that_preceded_the_last_failback() {
    let cluster = start(3, 3, &TABLES[..1]).await;
    let admin =
        async |call: AdminCall| answered(async || cluster.node(1).call(call.clone()).await).await;
    for heals in [true, false] {
        // Only the link from region 2 to region 3 is paused.
        cluster.node(2).faults.set_network_faults(&[pause_replication(3)]);
        succeeds(&cluster, 2, &increment()).await;
        let written = balance(&cluster, 2, TABLES[0], "a").await;
        admin(fail_back(&cluster, false)).await;
        let evacuation = async {
            let began = Instant::now();
            let region = TARGET.into();
            let target = Some("region-3".into());
            let response = admin(AdminCall::RegionEvacuate {
                region,
                target,
                abort: false,
                keep_regional: false,
                force: false,
            })
            .await;
            let has_arrived = balance(&cluster, 3, TABLES[0], "a").await == written;
            let is_reported = response["warnings"].to_string().contains("writes of region-2");
            let has_waited = began.elapsed() >= Duration::from_secs(5);
            assert!(is_reported && has_waited || heals && has_arrived, "{response}");
        };
        let repair = async {
            if heals {
                tokio::time::sleep(Duration::from_secs(2)).await;
                cluster.node(2).faults.set_network_faults(&[]);
            }
        };
        tokio::join!(evacuation, repair);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_evacuation_loses_nothing_or_is_reported_as_a_failover() {
    let cluster = two_regions().await;
    slow_down(&cluster);
    // An abort has one short attempt, which a busy machine can miss.
    eventually("an abort is proven", async || {
        drain(&cluster).await;
        let mut response = Value::Null;
        let abort = async { response = admin(&cluster, evacuate(true, false)).await };
        let lost = lost_during(&cluster, abort).await;
        assert!(lost == 0 || response["handover"] == "unproven", "{lost} lost: {response}");
        response["handover"] == "proven"
    })
    .await;

    drain(&cluster).await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    succeeds(&cluster, 2, &increment()).await;
    let response = admin(&cluster, evacuate(true, false)).await;
    assert_eq!((&response["state"], &response["handover"]), (&json!("Active"), &json!("unproven")));
    assert!(response["warnings"][0].as_str().unwrap().contains("failover"), "{response}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fence_stops_only_the_traffic_that_has_moved() {
    let cluster = two_regions().await;
    let stale = token(record(&cluster).handover.epoch);
    assert_eq!(held(&cluster, 2, &stale, &increment()).await, None);
    fall_asleep(&cluster.nodes).await;
    let before = record(&cluster);
    admin(&cluster, AdminCall::RegionHandover { region: TARGET.into(), token: 0 }).await;
    assert!(
        cluster.node(2).context.hosting.partitions().is_empty(),
        "sleeping partitions were woken"
    );
    let after = record(&cluster);
    assert_eq!((after.epoch, after.restored_ms), (before.epoch, None), "it is no failback");

    let read = |is_strong| {
        let mut get = key(TABLES[0], "a");
        get["ConsistentRead"] = json!(is_strong);
        (Operation::GetItem, get)
    };
    let scan = (Operation::Scan, json!({"TableName": TABLES[0], "ConsistentRead": true}));
    let statement = json!({"Statement": "INSERT INTO accounts VALUE {'pk': 'z'}"});
    let batch = (Operation::BatchExecuteStatement, json!({"Statements": [statement]}));
    let single = deposit("one", &KEYS[..1]);
    let two_phase = deposit("all", &KEYS);
    for request in [increment(), read(true), scan, batch, single, two_phase.clone()] {
        assert_eq!(held(&cluster, 2, &stale, &request).await, Some(Hold::Fence), "{request:?}");
    }
    assert_eq!(
        balance(&cluster, 2, TABLES[0], "a").await,
        Some(100),
        "a held request had an effect"
    );
    assert_eq!(held(&cluster, 2, &stale, &read(false)).await, None);
    assert_eq!(held(&cluster, 2, &Tokens::default(), &increment()).await, None);
    assert_eq!(held(&cluster, 2, &token(after.handover.epoch), &two_phase).await, None);

    // Region 1 has no such fence, so the frozen partition must check it before it forwards.
    admin(&cluster, evacuate_second(None)).await;
    for request in [increment(), read(true)] {
        assert_eq!(held(&cluster, 2, &stale, &request).await, Some(Hold::Fence), "{request:?}");
    }
    cluster.stop().await;
}

/// A failback fences the region itself, but not a target of its evacuation that is Lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_region_forwards_nothing_to_a_target_without_that_fence() {
    let cluster = two_regions().await;
    admin(&cluster, evacuate(false, false)).await;
    // The fence does not cover this token, but only the one that region 1 adds when it forwards a request.
    let tokens = Tokens::default().with("region-2", 0);
    assert_eq!(held(&cluster, 1, &tokens, &increment()).await, None);

    let count = async || balance(&cluster, 2, TABLES[0], "a").await;
    // On a busy machine, the fence may be cancelled before the request arrives.
    eventually("a forwarded request is held", async || {
        let before = count().await;
        let epoch = record(&cluster).handover.epoch;
        let fence = RegionsRequest::Fence { region: TARGET.into(), epoch };
        answered(async || cluster.node(1).replication.handle_regions_request(fence.clone()).await)
            .await;
        let is_held = held(&cluster, 1, &tokens, &increment()).await == Some(Hold::Fence);
        is_held && count().await == before
    })
    .await;
    assert!(cluster.node(2).context.catalog().state().handover_fences().is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unproven_failback_leaves_the_traffic_unless_it_is_forced() {
    let cluster = two_regions().await;
    let node = cluster.node(2);
    let table = node.table(TABLES[0]).unwrap().id;
    let hold = async |name: &str, action| {
        let key = Key { partition: AttributeValue::S(name.into()), sort: None };
        let partition =
            node.context.catalog().partition_at(table, &key.encode().into_bytes()).unwrap().id;
        // Recovery leaves it alone, because it began in the future.
        let began_ms = node.now_ms() + 3_600_000;
        let head =
            TransactRef { id: TransactId(7), home: Participant { table, partition }, began_ms };
        let write = Write { key, action, condition: None, returns: Returns::default() };
        let prepare = ItemRequest::Transact(Box::new(Transact::Prepare(head, vec![write])));
        answered(async || node.context.items.send_to_partition(table, partition, &prepare).await)
            .await;
    };
    hold("checked", Action::Check).await;

    let error = node.call(fail_back(&cluster, false)).await.unwrap_err();
    assert!(matches!(&error, AdminError::Unavailable(why) if why.contains("--force")), "{error}");
    eventually("the traffic continues", async || {
        held(&cluster, 2, &token(record(&cluster).handover.epoch), &increment()).await.is_none()
    })
    .await;
    let unchanged = record(&cluster);
    assert_eq!((unchanged.status, unchanged.restored_ms), (RegionStatus::Active, None));
    assert_eq!(unchanged.handover.completed, None);

    // Unlike a check, a write also holds back the closed timestamp, which is in the past after this delay.
    hold("written", Action::Delete).await;
    meridian_runtime::sleep(Duration::from_secs(1)).await;
    assert_eq!(admin(&cluster, fail_back(&cluster, true)).await["handover"], "unproven");
    assert!(record(&cluster).handover.completed.is_some_and(|it| !it.is_proven));
    cluster.stop().await;
}

/// Delivers a deletion of the counter to region 1, as if the clock of region 2 were ahead.
async fn park_deletion(cluster: &Cluster, ahead_ms: u64) {
    deliver_deletion([cluster.node(2), cluster.node(1)], TABLES[0], ahead_ms, false).await;
}

pub(super) async fn deliver_deletion(
    [origin, node]: [&meridian_node::Node; 2],
    table: &str,
    ahead_ms: u64,
    is_late: bool,
) {
    let region = origin.context.region_id().unwrap();
    let table = node.table(table).unwrap().id;
    let key = Key { partition: AttributeValue::S("a".into()), sort: None }.encode().into_bytes();
    let partition = node.context.catalog().partition_at(table, &key).unwrap().id;
    let commit_ms = node.now_ms() + ahead_ms;
    let change = Change {
        key: key.clone(),
        image: None,
        version: Version { hlc: Hlc::from_ms(commit_ms), region },
        base: VersionVector::default(),
        origin: Origin { region, partition, incarnation: Incarnation(1), position: Position(1) },
        cause: Cause::Write,
        commit_ms,
    };
    let replicate = ItemRequest::Replicate(vec![change], is_late, None);
    answered(async || node.context.items.send_by_key(table, &key, &replicate).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evacuated_traffic_waits_for_its_parked_changes_but_not_indefinitely() {
    let cluster = two_regions().await;
    succeeds(&cluster, 2, &increment()).await;
    admin(&cluster, evacuate_second(None)).await;
    park_deletion(&cluster, 1_500).await;
    assert_eq!(balance(&cluster, 2, TABLES[0], "a").await, None);
    park_deletion(&cluster, 3_600_000).await;
    succeeds(&cluster, 2, &increment()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_region_refuses_a_router_that_missed_its_evacuation() {
    let cluster = two_regions().await;
    admin(&cluster, evacuate(false, false)).await;
    admin(&cluster, fail_back(&cluster, false)).await;
    assert_eq!(held(&cluster, 1, &token(0), &increment()).await, Some(Hold::Fence));
    // Until then, its frozen partitions add the fenced token to every request.
    eventually("the region knows that it is back", async || {
        cluster.node(1).context.control.global_state().regions()[TARGET].status.is_active()
    })
    .await;
    assert_eq!(
        held(&cluster, 1, &token(record(&cluster).handover.epoch), &increment()).await,
        None
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_avoids_a_target_that_the_routers_have_abandoned() {
    let cluster = start(3, 3, &TABLES[..1]).await;
    let notice = Notice {
        group: vec![TARGET.into(), "region-2".into(), "region-3".into()],
        region: TARGET.into(),
        incarnation: 0,
        restored_ms: 0,
        sequence: 1,
        withdrawn: false,
        reason: "silent".into(),
    };
    cluster.node(2).context.notices.add(vec![notice]).unwrap();
    let error = cluster.node(2).call(evacuate_second(Some(TARGET))).await.unwrap_err();
    assert!(error.to_string().contains("region failback region-1"), "{error}");
    admin(&cluster, evacuate_second(None)).await;
    let global = cluster.node(2).context.control.global_state();
    assert_eq!(global.regions()["region-2"].handover.evacuated_to.as_deref(), Some("region-3"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_change_prevents_a_handover() {
    let cluster = two_regions().await;
    park_deletion(&cluster, 3_600_000).await;
    let node = cluster.node(1);
    eventually("the refusal names the cause", async || {
        let error = node.replication.hand_over_to_preferred(TARGET, 0).await.unwrap_err();
        error.to_string().contains("clock is ahead")
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fence_without_a_coordinator_is_cancelled() {
    let cluster = two_regions().await;
    let fence = RegionsRequest::Fence { region: TARGET.into(), epoch: 0 };
    answered(async || cluster.node(2).replication.handle_regions_request(fence.clone()).await)
        .await;
    eventually("the epoch advances", async || record(&cluster).handover.epoch == 1).await;
    assert_eq!(record(&cluster).handover.completed, None);
    assert_eq!(held(&cluster, 2, &token(1), &increment()).await, None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_can_keep_regional_tables_and_asks_routers_to_hold_transactions() {
    let cluster = two_regions().await;
    cluster.make_table().await;
    eventually("the refusal names the option", async || {
        let error = cluster.node(2).call(evacuate(false, false)).await.unwrap_err();
        error.to_string().contains("--keep-regional")
    })
    .await;
    let response = admin(&cluster, evacuate(false, true)).await;
    assert_eq!(
        (&response["state"], &response["kept_tables"]),
        (&json!("Evacuated"), &json!(["t"]))
    );
    assert!(response["warnings"][0].as_str().unwrap().contains("do not stop"), "{response}");
    assert_eq!(response["loss_warnings"], json!([]));
    put(cluster.node(1), "k", "served at home").await;
    assert_eq!(strong_get(cluster.node(1), "t", "k").await.as_deref(), Some("served at home"));
    let transaction = deposit("moved", &KEYS);
    assert_eq!(held(&cluster, 1, &Tokens::default(), &transaction).await, Some(Hold::Drain));
    assert_eq!(admin(&cluster, fail_back(&cluster, false)).await["handover"], "proven");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_request_for_a_first_replica_does_not_block_a_failback() {
    let cluster = two_regions().await;
    cluster.make_table().await;
    let control = &cluster.node(1).context.control;
    let table = control.region_state().tables()["t"].clone();
    let first_step = Command::CreateGlobalTable {
        name: "t".to_owned(),
        table: table.id,
        definition: table.definition.clone(),
        region: TARGET.to_owned(),
        at_ms: 1,
    };
    let first_step = Command::If { expected: Vec::new(), commands: vec![first_step] };
    eventually("the table has a global record", async || {
        let _ = control.global(&first_step).await;
        cluster.node(2).context.control.global_state().tables().contains_key("t")
    })
    .await;
    assert_eq!(admin(&cluster, fail_back(&cluster, false)).await["handover"], "proven");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_is_being_backfilled_cannot_be_kept() {
    let cluster = Cluster::start(2).await;
    cluster.make_table().await;
    // The backfill waits for the pause, of which only the target knows.
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    let node = cluster.node(1);
    let create = vec![ReplicaChange::Create("region-2".into())];
    let is_added = || node.context.control.global_state().tables_of("region-2").next().is_some();
    change(async || node.update_replicas("t", create.clone()).await, is_added).await;
    eventually("the refusal names the backfill", async || {
        node.call(evacuate(false, true)).await.unwrap_err().to_string().contains("being backfilled")
    })
    .await;
    cluster.stop().await;
}
