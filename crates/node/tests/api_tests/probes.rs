//! ProbeTable: what it commits, what it leaves alone, and who may call it.

use crate::api_tests::{Served, ask, make_table, told};
use crate::cluster_tests::harness::testing::eventually;
use meridian_base::{GroupId, Position};
use meridian_wire::ApiError;
use meridian_wire::Operation::ProbeTable;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probe_commits_an_entry_in_each_partition_and_is_no_write() {
    let served = Served::start(1).await;
    make_table(&served, "table").await;
    let probe = async |limit: u32| {
        let body = format!(r#"{{"TableName":"table","Limit":{limit}}}"#);
        told(&served, ProbeTable, &body).await["PartitionCount"].clone()
    };
    assert_eq!(probe(3).await, 3);
    assert_eq!(probe(16).await, 4);

    let hosting = &served.node().context.hosting;
    let partitions = hosting.partitions();
    let applied = || {
        let groups = partitions.iter().map(|hosted| GroupId::Partition(hosted.spec.partition));
        groups.map(|group| hosting.applied(group).unwrap().0).collect::<Vec<_>>()
    };
    let before = applied();
    for _ in 0..10 {
        probe(16).await;
    }
    eventually("every partition has applied the probes", async || {
        applied().iter().zip(&before).all(|(now, before)| *now >= before + 10)
    })
    .await;
    for hosted in &partitions {
        assert_eq!(hosted.replica.end(), Position(0), "the change log stays empty");
        assert_eq!((hosted.load.client_writes(), hosted.load.keys()), (0, 0));
    }

    let missing = ask(&served, ProbeTable, r#"{"TableName":"missing"}"#).await;
    assert!(matches!(missing, Err(ApiError::ResourceNotFound(_))), "{missing:?}");
    let excessive = ask(&served, ProbeTable, r#"{"TableName":"table","Limit":17}"#).await;
    assert!(matches!(excessive, Err(ApiError::Validation(_))), "{excessive:?}");
    served.cluster.stop().await;
}
