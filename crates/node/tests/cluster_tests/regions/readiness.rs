//! The evidence of real nodes predicts what their status reports once a region has stopped.

use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_admin::readiness::{Evidence, predict};
use meridian_admin::types::Outlook;
use meridian_node::admin::inspect::status;
use meridian_node::admin::readiness::evidence;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_is_predicted_to_need_an_operator_is_named_in_the_outage() {
    let cluster = Cluster::global_table(3).await;
    let replication = &cluster.node(1).replication;
    let writer = "region-2";
    answered(async || replication.move_tables(vec!["t".into()], Some(writer.into())).await).await;
    cluster.put(2, "k", "v").await;
    answered(async || {
        let mut nodes = Vec::new();
        for node in &cluster.nodes {
            nodes.push(evidence(node, false).await);
        }
        let regions = predict(&Evidence { nodes, ..Evidence::default() }).regions;
        let [first, second] = [0, 1].map(|at| &regions[at].tables[0]);
        let is_expected = first.outlook == Outlook::Unaffected
            && second.outlook == Outlook::NeedsOperator
            && second.served_in.as_deref() == Some("region-1")
            && second.command.as_deref() == Some("meridian admin region fail region-2")
            && second.writes_at_risk_max == Some(0);
        if is_expected { Ok(()) } else { Err(regions) }
    })
    .await;

    cluster.node(2).stop().await;
    eventually("the status names the table", async || {
        let rows = status(cluster.node(3)).await.unavailable_tables;
        rows.iter().any(|it| it.table == "t" && it.silent_regions == [writer] && it.resumes_if_lost)
    })
    .await;
    cluster.stop().await;
}
