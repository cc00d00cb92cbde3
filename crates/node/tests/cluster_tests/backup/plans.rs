//! Backup plans on real nodes, whose clocks advance by a day at a time.

use crate::cluster_tests::backup::vaults::{backups, cluster, copies, fill};
use crate::cluster_tests::harness::accounts::send_to;
use crate::cluster_tests::harness::faulty_store::FaultyStore;
use crate::cluster_tests::harness::region::{FREE_MIN, Region};
use crate::cluster_tests::harness::testing::{answered, change, definition, eventually};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::{
    ApplyPlanRequest, BackupPlan, ClusterStatus, PlanGapKind, PlanPreview, Retention,
    TableProtection,
};
use meridian_api::backend::Backend;
use meridian_control::time::iso_label;
use meridian_node::Node;
use meridian_replica::health::observe::{Scope, observe_region};
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const DAY_MS: u64 = 24 * 3_600_000;

/// It is due twelve hours from now, and so once for each day that a test lets pass.
fn plan(node: &Node, daily: u32) -> BackupPlan {
    let hour = (node.context.options.clock.now_ms() % DAY_MS / 3_600_000 + 12) % 24;
    BackupPlan {
        name: "nightly".to_owned(),
        tables: vec!["*".to_owned()],
        schedules: vec![format!("0 {hour} * * *")],
        retention: Retention { daily, ..Retention::default() },
        vault: Some("far".to_owned()),
        ..BackupPlan::default()
    }
}

fn apply(plan: &BackupPlan, confirm: bool) -> AdminCall {
    AdminCall::ApplyPlan(Box::new(ApplyPlanRequest { plan: plan.clone(), confirm }))
}

fn any(region: &Region) -> &Node {
    region.nodes.values().next().unwrap()
}

/// Waits until exactly these backups exist, and exactly their copies.
async fn has(region: &Region, numbers: &[u64]) {
    eventually(&format!("the backups are {numbers:?}"), async || {
        let all = backups(any(region)).await;
        all.iter().map(|one| one.number).eq(numbers.iter().copied())
            && all.iter().all(|one| one.vaults == ["far"])
            && copies(any(region)).await == numbers
    })
    .await;
}

async fn protection(node: &Node) -> TableProtection {
    let status = ClusterStatus::from_json(&node.call(AdminCall::Status).await.unwrap()).unwrap();
    let [row] = &status.backups[..] else { panic!("{:?}", status.backups) };
    row.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_runs_once_a_day_through_a_wrong_clock_and_a_new_leader() {
    let mut region = cluster(7, &Arc::new(FaultyStore::new())).await;
    fill(region.node(1)).await;
    let plan = BackupPlan { recovery_days: Some(5), ..plan(region.node(1), 2) };
    answered(async || any(&region).call(apply(&plan, false)).await).await;
    eventually("recovery is enabled", async || {
        any(&region).table("t").unwrap().own.recovery.is_some()
    })
    .await;
    for expected in [&[1][..], &[1, 2]] {
        region.pass(DAY_MS).await;
        has(&region, expected).await;
    }

    let leader = region.region_leader().await;
    region.own_ahead_ms[&leader].store(3_650 * DAY_MS, Ordering::Relaxed);
    region.stop_node(leader).await;
    region.start_node(leader).await;
    eventually("the clock is found wrong", async || region.node(leader).context.clock.is_wrong())
        .await;
    has(&region, &[1, 2]).await;
    region.stop_node(leader).await;
    region.own_ahead_ms[&leader].store(0, Ordering::Relaxed);
    region.start_node(leader).await;
    region.is_ready().await;
    region.pass(DAY_MS).await;
    has(&region, &[2, 3]).await;

    let shorter = BackupPlan { retention: Retention { daily: 1, ..plan.retention }, ..plan };
    let preview = answered(async || {
        any(&region).call(AdminCall::PreviewPlan(Box::new(shorter.clone()))).await
    })
    .await;
    let expiring = PlanPreview::from_json(&preview).unwrap().expiring;
    assert_eq!(Vec::from_iter(expiring.iter().map(|one| one.number)), [2]);
    eventually("the change needs a confirmation", async || {
        matches!(any(&region).call(apply(&shorter, false)).await, Err(AdminError::Refused(_)))
    })
    .await;
    answered(async || any(&region).call(apply(&shorter, true)).await).await;
    has(&region, &[3]).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_cannot_reduce_the_recovery_that_a_plan_keeps() {
    let region = cluster(7, &Arc::new(FaultyStore::new())).await;
    let node = region.node(1);
    let create = async || node.create_table("orders", definition(), Vec::new()).await;
    change(create, || node.table("orders").is_some()).await;
    let plan = BackupPlan { recovery_days: Some(5), ..plan(node, 2) };
    answered(async || node.call(apply(&plan, false)).await).await;
    let days = || node.table("orders").unwrap().own.recovery.map(|it| it.days);
    eventually("recovery is enabled", async || days() == Some(5)).await;
    let update = async |specification: Value| {
        let body =
            json!({"TableName": "orders", "PointInTimeRecoverySpecification": specification});
        send_to(node, &(Operation::UpdateContinuousBackups, body)).await
    };
    let disable = async || update(json!({"PointInTimeRecoveryEnabled": false})).await;

    eventually("the plan is named", async || {
        format!("{:?}", disable().await.unwrap_err()).contains("backup plan nightly")
    })
    .await;
    for (requested, expected) in [(9, 9), (1, 5)] {
        let period = json!({"PointInTimeRecoveryEnabled": true, "RecoveryPeriodInDays": requested});
        let response = answered(async || update(period.clone()).await).await;
        let recovery = &response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
        assert_eq!(recovery["RecoveryPeriodInDays"], expected);
    }

    let excluding = BackupPlan { exclude: vec!["orders".to_owned()], ..plan };
    answered(async || node.call(apply(&excluding, true)).await).await;
    eventually("recovery can be disabled", async || disable().await.is_ok() && days().is_none())
        .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_preview_and_the_status_name_what_a_plan_lacks() {
    let region = cluster(7, &Arc::new(FaultyStore::new())).await;
    let node = region.node(1);
    fill(node).await;
    let plan = BackupPlan { tables: vec!["t".to_owned(), "typo".to_owned()], ..plan(node, 7) };
    let other = Box::new(BackupPlan { vault: Some("near".to_owned()), ..plan.clone() });
    let preview = answered(async || node.call(AdminCall::PreviewPlan(other.clone())).await).await;
    let gaps = PlanPreview::from_json(&preview).unwrap().check.unwrap().gaps;
    assert_eq!(
        Vec::from_iter(gaps.iter().map(|gap| (&gap.kind, gap.subject.as_str()))),
        [(&PlanGapKind::UnmatchedTable, "typo"), (&PlanGapKind::MissingVault, "near")]
    );
    answered(async || node.call(apply(&plan, false)).await).await;
    eventually("the status names the entry", async || {
        let status = node.call(AdminCall::Status).await.unwrap();
        let checks = ClusterStatus::from_json(&status).unwrap().backup_plans;
        checks.first().is_some_and(|check| check.gaps == gaps[..1])
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_test_reads_the_vault_and_fails_on_a_damaged_object() {
    let vault = Arc::new(FaultyStore::new());
    let region = cluster(7, &vault).await;
    let node = region.node(1);
    fill(node).await;
    let plan = plan(node, 7);
    let test = plan.schedules.first().cloned();
    let plan = BackupPlan { restore_test: test, ..plan };
    answered(async || node.call(apply(&plan, false)).await).await;
    region.pass(DAY_MS).await;
    let has_scratch = || node.context.control.region_state().tables().len() > 1;
    eventually("the test passes, unseen by clients", async || {
        assert_eq!(node.table_names(None, 9), ["t"]);
        protection(node).await.restore_ms.is_some() && !has_scratch()
    })
    .await;
    let row = protection(node).await;
    assert!(row.overdue.is_empty() && row.copy_age_s == row.backup_age_s, "{row:?}");

    // Without a schedule that comes due, the next test reads the same copy.
    let half_a_year_on = iso_label(node.context.options.clock.now_ms() + 180 * DAY_MS);
    let plan = BackupPlan { schedules: vec![format!("0 0 1 {} *", &half_a_year_on[5..7])], ..plan };
    answered(async || node.call(apply(&plan, false)).await).await;
    for name in vault.names("/000000").await.iter().filter(|name| name.filename() == Some("000000"))
    {
        vault.damage(name).await;
    }
    region.pass(DAY_MS).await;
    eventually("the test fails", async || {
        protection(node).await.restore_test_error.is_some() && !has_scratch()
    })
    .await;
    let row = protection(node).await;
    assert!(row.restore_test_age_s >= Some(DAY_MS / 1000), "{row:?}");
    assert!(row.restore_test_error.unwrap().contains("/backups/1/"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_test_that_two_leaders_begin_passes() {
    use meridian_backup::plans::restore_tests::RestoreTests;
    use meridian_replica::tasks::region_tasks::RegionTask;
    use meridian_replica::tasks::task::Task;
    let region = cluster(7, &Arc::new(FaultyStore::new())).await;
    let node = region.node(region.region_leader().await);
    fill(node).await;
    let plan = plan(node, 7);
    let plan = BackupPlan { restore_test: plan.schedules.first().cloned(), ..plan };
    answered(async || node.call(apply(&plan, false)).await).await;
    // Pairs of testers poll at the same moments, so that the first to find the test due has a rival.
    let mut testers = Vec::new();
    for _ in 0..10 {
        let start = |()| {
            let mut rival = RestoreTests::new(Arc::clone(&node.plans));
            let node = Arc::clone(node);
            Task::start(async move {
                loop {
                    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                    if let Some(term) = node.context.region_term() {
                        let _ = rival.tick(term).await;
                    }
                }
            })
        };
        testers.extend([(), ()].map(start));
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    region.pass(DAY_MS).await;
    eventually("the test passes", async || {
        let row = protection(node).await;
        assert_eq!(row.restore_test_error, None);
        row.restore_ms.is_some()
    })
    .await;
    drop(testers);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_test_waits_for_disk_space() {
    let region = cluster(7, &Arc::new(FaultyStore::new())).await;
    let node = region.node(1);
    fill(node).await;
    let plan = plan(node, 7);
    let plan = BackupPlan { restore_test: plan.schedules.first().cloned(), ..plan };
    answered(async || node.call(apply(&plan, false)).await).await;
    (1..=3).for_each(|id| region.set_free(id, FREE_MIN + 1));
    eventually("no node has room", async || {
        observe_region(&node.context, &Scope::All).await.spare_bytes.into_values().eq([Some(1); 3])
    })
    .await;
    region.pass(DAY_MS).await;
    eventually("the test waits", async || {
        assert_eq!(protection(node).await.restore_test_error, None);
        let tasks = region.node(region.region_leader().await).call(AdminCall::Tasks).await;
        tasks.is_ok_and(|tasks| tasks.to_string().contains("the scratch table needs"))
    })
    .await;
    (1..=3).for_each(|id| region.set_free(id, 1_000 * FREE_MIN));
    eventually("the test passes", async || protection(node).await.restore_ms.is_some()).await;
    region.stop().await;
}
