//! Eventually consistent reads of a region of three nodes.

use crate::cluster_tests::backup::backups::{begin_backup, is_available, restore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, eventually, get, put};
use futures_util::FutureExt;
use meridian_api::backend::{Backend, Consistency};
use meridian_base::GroupId;
use meridian_model::{AttributeValue, Key};
use meridian_replica::items::written::CATCH_UP_TIMEOUT;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const ROUNDS: usize = 200;
/// Ends the stall of a replica that has become the leader.
const STALL_MAX: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_one_node_reads_what_it_wrote() {
    let region = Region::start(EngineKind::Memory).await;
    let mut late = 0;
    for round in 0..ROUNDS {
        for (id, node) in &region.nodes {
            let (key, value) = (format!("k{}", round % 9), format!("{round} by {id}"));
            put(node, &key, &value).await;
            let began = Instant::now();
            if get(node, &key).await != Some(value) {
                assert!(began.elapsed() >= CATCH_UP_TIMEOUT, "{key} was not waited for");
                late += 1;
            }
        }
    }
    assert!(late < ROUNDS / 2, "{late} reads showed what was before");
    region.stop().await;
}

#[tokio::test]
async fn a_lagging_replica_does_not_serve_a_restored_table_without_its_items() {
    let region = Region::start(EngineKind::Memory).await;
    let keys = Vec::from_iter((0..8).map(|number| format!("k{number}")));
    for key in &keys {
        put(region.node(1), key, "v").await;
    }
    let backup = begin_backup(region.node(1), "b").await;
    eventually("the backup is complete", async || is_available(region.node(1), backup).await).await;

    // In each new partition, the replica that is the last to apply an entry stalls. It is a follower.
    let old = region.node(1).table("t").unwrap().partitions.clone();
    let (resume, mut appliers) = (watch::Sender::new(()), HashMap::<_, Vec<_>>::new());
    let resumed = resume.subscribe();
    rt::set_interceptor(Box::new(move |point| {
        let rt::Point::Apply(GroupId::Partition(id)) = point else { return None };
        let (tasks, task) = (appliers.entry(id).or_default(), tokio::task::try_id());
        if !tasks.contains(&task) {
            tasks.push(task);
        }
        let mut resumed = resumed.clone();
        let stall = async move { drop(rt::timeout(STALL_MAX, resumed.changed()).await) };
        (!old.contains(&id) && tasks.get(2) == Some(&task)).then(|| stall.boxed())
    }));
    restore(region.node(1), "restored", backup).await;
    for node in region.nodes.values() {
        let serving = || node.table("restored").filter(|table| table.serves());
        let table = answered(async || serving().ok_or("it is not active")).await;
        for key in &keys {
            let key = Key { partition: AttributeValue::S(key.clone()), sort: None };
            let read = async || node.get(&table, key.clone(), Consistency::Eventual).await;
            assert!(answered(read).await.item.is_some(), "node {} lacks {key:?}", node.id());
        }
    }
    drop(resume);
    region.stop().await;
}
