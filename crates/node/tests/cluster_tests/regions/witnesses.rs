//! The role of a witness.

use crate::cluster_tests::harness::testing::{Cluster, answered, definition, eventually};
use meridian_admin::backend::{AdminBackend, AdminError};
use meridian_api::backend::{Backend, ChangeError, ReplicaChange};
use meridian_control::global::Refusal;

const WITNESS: &str = "region-2";

/// Table `t` is in the regions 1 and 3.
async fn start() -> Cluster {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.add_replica(3).await;
    cluster
}

async fn refusal(cluster: &Cluster, region: &str) -> String {
    answered(async || match cluster.node(3).regions.set_role(region, true).await {
        Err(AdminError::Refused(text)) => Ok(text),
        other => Err(other),
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_gets_no_tables_and_no_traffic() {
    let cluster = start().await;
    let witness = cluster.node(2);
    answered(async || witness.regions.set_role(WITNESS, true).await).await;
    eventually("every node knows the role", async || {
        cluster.nodes.iter().all(|node| node.context.control.global_state().is_witness(WITNESS))
    })
    .await;
    assert!(witness.region_ready().await.unwrap_err().contains("witness"));
    let created = witness.create_table("own", definition(), Vec::new()).await;
    assert!(matches!(created, Err(ChangeError::Global(Refusal::Witness { .. }))), "{created:?}");
    eventually("a replica is refused", async || {
        let create = vec![ReplicaChange::Create(WITNESS.to_owned())];
        let added = cluster.node(1).update_replicas("t", create).await;
        matches!(added, Err(ChangeError::Global(Refusal::Witness { .. })))
    })
    .await;
    let evacuated =
        witness.replication.evacuate("region-1", Some(WITNESS.to_owned()), true, false).await;
    assert!(evacuated.unwrap_err().to_string().contains("is a witness"));

    answered(async || witness.regions.set_role(WITNESS, false).await).await;
    eventually("it serves", async || witness.region_ready().await.is_ok()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_with_a_regional_table_cannot_become_a_witness() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    assert!(refusal(&cluster, "region-1").await.contains("it has tables: t;"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undeclared_witness_is_not_the_default_target_of_an_evacuation() {
    let cluster = start().await;
    let node = cluster.node(3);
    answered(async || node.replication.evacuate("region-1", None, false, false).await).await;
    let global = node.context.control.global_state();
    assert_eq!(global.regions()["region-1"].handover.evacuated_to.as_deref(), Some("region-3"));
    cluster.stop().await;
}
