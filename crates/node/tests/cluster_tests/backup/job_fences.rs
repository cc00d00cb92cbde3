//! The fences with which partitions refuse the delayed writes of a job.

use crate::cluster_tests::harness::accounts::{KEYS, TABLES, start};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_api::backend::Backend;
use meridian_base::JobToken;
use meridian_model::{AttributeValue, Key};
use meridian_partition::{Action, Returns, Write};
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::refused::ItemError;
use std::sync::Arc;

const TABLE: &str = TABLES[0];

/// Fences the token `number` of the second region, and checks that only the next one can write.
async fn assert_fences(cluster: &Cluster, number: u64) {
    let node = cluster.node(2);
    let table = node.table(TABLE).unwrap().id;
    let region = node.context.catalog().region().unwrap();
    let stale = JobToken { region, number };
    let write = async |key: &str, token| {
        let key = Key { partition: AttributeValue::S(key.into()), sort: None };
        let write =
            Write { key, action: Action::Delete, condition: None, returns: Returns::default() };
        node.context
            .items
            .write_for_job(table, &ItemRequest::Write(Arc::new(write)), Some(token))
            .await
    };
    answered(async || write(KEYS[0], stale).await).await;
    answered(async || node.context.items.fence_jobs(table, stale.next()).await).await;
    for refused in futures_util::future::join_all(KEYS.map(|key| write(key, stale))).await {
        assert!(!matches!(refused, Ok(_) | Err(ItemError::Broken(_))), "{refused:?}");
    }
    answered(async || write(KEYS[0], stale.next()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fence_holds_in_the_region_and_in_its_write_region() {
    let cluster = start(2, 2, &[TABLE]).await;
    assert_fences(&cluster, 1).await;
    let replication = &cluster.node(1).replication;
    answered(async || replication.move_tables(vec![TABLE.into()], Some("region-1".into())).await)
        .await;
    eventually("the move is known", async || {
        cluster.node(2).table(TABLE).unwrap().write_region().unwrap().is("region-1")
    })
    .await;
    assert_fences(&cluster, 5).await;
    cluster.stop().await;
}
