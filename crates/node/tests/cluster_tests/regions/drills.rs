//! The lease of a drill, its undo by the cluster, and the history of runs. The tests act as the drill.

use crate::cluster_tests::cancellation::{GLOBAL, change_leader};
use crate::cluster_tests::harness::accounts::{create, start};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, DrillCall};
use meridian_admin::drill_claims::{RegionChange, outcomes};
use meridian_admin::types::{
    AcquireLeaseRequest, DrillLease, Measurements, RegionState, RegionSummary, RenewLeaseRequest,
    Run, RunVerdict, Runs, RunsQuery, TableOutcome, TableResult,
};
use meridian_api::backend::Backend;
use meridian_control::drills::lease::{Claims, RegionClaim, SeenRoute};
use meridian_control::global::RegionStatus;
use meridian_node::Node;
use meridian_node::admin::operations::{cancel_operation, list_operations};

const DRILL: &str = "drill-00000000000000aa";
const NEXT: &str = "drill-00000000000000bb";
const REGION: &str = "region-1";
const TABLE: &str = "orders";
/// Longer than any test.
const LONG_MS: u64 = 3_600_000;

async fn call<R: Body>(node: &Node, call: DrillCall) -> Result<R, AdminError> {
    let response = node.call(AdminCall::Drill(Box::new(call))).await?;
    Ok(R::from_json(&response).unwrap())
}

async fn is_granted(node: &Node, request: DrillCall) -> bool {
    answered(async || call::<DrillLease>(node, request.clone()).await).await.is_granted
}

fn acquire(id: &str, duration_ms: u64) -> DrillCall {
    let id = id.to_owned();
    let scenario = "test".to_owned();
    DrillCall::Acquire(AcquireLeaseRequest { id, scenario, is_unattended: true, duration_ms })
}

/// Journals an evacuation of the region, which is the write region of the table.
fn claim_evacuation() -> DrillCall {
    let region = RegionSummary { name: REGION.to_owned(), state: RegionState::Active, epoch: 1 };
    let expected = outcomes(&region, RegionChange::Evacuate);
    let claim = RegionClaim { expected, disrupted: true, had_outage: false };
    let seen = SeenRoute { write_region: REGION.to_owned(), epoch: 0 };
    let journal = Claims {
        regions: [(REGION.to_owned(), claim)].into(),
        write_regions: [(TABLE.to_owned(), REGION.to_owned())].into(),
        seen_routes: [(TABLE.to_owned(), seen)].into(),
        ..Claims::default()
    };
    DrillCall::Renew(RenewLeaseRequest { id: DRILL.to_owned(), version: 1, journal: Some(journal) })
}

/// Acts as a drill that is about to evacuate `region-1`.
pub(super) async fn begin_evacuation_drill(node: &Node) {
    assert!(is_granted(node, acquire(DRILL, LONG_MS)).await);
    assert!(is_granted(node, claim_evacuation()).await);
}

async fn evacuate(node: &Node) {
    answered(async || node.replication.evacuate(REGION, None, false, false).await).await;
}

/// Cancels an operation, which may no longer be listed after an attempt with an unknown outcome.
async fn cancel(node: &Node, id: &str) {
    let is_cancellable = async || {
        list_operations(node).await.operations.iter().any(|it| it.id == id && it.cancellable)
    };
    eventually("it is listed", async || is_cancellable().await).await;
    eventually("it is cancelled", async || {
        cancel_operation(node, id).await.is_ok() || !is_cancellable().await
    })
    .await;
}

async fn runs(node: &Node) -> Vec<Run> {
    call::<Runs>(node, DrillCall::Runs(RunsQuery::default())).await.unwrap().runs
}

async fn await_undo(node: &Node) -> Run {
    eventually("the undo ends", async || {
        node.context.control.global_state().drills().ended.as_deref() == Some(DRILL)
    })
    .await;
    runs(node).await.remove(0)
}

fn status(node: &Node) -> RegionStatus {
    node.context.control.global_state().regions()[REGION].status.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_drill_is_undone_across_a_change_of_leader() {
    let cluster = start(3, 2, &[TABLE]).await;
    create(&cluster, 2, &[DRILL]).await;
    let node = cluster.node(2);
    let tables = vec![TABLE.to_owned(), DRILL.to_owned()];
    let pin = async || node.replication.move_tables(tables.clone(), Some(REGION.to_owned())).await;
    answered(pin).await;
    // The lease must not expire before the region is evacuated, however slow the machine is.
    cluster.nodes.iter().for_each(|node| node.context.tasks.set_suspended("drill lease", true));
    assert!(is_granted(node, acquire(DRILL, 1_000)).await);
    assert!(is_granted(node, claim_evacuation()).await);
    assert!(!is_granted(node, acquire(NEXT, LONG_MS)).await);
    evacuate(node).await;
    cluster.nodes.iter().for_each(|node| node.context.tasks.set_suspended("drill lease", false));
    eventually("it expires", async || {
        node.context.control.global_state().drills().has_lease_ended(DRILL)
    })
    .await;
    change_leader(&cluster.nodes, GLOBAL).await;

    let run = await_undo(node).await;
    assert_eq!((run.verdict, run.is_undo_abandoned), (RunVerdict::Undone, false));
    assert_eq!(status(node), RegionStatus::Active);
    let global = node.context.control.global_state();
    assert!(global.tables().get(TABLE).unwrap().write_region.is(REGION));
    eventually("the drill's table is gone", async || {
        cluster.nodes.iter().all(|node| node.table(DRILL).is_none())
    })
    .await;
    assert!(node.table(TABLE).is_some());
    assert!(!is_granted(node, claim_evacuation()).await);
    assert!(is_granted(node, acquire(NEXT, LONG_MS)).await);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_drill_is_fenced_and_an_operators_change_is_left_alone() {
    let cluster = Cluster::start(2).await;
    let node = cluster.node(2);
    assert!(is_granted(node, acquire(DRILL, LONG_MS)).await);
    assert!(is_granted(node, claim_evacuation()).await);
    answered(async || node.regions.region_fail(REGION, None, true).await).await;
    cancel(node, &format!("drill/{DRILL}")).await;

    let run = await_undo(node).await;
    let reason = run.reason.unwrap();
    assert!(reason.contains("cancelled") && reason.contains("left alone"), "{reason}");
    let failback = Box::new(AdminCall::RegionRestore { region: REGION.to_owned(), force: false });
    let fenced = DrillCall::Fenced { drill: DRILL.to_owned(), call: failback };
    assert!(matches!(call::<serde_json::Value>(node, fenced).await, Err(AdminError::Refused(_))));
    assert_eq!(status(node), RegionStatus::Lost);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_that_cannot_complete_is_cancelled() {
    let mut cluster = Cluster::start(3).await;
    assert!(is_granted(cluster.node(2), acquire(DRILL, LONG_MS)).await);
    assert!(is_granted(cluster.node(2), claim_evacuation()).await);
    evacuate(cluster.node(2)).await;
    cluster.nodes.remove(0).stop().await;
    let node = &cluster.nodes[0];
    cancel(node, &format!("drill/{DRILL}")).await;
    cancel(node, &format!("undo-drill/{DRILL}")).await;

    let run = await_undo(node).await;
    assert!(run.is_undo_abandoned && run.reason.unwrap().contains("return region-1 to service"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_are_recorded_and_measured() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    let result = TableResult {
        table: TABLE.to_owned(),
        outcome: TableOutcome::Recovered,
        rto_ms: Some(900),
        ..TableResult::default()
    };
    let id = "one".to_owned();
    let region = Some(REGION.to_owned());
    let run = Run { id, region, began_ms: 5, ended_ms: 9, tables: vec![result], ..Run::default() };
    let record = async |run: Run| call::<serde_json::Value>(node, DrillCall::Record(run)).await;
    answered(async || record(run.clone()).await).await;
    eventually("an unknown region is refused", async || {
        let elsewhere = Run { region: Some("mars".to_owned()), ..run.clone() };
        matches!(record(elsewhere).await, Err(AdminError::Invalid(_)))
    })
    .await;
    assert_eq!(runs(node).await, std::slice::from_ref(&run));
    let later = DrillCall::Runs(RunsQuery { from_ms: Some(10), ..RunsQuery::default() });
    assert!(call::<Runs>(node, later).await.unwrap().runs.is_empty());
    let measured = call::<Measurements>(node, DrillCall::Measurements).await.unwrap().measurements;
    assert_eq!(Vec::from_iter(measured.iter().map(|it| (it.rto_ms, it.at_ms))), [(Some(900), 9)]);

    let mut bounded = run.clone();
    bounded.tables[0].rto_ms = None;
    bounded.tables[0].rto_ms_min = Some(8_000);
    answered(async || record(bounded.clone()).await).await;
    let measured = call::<Measurements>(node, DrillCall::Measurements).await.unwrap().measurements;
    assert_eq!(measured[0].rto_bound_ms.as_ref().and_then(|rto| rto.meets(5_000)), Some(false));
    cluster.stop().await;
}
