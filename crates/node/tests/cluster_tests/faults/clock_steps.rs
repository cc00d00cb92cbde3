//! All clocks of a cluster are ahead for a moment, and are then corrected.

use crate::cluster_tests::harness::accounts::{TABLES, add, balance, create, send, succeeds};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use crate::cluster_tests::regions::rpo_limit::set_limit;
use crate::cluster_tests::sleep::idle::fall_asleep;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, RewindCall};
use meridian_admin::types::{ClusterStatus, Lags, RewindRequest, TableFindingKind};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_base::Clock;
use meridian_control::global::RegionStatus;
use meridian_control::rpo_limit::RpoLimit;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const TABLE: &str = TABLES[0];
const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

struct SteppedClock {
    wall: Arc<dyn Clock>,
    ahead_ms: Arc<AtomicU64>,
}

impl Clock for SteppedClock {
    fn now_ms(&self) -> u64 {
        self.wall.now_ms() + self.ahead_ms.load(Relaxed)
    }
}

/// Regions of one node each. The first two have the table.
struct Stepped {
    cluster: Cluster,
    ahead_ms: Arc<AtomicU64>,
}

impl Stepped {
    async fn start(regions: usize) -> Stepped {
        let ahead_ms = Arc::new(AtomicU64::new(0));
        let store = Arc::new(object_store::memory::InMemory::new());
        let archive = ArchiveOptions::new(store, MasterKey::new([7; 32]));
        let cluster = Cluster::start_with(regions as u64, |options| {
            let wall = Arc::clone(&options.options.clock);
            options.options.clock =
                Arc::new(SteppedClock { wall, ahead_ms: Arc::clone(&ahead_ms) });
            options.archive = Some(archive.clone());
        });
        let cluster = cluster.await;
        create(&cluster, regions.min(2), &[TABLE]).await;
        Stepped { cluster, ahead_ms }
    }

    async fn set_ahead(&self, ms: u64) {
        self.ahead_ms.store(ms, Relaxed);
        for node in &self.cluster.nodes {
            eventually("a node follows its clock", async || {
                node.context.clock.wall_ahead_ms().abs() < 500
            })
            .await;
        }
    }

    /// Adds 100 to the account while the clocks are ahead.
    async fn clock_error(&self, ms: u64) {
        self.set_ahead(ms).await;
        self.deposit(1).await;
        let last = self.cluster.nodes.len().min(2);
        eventually("it has arrived", async || self.balance(last).await == Some(100)).await;
        self.set_ahead(0).await;
    }

    async fn deposit(&self, region: usize) {
        self.request(region, Operation::UpdateItem, add(TABLE, "a")).await;
    }

    async fn balance(&self, region: usize) -> Option<u64> {
        balance(&self.cluster, region, TABLE, "a").await
    }

    async fn request(&self, region: usize, operation: Operation, body: Value) -> Value {
        succeeds(&self.cluster, region, &(operation, body)).await
    }

    async fn admin(&self, region: usize, call: AdminCall) -> Value {
        answered(async || self.cluster.node(region).call(call.clone()).await).await
    }

    async fn await_parked(&self, origin: usize, target: usize) {
        let origin = self.cluster.node(origin);
        let name = format!("region-{target}");
        eventually("the change is parked", async || {
            !origin.replication.status_of_region(&name).await.parked.is_empty()
        })
        .await;
    }

    async fn expect_refusal(&self, call: AdminCall, text: &str) {
        answered(async || match self.cluster.node(1).call(call.clone()).await {
            Ok(response) => panic!("{call:?} succeeds: {response}"),
            Err(error) if error.to_string().contains(text) => Ok(()),
            Err(error) => Err(error),
        })
        .await;
    }

    async fn tables_ahead(&self, region: usize) -> Vec<String> {
        let status =
            ClusterStatus::from_json(&self.admin(region, AdminCall::Status).await).unwrap();
        let findings = status.table_findings.into_iter();
        findings
            .filter(|it| it.kind == TableFindingKind::VersionsAhead)
            .map(|it| it.table)
            .collect()
    }

    async fn set_recovery(&self, table: &str, is_enabled: bool) {
        let recovery = json!({"PointInTimeRecoveryEnabled": is_enabled});
        let body = json!({"TableName": table, "PointInTimeRecoverySpecification": recovery});
        self.request(1, Operation::UpdateContinuousBackups, body).await;
    }

    async fn await_restorable(&self, table: &str, at_ms: u64) {
        let node = self.cluster.node(1);
        eventually("the time is restorable", async || {
            let window = node.restorable(&node.table(table).unwrap(), None).await;
            window.is_ok_and(|it| it.is_some_and(|it| it.latest_ms >= at_ms))
        })
        .await;
    }
}

fn evacuate(abort: bool) -> AdminCall {
    let target = (!abort).then(|| "region-2".to_owned());
    AdminCall::RegionEvacuate {
        region: "region-1".into(),
        target,
        abort,
        keep_regional: false,
        force: false,
    }
}

const PARKED: &str = "their versions are ahead of its clock";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_change_counts_as_lag_and_prevents_planned_moves() {
    let stepped = Stepped::start(2).await;
    stepped.clock_error(HOUR_MS).await;
    stepped.deposit(1).await;
    stepped.await_parked(1, 2).await;

    let lags = Lags::from_json(&stepped.admin(2, AdminCall::Lag).await).unwrap();
    assert!(lags.lag[0].lag_ms > Some(HOUR_MS / 2), "{lags:?}");
    eventually("the health report shows the lag", async || {
        stepped.cluster.node(2).context.performance.lag_ms().values().any(|ms| *ms > HOUR_MS / 2)
    })
    .await;
    assert_eq!(stepped.tables_ahead(1).await, [TABLE]);

    stepped.expect_refusal(evacuate(false), PARKED).await;
    let moved = stepped
        .cluster
        .node(1)
        .replication
        .move_tables(vec![TABLE.into()], Some("region-2".into()));
    assert!(moved.await.unwrap_err().to_string().contains(PARKED));
    let failback = AdminCall::RegionRestore { region: "region-2".into(), force: false };
    stepped.expect_refusal(failback, PARKED).await;

    // The hour passes.
    stepped.set_ahead(HOUR_MS).await;
    stepped.admin(1, evacuate(false)).await;
    assert_eq!(stepped.balance(2).await, Some(200));
    assert!(stepped.tables_ahead(1).await.is_empty());
    stepped.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abort_is_refused_while_forwarded_writes_are_parked() {
    let stepped = Stepped::start(2).await;
    stepped.clock_error(HOUR_MS).await;
    let node = stepped.cluster.node(1);
    let record = || node.context.control.global_state().regions()["region-1"].clone();
    let draining = RegionStatus::Draining { target: "region-2".into() };
    answered(async || {
        node.replication.set_region_status("region-1", draining.clone(), record().epoch).await
    })
    .await;
    stepped.deposit(2).await;
    stepped.await_parked(2, 1).await;
    stepped.expect_refusal(evacuate(true), PARKED).await;
    assert_eq!(record().status, draining);
    stepped.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_rpo_limit_refuses_writes_that_would_be_parked_for_longer() {
    let stepped = Stepped::start(2).await;
    set_limit(&stepped.cluster, Some(RpoLimit::MIN)).await;
    stepped.clock_error(HOUR_MS).await;
    let deposit = (Operation::UpdateItem, add(TABLE, "a"));
    send(&stepped.cluster, 1, &deposit).await.unwrap_err();
    assert_eq!(stepped.balance(1).await, Some(100));
    stepped.set_ahead(HOUR_MS).await;
    stepped.deposit(1).await;
    stepped.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_is_not_complete_while_its_items_are_parked() {
    let stepped = Stepped::start(3).await;
    stepped.clock_error(HOUR_MS).await;
    let body =
        json!({"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": "region-3"}}]});
    stepped.request(1, Operation::UpdateTable, body).await;
    stepped.await_parked(1, 3).await;
    let node = stepped.cluster.node(3);
    let is_incomplete =
        || node.context.control.region_state().is_incomplete(&node.table(TABLE).unwrap());
    rt::sleep(Duration::from_secs(3)).await;
    assert!(is_incomplete());
    stepped.set_ahead(HOUR_MS).await;
    eventually("it takes over", async || !is_incomplete()).await;
    assert_eq!(stepped.balance(3).await, Some(100));
    stepped.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_that_a_step_has_made_ambiguous_is_refused_also_afterwards() {
    let stepped = Stepped::start(1).await;
    let node = stepped.cluster.node(1);
    stepped.set_recovery(TABLE, true).await;
    stepped.await_restorable(TABLE, 1).await;
    let before_ms = node.now_ms();
    rt::sleep(Duration::from_secs(3)).await;
    stepped.clock_error(HOUR_MS).await;
    stepped.deposit(1).await;
    let at_ms = node.now_ms() + 1;
    let table = node.table(TABLE).unwrap().id;
    eventually("the period is recorded", async || {
        node.ambiguous_period(None, table, at_ms).await.is_ok_and(|it| it.is_some())
    })
    .await;

    let restore = |target: &str, ms: u64| {
        let body = json!({"SourceTableName": TABLE, "TargetTableName": target, "RestoreDateTime": ms as f64 / 1000.0});
        (Operation::RestoreTableToPointInTime, body)
    };
    let export = json!({
        "TableArn": format!("arn:aws:dynamodb:region-1:000000000000:table/{TABLE}"),
        "S3Bucket": "bucket",
        "ExportTime": at_ms as f64 / 1000.0,
    });
    for ahead_ms in [0, HOUR_MS + 60_000] {
        stepped.set_ahead(ahead_ms).await;
        let error = send(&stepped.cluster, 1, &restore("wrong", at_ms)).await.unwrap_err();
        assert!(
            matches!(&error, ApiError::InvalidRestoreTime(why) if why.contains("set back")),
            "{error:?}"
        );
        let request = (Operation::ExportTableToPointInTime, export.clone());
        let error = send(&stepped.cluster, 1, &request).await.unwrap_err();
        assert!(format!("{error:?}").contains("set back"), "{error:?}");
        let rewind =
            RewindRequest { table: TABLE.into(), to_ms: at_ms, ..RewindRequest::default() };
        let call = AdminCall::Rewind { call: Box::new(RewindCall::Preview(rewind)), caller: None };
        stepped.expect_refusal(call, "set back").await;
    }

    let after_ms = node.now_ms();
    stepped.await_restorable(TABLE, after_ms).await;
    for (target, at_ms, expected) in [("before", before_ms, None), ("after", after_ms, Some(200))] {
        succeeds(&stepped.cluster, 1, &restore(target, at_ms)).await;
        eventually("it is restored", async || node.table(target).is_some_and(|it| it.serves()))
            .await;
        assert_eq!(balance(&stepped.cluster, 1, target, "a").await, expected);
    }
    stepped.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_of_a_deleted_table_has_the_writes_that_are_ahead() {
    let stepped = Stepped::start(1).await;
    let node = stepped.cluster.node(1);
    stepped.set_recovery(TABLE, true).await;
    stepped.await_restorable(TABLE, 1).await;
    stepped.clock_error(HOUR_MS).await;
    stepped.request(1, Operation::DeleteTable, json!({"TableName": TABLE})).await;
    eventually("its time follows the last write", async || {
        let state = node.context.control.region_state();
        state.all_backups().values().any(|backup| backup.at_ms > node.now_ms() + HOUR_MS / 2)
    })
    .await;
    // The deletion would otherwise wait for that time.
    stepped.set_recovery(TABLE, false).await;
    eventually("it is gone", async || node.table(TABLE).is_none()).await;
    stepped.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_sleeps_during_the_correction_is_marked_too() {
    let stepped = Stepped::start(1).await;
    let node = stepped.cluster.node(1);
    stepped.set_recovery(TABLE, true).await;
    stepped.await_restorable(TABLE, 1).await;
    stepped.set_ahead(HOUR_MS).await;
    stepped.deposit(1).await;
    fall_asleep([node]).await;
    stepped.set_ahead(0).await;
    let table = node.table(TABLE).unwrap().id;
    eventually("the period is recorded", async || {
        node.ambiguous_period(None, table, node.now_ms()).await.is_ok_and(|it| it.is_some())
    })
    .await;
    stepped.cluster.stop().await;
}

/// Two regions cannot tell whose clock is wrong.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_writes_do_not_postpone_the_parked_ones_of_a_region_that_stays_ahead() {
    let cluster = Cluster::start_with(2, |options| {
        let ahead_ms =
            Arc::new(AtomicU64::new(if options.options.node.0 == 1 { 4_000 } else { 0 }));
        options.options.clock =
            Arc::new(SteppedClock { wall: Arc::clone(&options.options.clock), ahead_ms });
    });
    let cluster = cluster.await;
    create(&cluster, 2, &[TABLE]).await;
    assert!(cluster.node(1).now_ms() > cluster.node(2).now_ms() + 3_000);
    eventually("a write arrives", async || {
        succeeds(&cluster, 1, &(Operation::UpdateItem, add(TABLE, "a"))).await;
        rt::sleep(Duration::from_millis(500)).await;
        balance(&cluster, 2, TABLE, "a").await.is_some()
    })
    .await;
    cluster.stop().await;
}

/// Follows `docs/operations/clocks.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_replaces_a_table_whose_versions_are_a_year_ahead() {
    const COPY: &str = TABLES[1];
    let stepped = Stepped::start(2).await;
    let cluster = &stepped.cluster;
    stepped.clock_error(YEAR_MS).await;
    stepped.deposit(1).await;
    stepped.await_parked(1, 2).await;

    create(cluster, 2, &[COPY]).await;
    stepped.set_recovery(COPY, true).await;
    let scan = json!({"TableName": TABLE, "ConsistentRead": true});
    for item in stepped.request(1, Operation::Scan, scan).await["Items"].as_array().unwrap() {
        stepped.request(1, Operation::PutItem, json!({"TableName": COPY, "Item": item})).await;
    }

    let delete = json!({"TableName": TABLE});
    stepped.request(1, Operation::DeleteTable, delete.clone()).await;
    rt::sleep(Duration::from_secs(3)).await;
    assert!(cluster.node(1).table(TABLE).is_some(), "the removal waits for the parked change");
    stepped.admin(1, AdminCall::TableForceDrop { table: TABLE.into() }).await;
    eventually("the replica is gone", async || cluster.node(1).table(TABLE).is_none()).await;
    stepped.request(2, Operation::DeleteTable, delete).await;
    eventually("the table is gone", async || cluster.node(2).table(TABLE).is_none()).await;

    stepped.await_restorable(COPY, cluster.node(1).now_ms()).await;
    for region in [1, 2] {
        assert!(stepped.tables_ahead(region).await.is_empty());
    }
    stepped.admin(1, evacuate(false)).await;
    assert_eq!(balance(cluster, 2, COPY, "a").await, Some(200));
    stepped.cluster.stop().await;
}
