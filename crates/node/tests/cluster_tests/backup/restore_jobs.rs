//! Restores, rebuilds and verifications that the region executes without their command.

use super::catalogue::archived;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{answered, change, eventually};
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    OperationState, RestoreJob, RestoreJobId, RestoreJobRequest, RestorePurpose,
};
use meridian_api::backend::Backend;
use meridian_backup::restore::jobs::{follow, start};
use meridian_node::Node;
use meridian_node::admin::operations::cancel_operation;
use meridian_node::admin::operations::list_operations;
use meridian_storage::EngineKind;

fn request(purpose: RestorePurpose, sources: &[(&str, &str)]) -> RestoreJobRequest {
    let sources = sources.iter().map(|(to, from)| ((*to).to_owned(), (*from).to_owned())).collect();
    RestoreJobRequest { purpose, sources, ..RestoreJobRequest::default() }
}

async fn begin(node: &Node, request: &RestoreJobRequest) -> u64 {
    answered(async || start(&node.restores, request.clone()).await).await.id.number
}

async fn outcome(node: &Node, number: u64, acknowledge: bool) -> RestoreJob {
    answered(async || {
        let job = follow(
            &node.restores,
            RestoreJobId { region: node.context.options.region.clone(), number },
            acknowledge,
        )
        .await
        .ok();
        job.filter(|it| it.state != OperationState::Running).ok_or("it has not ended")
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_and_a_verification_outlive_their_executor() {
    let mut region = Region::start(EngineKind::Memory).await;
    let (_, at_ms) = archived(&region).await;
    let leader = region.region_leader().await;
    let verify = request(RestorePurpose::Verify, &[("t.verify", "t")]);
    let rebuild = request(RestorePurpose::Rebuild, &[("bad", "none"), ("one", "t"), ("two", "t")]);
    let [verify, rebuild] =
        [verify, rebuild].map(|it| RestoreJobRequest { at_ms: Some(at_ms), ..it });
    let verification = begin(region.node(leader), &verify).await;
    let rebuilding = begin(region.node(leader), &rebuild).await;
    region.stop_node(leader).await;
    let node = region.node(leader % 3 + 1);

    let first = outcome(node, rebuilding, false).await;
    assert!(
        first.progress.starts_with("1 of 3 tables were not restored, among them bad"),
        "{first:?}"
    );
    let repeated = outcome(node, begin(node, &rebuild).await, true).await;
    assert_eq!((repeated.state, repeated.tables), (OperationState::Failed, first.tables));
    let third = outcome(node, begin(node, &rebuild).await, true).await;
    assert!(third.tables[1].failure.as_ref().unwrap().contains("table one exists, Active"));

    let totals = outcome(node, verification, false).await.verification.unwrap();
    assert_eq!((totals.items_restored, totals.items_live, totals.wrong), (20, Some(20), 0));
    eventually("the scratch table is gone", async || node.table("t.verify").is_none()).await;
    assert_eq!(begin(node, &verify).await, verification);
    outcome(node, verification, true).await;
    assert_ne!(begin(node, &verify).await, verification);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_can_be_cancelled_and_an_impossible_one_is_not_recorded() {
    let region = Region::start(EngineKind::Memory).await;
    archived(&region).await;
    let node = region.node(1);
    let verify = |sources| request(RestorePurpose::Verify, sources);
    for (request, expected) in [
        (verify(&[]), "at least 1"),
        (verify(&[("a/b", "t")]), "not a valid table name"),
        (verify(&[("copy", "none")]), "has no table none"),
        (RestoreJobRequest { at_ms: Some(1), ..verify(&[("copy", "t")]) }, "is not archived"),
    ] {
        let refusal =
            answered(async || match start(&node.restores, request.clone()).await.unwrap_err() {
                AdminError::Unavailable(reason) => Err(reason),
                refusal => Ok(refusal.to_string()),
            });
        assert!(refusal.await.contains(expected), "{expected}");
    }
    (1..=3).for_each(|id| suspend_planner(region.node(id), true));
    assert_eq!(begin(node, &verify(&[("copy", "t")])).await, 1);
    let listed = list_operations(node).await.operations;
    let listed = listed.iter().find(|it| it.id.starts_with("verify-backup/")).unwrap();
    let has_ended = || !node.context.control.region_state().restore_job(1).unwrap().is_running();
    change(async || cancel_operation(node, &listed.id).await, has_ended).await;
    assert_eq!(outcome(node, 1, true).await.state, OperationState::Cancelled);
    assert!(
        follow(&node.restores, RestoreJobId { region: "other".into(), number: 1 }, false)
            .await
            .is_err()
    );
    region.stop().await;
}
