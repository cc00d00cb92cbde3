//! The failback of a region whose table has a namesake in another region.

use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, make_table};
use meridian_admin::backend::AdminError;

async fn lose_second_region(cluster: &Cluster) {
    answered(async || cluster.node(1).regions.region_fail("region-2", None, true).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_hides_a_replacement_only_if_it_is_forced() {
    let cluster = Cluster::start(2).await;
    make_table(cluster.node(2)).await;
    lose_second_region(&cluster).await;
    make_table(cluster.node(1)).await;
    let replication = &cluster.node(1).replication;
    eventually("it is refused", async || match replication.fail_back("region-2", false).await {
        Ok(failback) => panic!("{failback:?}"),
        Err(error) => {
            matches!(error, AdminError::Refused(text) if text.contains("another table t"))
        }
    })
    .await;
    let names_both =
        |warnings: Vec<String>| warnings.iter().any(|it| it.contains("different tables named t"));
    assert!(names_both(
        answered(async || replication.fail_back("region-2", true).await).await.warnings
    ));

    // Both tables have been in service together since.
    lose_second_region(&cluster).await;
    assert!(names_both(
        answered(async || replication.fail_back("region-2", false).await).await.warnings
    ));

    // The same holds if only a router has left the region.
    let context = &cluster.node(1).context;
    let restored_ms = context.control.global_state().regions()["region-2"].restored_ms.unwrap();
    context.notices.add_abandoned([("region-2".into(), restored_ms)].into());
    assert!(names_both(
        answered(async || replication.fail_back("region-2", false).await).await.warnings
    ));
    cluster.stop().await;
}
