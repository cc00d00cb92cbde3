//! Replicas that are being backfilled: what they forward and refuse, their takeover, and the loss of their source.

use super::handover::{increment, lost_among};
use super::outdated_state::set_status;
use crate::cluster_tests::harness::accounts::{
    KEYS, TABLES, add, balance, deposit, key, send, send_with_tokens, start, succeeds,
};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication, region_fault,
};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_admin::types::PromoteRequest;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_control::global::RegionStatus;
use meridian_control::region::{Command, TableRecord};
use meridian_control::table::ReplicaStatus;
use meridian_replica::network::is_alive;
use meridian_routing::fencing::Tokens;
use meridian_wire::{ApiError, Operation};
use serde_json::json;

const TABLE: &str = TABLES[0];

pub(super) fn status(cluster: &Cluster, region: usize) -> Option<ReplicaStatus> {
    cluster.node(region).table(TABLE)?.replica_status(&format!("region-{region}"))
}

/// Adds a replica whose backfill lasts until the region's faults are removed.
pub(super) async fn begin_backfill(cluster: &Cluster, region: usize) {
    cluster.node(region).faults.set_network_faults(&[pause_replication(region as u64)]);
    let create = vec![ReplicaChange::Create(format!("region-{region}"))];
    let add = async || cluster.node(1).update_replicas(TABLE, create.clone()).await;
    change(add, || status(cluster, region).is_some()).await;
    eventually("it has partitions", async || {
        cluster.node(region).table(TABLE).is_some_and(|it| it.serves())
    })
    .await;
}

pub(super) async fn finish_backfill(cluster: &Cluster, region: usize) {
    let delay = region_fault(FaultKind::Delay { delay_ms: 60 }, region as u64);
    cluster.node(region).faults.set_network_faults(&[delay]);
    eventually("it takes over", async || status(cluster, region) == Some(ReplicaStatus::Active))
        .await;
}

/// The last region is being backfilled, and the others have account "b".
async fn backfilling(regions: usize) -> Cluster {
    let cluster = start(regions as u64, regions - 1, &[TABLE]).await;
    succeeds(&cluster, 1, &(Operation::UpdateItem, add(TABLE, "b"))).await;
    eventually("it is replicated", async || {
        balance(&cluster, regions - 1, TABLE, "b").await.is_some()
    })
    .await;
    begin_backfill(&cluster, regions).await;
    cluster
}

async fn is_refused(
    cluster: &Cluster,
    region: usize,
    request: &(Operation, serde_json::Value),
) -> bool {
    let refusal = send(cluster, region, request).await;
    matches!(refusal, Err(ApiError::ServiceUnavailable(text)) if text.contains("backfilled"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_forwarded_and_the_takeover_loses_no_increment() {
    let cluster = backfilling(2).await;
    let before = balance(&cluster, 1, TABLE, "b").await.unwrap().to_string();
    let get = succeeds(&cluster, 2, &(Operation::GetItem, key(TABLE, "b"))).await;
    assert_eq!(get["Item"]["n"]["N"], before);
    assert_eq!(
        succeeds(&cluster, 2, &(Operation::Scan, json!({"TableName": TABLE}))).await["Count"],
        1
    );

    let transaction = deposit("first", &KEYS);
    assert!(is_refused(&cluster, 2, &transaction).await);
    let routed = send_with_tokens(cluster.node(2), &transaction, Some(&Tokens::default())).await;
    let redirect = routed.unwrap_err().redirect.unwrap();
    assert_eq!(redirect.to_string(), "region-1;table/accounts=0");
    assert!(!cluster.node(2).is_complete(&cluster.node(2).table(TABLE).unwrap()).await);

    assert_eq!(lost_among(&cluster, &[2], finish_backfill(&cluster, 2)).await, 0);
    let late = send_with_tokens(cluster.node(1), &increment(), Some(&redirect.tokens)).await;
    let late = late.map_err(|failure| failure.error);
    assert!(matches!(late, Err(ApiError::ServiceUnavailable(_))), "{late:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_complete_replica_serves_when_the_source_fails() {
    let cluster = backfilling(3).await;
    cluster.node(1).stop().await;
    assert!(balance(&cluster, 3, TABLE, "b").await.is_some());
    succeeds(&cluster, 3, &increment()).await;
    answered(async || cluster.node(2).regions.region_fail("region-1", None, true).await).await;
    assert_eq!(lost_among(&cluster, &[3], finish_backfill(&cluster, 3)).await, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_do_not_return_to_a_source_that_has_failed() {
    let cluster = backfilling(3).await;
    let faults = &cluster.node(1).faults;
    faults.set_network_faults(&[region_fault(FaultKind::Isolate { traffic: Traffic::Both }, 1)]);
    balance(&cluster, 3, TABLE, "b").await;
    succeeds(&cluster, 3, &increment()).await;
    let served = balance(&cluster, 2, TABLE, "a").await;
    assert!(served.is_some());

    faults.set_network_faults(&[pause_replication(1)]);
    eventually("the first source responds again", async || {
        is_alive(&cluster.node(3).context.peers, cluster.node(1).context.id())
    })
    .await;
    assert_eq!(balance(&cluster, 3, TABLE, "a").await, served);
    cluster.stop().await;
}

/// A restart would make a node forget what the routers have reported.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalog_records_a_source_that_the_routers_have_left() {
    let cluster = backfilling(3).await;
    let node = cluster.node(3);
    node.context.notices.add_abandoned([("region-1".to_owned(), 0)].into());
    eventually("the region is recorded", async || {
        node.table(TABLE).unwrap().failed_sources.contains("region-1")
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recorded_source_serves_again_only_after_its_failback() {
    let cluster = backfilling(3).await;
    let node = cluster.node(3);
    let table = node.table(TABLE).unwrap().id;
    let record = Command::SetFailedSources { table, regions: ["region-1".to_owned()].into() };
    answered(async || node.context.control.region(&record).await).await.unwrap();
    eventually("it is recorded", async || !node.table(TABLE).unwrap().failed_sources.is_empty())
        .await;

    node.context.notices.add_abandoned([("region-2".to_owned(), 0)].into());
    assert_eq!(node.context.items.abandoned_sources(&node.table(TABLE).unwrap()), None);

    for status in [RegionStatus::Lost, RegionStatus::Recovering, RegionStatus::Active] {
        set_status(node, "region-1", status).await;
    }
    eventually("only the second region is recorded", async || {
        node.table(TABLE).unwrap().failed_sources == ["region-2".to_owned()].into()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_partial_replica_serves_only_after_its_promotion() {
    let cluster = start(3, 1, &[TABLE]).await;
    begin_backfill(&cluster, 2).await;
    let node = cluster.node(2);
    let promote =
        async || node.call(AdminCall::TablePromote(PromoteRequest { table: TABLE.into() })).await;
    eventually("a backfill with a source is not promoted", async || {
        matches!(promote().await, Err(AdminError::Refused(_)))
    })
    .await;

    cluster.node(1).stop().await;
    answered(async || node.regions.region_fail("region-1", None, true).await).await;
    answered(async || node.regions.region_remove("region-1", true).await).await;
    node.faults.set_network_faults(&[]);
    let findings = async || node.call(AdminCall::Status).await.unwrap()["table_findings"].clone();
    assert_eq!(
        findings().await,
        json!([{"region": "region-2", "table": TABLE, "kind": "PartialReplica"}])
    );
    assert!(is_refused(&cluster, 2, &increment()).await);

    answered(async || promote().await).await;
    succeeds(&cluster, 2, &increment()).await;
    assert!(findings().await.is_null());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_being_removed_provides_no_backup() {
    let cluster = backfilling(2).await;
    let table = cluster.node(2).table(TABLE).unwrap();
    let mut going = TableRecord::clone(&cluster.node(1).table(TABLE).unwrap());
    assert!(
        cluster.node(1).is_complete(&going).await && !cluster.node(2).is_complete(&table).await
    );
    going.global.as_mut().unwrap().replicas.insert("region-1".into(), ReplicaStatus::Deleting);
    assert!(!cluster.node(1).is_complete(&going).await);
    cluster.stop().await;
}
