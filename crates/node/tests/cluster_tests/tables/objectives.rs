//! Recovery objectives, and the restore tests that a report lists beside them.

use crate::cluster_tests::harness::testing::{Cluster, answered, change, eventually};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::{Objective, Objectives, RecoveryHistory, TableObjective};
use meridian_api::backend::Backend;
use meridian_base::BackupId;
use meridian_control::region::{Command, LocalChange, RunCommand, ScheduledRun, TestResult};
use meridian_node::Node;

fn by_name(pattern: &str) -> Objective {
    Objective {
        name: "named".to_owned(),
        tables: vec![pattern.to_owned()],
        rto_ms_max: Some(9000),
        rpo_ms_max: Some(2000),
        ..Objective::default()
    }
}

fn set(objective: &Objective) -> AdminCall {
    AdminCall::SetObjective(Box::new(objective.clone()))
}

async fn listed(node: &Node) -> Objectives {
    Objectives::from_json(&answered(async || node.call(AdminCall::Objectives).await).await).unwrap()
}

async fn shows(node: &Node, rto_ms_max: Option<u64>, rpo_ms_max: Option<u64>) {
    let expected = TableObjective { rto_ms_max, rpo_ms_max };
    eventually("the table has the limits", async || {
        listed(node).await.tables.get("t") == Some(&expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_strictest_limits_apply_and_the_tags_of_one_region_count_in_all() {
    let cluster = Cluster::global_table(2).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    let tagged = Objective {
        name: "tagged".to_owned(),
        tags: [("tier".to_owned(), "g*".to_owned())].into(),
        rto_ms_max: Some(5000),
        ..Objective::default()
    };
    for objective in [by_name("t*"), tagged] {
        answered(async || second.call(set(&objective)).await).await;
    }
    eventually("the tags are reported as unused", async || {
        matches!(&listed(second).await.unmatched[..], [only] if only.selector == "tier=g*")
    })
    .await;
    shows(second, Some(9000), Some(2000)).await;

    let tag = LocalChange::Tag([("tier".to_owned(), "gold".to_owned())].into());
    answered(async || first.change_local_settings("t", tag.clone()).await).await;
    for node in [first, second] {
        shows(node, Some(5000), Some(2000)).await;
        assert!(listed(node).await.unmatched.is_empty());
    }

    let remove = AdminCall::RemoveObjective { name: "named".to_owned() };
    let is_removed = || !first.context.control.global_state().objectives().contains_key("named");
    change(async || first.call(remove.clone()).await, is_removed).await;
    shows(second, Some(5000), None).await;
    eventually("a second removal is refused", async || {
        matches!(first.call(remove.clone()).await, Err(AdminError::NotFound(_)))
    })
    .await;

    second.context.options.switch.set(true);
    shows(second, Some(5000), None).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_objective_is_refused() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    for wrong in [
        Objective { name: "a b".to_owned(), ..by_name("t") },
        Objective { rto_ms_max: None, rpo_ms_max: None, ..by_name("t") },
        Objective { tables: Vec::new(), ..by_name("t") },
        Objective { tags: [("k".to_owned(), "v".repeat(20_000))].into(), ..by_name("t") },
        by_name("t?"),
    ] {
        let result = node.call(set(&wrong)).await;
        assert!(matches!(result, Err(AdminError::Invalid(_))), "{result:?}");
    }
    assert!(listed(node).await.objectives.is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_restore_test_stays_listed_after_a_pass() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let table = node.table("t").unwrap().id;
    // The first two results do not outlast their table, so the pass replaces the failure.
    for (ended_ms, fails) in [(1, true), (2, false), (3, true), (4, false)] {
        let result = TestResult {
            backup: BackupId(1),
            ended_ms,
            restore_ms: 7,
            error: fails.then(|| "items differ".to_owned()),
            outlasts_table: ended_ms > 2,
        };
        let run = ScheduledRun { plan: ended_ms.div_ceil(2), scheduled_ms: ended_ms };
        let command = Command::Run(RunCommand::Tested { table, run, result });
        answered(async || node.context.control.region(&command).await).await.unwrap();
    }
    eventually("the tests are listed", async || {
        let response = node.call(AdminCall::RecoveryHistory).await.unwrap();
        let tests = RecoveryHistory::from_json(&response).unwrap().restore_tests;
        let tests = Vec::from_iter(tests.iter().map(|it| (it.ended_ms, it.error.is_some())));
        tests == [(2, false), (3, true), (4, false)]
    })
    .await;
    cluster.stop().await;
}
