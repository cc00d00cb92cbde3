//! `ClientRequestToken` across regions. Every region has another partition map.

use crate::cluster_tests::harness::accounts::{
    KEYS, Request, TABLES, add, add_replica, balance, deposit, key, send, start, succeeds,
    transaction,
};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, eventually, pause_replication, region_fault,
};
use crate::cluster_tests::splits::split_all;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::fault::FaultKind;
use meridian_api::backend::Backend;
use meridian_base::{Hlc, Position, RegionId, Version};
use meridian_model::{AttributeValue, Key};
use meridian_partition::transact::{DECISION_RETENTION_MS, Token, TokenRecord, Transact};
use meridian_partition::{ReadLimits, layout, read_token_log};
use meridian_replica::messages::items::ItemRequest;
use meridian_wire::{ApiError, Operation};
use serde_json::json;

async fn is_in_progress(cluster: &Cluster, region: usize, request: &Request) {
    eventually("the retry is in progress", async || {
        let response = send(cluster, region, request).await;
        assert!(response.is_err(), "the retry succeeded");
        matches!(response, Err(ApiError::TransactionInProgress(_)))
    })
    .await;
}

async fn reach(cluster: &Cluster, region: usize, keys: &[&str], wanted: u64) {
    for key in keys {
        eventually(&format!("{key} is {wanted} in region {region}"), async || {
            let found = balance(cluster, region, TABLES[0], key).await;
            assert!(found <= Some(wanted), "{key} is {found:?} in region {region}");
            found == Some(wanted)
        })
        .await;
    }
}

async fn put(cluster: &Cluster, region: usize, name: &str, n: u64) {
    let item = json!({"pk": {"S": name}, "n": {"N": n.to_string()}});
    let put = (Operation::PutItem, json!({"TableName": TABLES[0], "Item": item}));
    succeeds(cluster, region, &put).await;
}

fn token_records(cluster: &Cluster, region: usize) -> usize {
    let limits = ReadLimits { records: usize::MAX, bytes: usize::MAX };
    let partitions = cluster.node(region).context.hosting.partitions();
    let counts = partitions.iter().map(|hosted| {
        let range = layout::token_log(hosted.spec.partition, Position(0), Position(u64::MAX));
        read_token_log(hosted.engine.as_ref(), range, limits).unwrap().entries.len()
    });
    counts.sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_after_an_evacuation_or_a_failback_changes_nothing() {
    let cluster = start(2, 2, &TABLES[..1]).await;
    let partitions = |region| cluster.node(region).table(TABLES[0]).unwrap().partitions.len();
    assert_ne!(partitions(1), partitions(2));
    put(&cluster, 1, "deleted", 1).await;
    let statements = KEYS.map(|key| {
        json!({"Statement": format!("INSERT INTO accounts VALUE {{'pk': 'new-{key}', 'n': 1}}")})
    });
    let inserts = json!({"ClientRequestToken": "inserts", "TransactStatements": statements});
    let deletes = ["deleted", "absent"].map(|name| json!({"Delete": key(TABLES[0], name)}));
    let requests = [
        deposit("many", &KEYS),
        deposit("one", &["single"]),
        transaction("deletes", deletes),
        (Operation::ExecuteTransaction, inserts),
    ];
    // The second round shows that the conditions of a committed transaction are not evaluated again.
    for request in requests.iter().chain(&requests) {
        succeeds(&cluster, 1, request).await;
    }
    for overwritten in ["single", "deleted", "absent"] {
        put(&cluster, 1, overwritten, 7).await;
    }
    let region = || "region-1".to_owned();
    let evacuate = || AdminCall::RegionEvacuate {
        region: region(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    answered(async || cluster.node(2).call(evacuate()).await).await;
    for request in &requests {
        succeeds(&cluster, 2, request).await;
    }
    reach(&cluster, 2, &KEYS, 100).await;
    for overwritten in ["single", "deleted", "absent"] {
        assert_eq!(balance(&cluster, 2, TABLES[0], overwritten).await, Some(7));
    }
    let other =
        answered(async || match send(&cluster, 2, &deposit("one", &["single", "a"])).await {
            Err(ApiError::IdempotentParameterMismatch(_)) => Ok(()),
            other => Err(other),
        });
    other.await;

    let meanwhile = deposit("meanwhile", &KEYS);
    succeeds(&cluster, 2, &meanwhile).await;
    let restore = || AdminCall::RegionRestore { region: region(), force: false };
    answered(async || cluster.node(1).call(restore()).await).await;
    reach(&cluster, 1, &KEYS, 200).await;
    succeeds(&cluster, 1, &meanwhile).await;
    reach(&cluster, 1, &KEYS, 200).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partly_replicated_transaction_is_in_progress_until_the_rest_arrives() {
    let cluster = start(2, 2, &TABLES).await;
    // The first table has the home partition.
    for (paused, replicated) in [(TABLES[0], TABLES[1]), (TABLES[1], TABLES[0])] {
        let pause = FaultKind::PauseReplication { tables: vec![paused.to_owned()] };
        cluster.node(2).faults.set_network_faults(&[region_fault(pause, 1)]);
        let name = paused;
        let request = transaction(name, TABLES.map(|table| json!({"Update": add(table, name)})));
        succeeds(&cluster, 1, &request).await;
        let has_arrived = async || balance(&cluster, 2, replicated, name).await.is_some();
        eventually("one part arrives", has_arrived).await;
        is_in_progress(&cluster, 2, &request).await;
        assert_eq!(balance(&cluster, 2, paused, name).await, None);

        cluster.node(2).faults.set_network_faults(&[]);
        succeeds(&cluster, 2, &request).await;
        for (region, table) in [1, 2].into_iter().flat_map(|it| TABLES.map(|table| (it, table))) {
            assert_eq!(balance(&cluster, region, table, name).await, Some(100));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn effects_that_arrive_through_a_third_region_bring_their_token() {
    let cluster = start(3, 2, &TABLES[..1]).await;
    let copied = deposit("copied", &["copied"]);
    succeeds(&cluster, 1, &copied).await;
    add_replica(&cluster, TABLES[0], 3).await;
    succeeds(&cluster, 3, &copied).await;
    reach(&cluster, 3, &["copied"], 100).await;

    cluster.node(1).faults.set_network_faults(&[pause_replication(3)]);
    cluster.node(3).faults.set_network_faults(&[pause_replication(1)]);
    let built_on = deposit("built-on", &["x"]);
    let relayed = deposit("relayed", &KEYS);
    for request in [&relayed, &built_on] {
        succeeds(&cluster, 1, request).await;
    }
    reach(&cluster, 2, &KEYS, 100).await;
    reach(&cluster, 2, &["x"], 100).await;
    succeeds(&cluster, 2, &deposit("on-top", &["x"])).await;
    reach(&cluster, 3, &["x"], 200).await;
    succeeds(&cluster, 3, &built_on).await;
    reach(&cluster, 3, &["x"], 200).await;

    let records = 1 + KEYS.len() + 2;
    eventually("the records are forwarded", async || token_records(&cluster, 3) == records).await;
    is_in_progress(&cluster, 3, &relayed).await;
    cluster.node(1).context.options.switch.set(true);
    cluster.node(3).faults.set_network_faults(&[]);
    let fail = || AdminCall::RegionFail {
        region: "region-1".to_owned(),
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    answered(async || cluster.node(2).call(fail()).await).await;
    succeeds(&cluster, 3, &relayed).await;
    reach(&cluster, 3, &KEYS, 100).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_added_after_splits_recognizes_a_retry() {
    let cluster = start(3, 2, &TABLES[..1]).await;
    let request = deposit("before", &KEYS);
    succeeds(&cluster, 1, &request).await;
    reach(&cluster, 2, &KEYS, 100).await;
    for region in [1, 1, 2] {
        split_all(cluster.node(region), TABLES[0]).await;
    }
    add_replica(&cluster, TABLES[0], 3).await;
    assert_eq!(token_records(&cluster, 3), KEYS.len());
    succeeds(&cluster, 3, &request).await;
    reach(&cluster, 3, &KEYS, 100).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_records_than_one_message_holds_precede_the_next_write_and_expired_ones_go() {
    const LASTING: usize = 5_000;
    let cluster = start(2, 2, &TABLES[..1]).await;
    let node = cluster.node(1);
    let table = node.table(TABLES[0]).unwrap().id;
    let key = Key { partition: AttributeValue::S("a".to_owned()), sort: None };
    let key = key.encode().into_bytes();
    // As a third region forwards them.
    let store = async |prefix: &str, count: usize, lifetime_ms: u64| {
        let record = |n| TokenRecord {
            token: Token { token: format!("{prefix}-{n}"), fingerprint: 1 },
            key: key.clone(),
            version: Version { hlc: Hlc(1), region: RegionId::new(9) },
            expires_ms: node.now_ms() + lifetime_ms,
        };
        let step = Transact::StoreTokenRecords((0..count).map(record).collect());
        let request = ItemRequest::Transact(Box::new(step));
        answered(async || node.context.items.send_by_key(table, &key, &request).await).await;
        put(&cluster, 1, "a", count as u64).await;
    };
    store("brief", 2_500, 2_000).await;
    // Records that are logged at one position expire in the order of their tokens.
    reach(&cluster, 2, &["a"], 2_500).await;
    store("lasting", LASTING, DECISION_RETENTION_MS).await;
    reach(&cluster, 2, &["a"], LASTING as u64).await;
    assert!(token_records(&cluster, 2) >= LASTING);
    for region in [1, 2] {
        eventually("expired records go", async || token_records(&cluster, region) == LASTING).await;
    }
    cluster.stop().await;
}
