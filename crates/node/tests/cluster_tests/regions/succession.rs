//! What the replicas of a rebuilt region inherit, and what their triggers receive.

use super::region_members::{await_takeover, call_with_retries, empty_node_with, filled};
use crate::cluster_tests::delivery::{create, shows};
use crate::cluster_tests::harness::accounts::{self, TABLES, send_to};
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::{
    Cluster, after_closed_timestamps, answered, delete, eventually, get, put,
};
use crate::cluster_tests::tables::streams::turn_on_everywhere;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::WaiveRequest;
use meridian_api::backend::Backend;
use meridian_backup::archive::ArchiveOptions;
use meridian_control::global::{Command, SettingsCommand};
use meridian_control::region::{ExpectedPolicy, InsightsMode, LocalChange, TableSettings};
use meridian_control::regional_settings::{MissingSetting, RegionalSettings};
use meridian_node::Node;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::sync::Arc;

fn archive() -> ArchiveOptions {
    ArchiveOptions::new(
        Arc::new(object_store::memory::InMemory::new()),
        meridian_archive::MasterKey::new([7; 32]),
    )
}

/// Three regions with the table `t`.
async fn start(handlers: &Handlers) -> Cluster {
    let cluster =
        Cluster::start_with(3, |options| options.destinations = handlers.destinations()).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster.add_replica(3).await;
    cluster
}

async fn lose_first_region(cluster: &Cluster) {
    cluster.node(1).context.options.switch.set(true);
    answered(async || cluster.node(2).regions.region_fail("region-1", None, true).await).await;
}

/// Replaces the node of region 1, and returns the command's response.
async fn rebuild(
    cluster: &mut Cluster,
    handlers: &Handlers,
    archive: Option<ArchiveOptions>,
) -> Value {
    cluster.node(1).stop().await;
    let survivor = Arc::clone(cluster.node(2));
    let new = empty_node_with(11, "region-1", &survivor, |options| {
        options.destinations = handlers.destinations();
        options.archive = archive.clone();
    });
    cluster.nodes[0] = new.await;
    let rebuilt = call_with_retries(
        &survivor,
        AdminCall::RegionAdd { region: "region-1".into(), rebuild: true },
    )
    .await;
    filled(&survivor, "region-1").await;
    rebuilt
}

/// The API refuses a name as short as `t`.
const TABLE: &str = TABLES[0];

async fn start_with_accounts() -> Cluster {
    let cluster = Cluster::start_with(3, |options| options.archive = Some(archive())).await;
    accounts::create(&cluster, 3, &[TABLE]).await;
    cluster
}

fn settings(node: &Node) -> Option<RegionalSettings> {
    Some(RegionalSettings::of(&*node.table(TABLE)?, "region-1"))
}

/// Gives the replica of region 1 settings, and waits for their copy.
async fn configure(cluster: &Cluster) -> RegionalSettings {
    let node = cluster.node(1);
    for change in [
        LocalChange::Tag([("team".to_owned(), "shop".to_owned())].into()),
        LocalChange::SetPolicy { text: "{}".into(), expected: ExpectedPolicy::Any },
        LocalChange::Insights(Some(InsightsMode::ThrottledKeys)),
        LocalChange::Recovery(Some(9)),
    ] {
        answered(async || node.change_local_settings(TABLE, change.clone()).await).await;
    }
    let protect = TableSettings { deletion_protection: Some(true), ..TableSettings::default() };
    answered(async || node.update_table(TABLE, protect.clone()).await).await;
    eventually("the settings are copied", async || {
        let global = cluster.node(2).context.control.global_state();
        global.settings_to_copy(&node.context.control.region_state(), |_| true, 0).is_none()
    })
    .await;
    settings(node).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_replica_has_the_settings_of_its_predecessor() {
    let mut cluster = start_with_accounts().await;
    let before = configure(&cluster).await;
    assert!(before.deletion_protection && before.recovery_days == Some(9));
    lose_first_region(&cluster).await;
    rebuild(&mut cluster, &Handlers::default(), Some(archive())).await;
    assert_eq!(settings(cluster.node(1)).unwrap(), before);
    eventually("recovery resumes", async || {
        cluster.node(1).table(TABLE).unwrap().own.recovery.is_some()
    })
    .await;
    assert!(settings(cluster.node(2)).unwrap().is_empty(), "the settings are still regional");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_without_its_policy_serves_nothing_until_that_is_waived() {
    let mut cluster = start_with_accounts().await;
    let before = configure(&cluster).await;
    lose_first_region(&cluster).await;
    // The copy of a region that has found no room for its policy.
    let reduced =
        RegionalSettings { policy: None, missing: [MissingSetting::Policy].into(), ..before };
    let control = &cluster.node(2).context.control;
    let table = cluster.node(2).table(TABLE).unwrap().id;
    let region = control.global_state().regions()["region-1"].id;
    let tables = [(table, Some(reduced))].into();
    let copy = Command::Settings(SettingsCommand::Copy {
        region,
        applied: u64::MAX,
        tables,
        is_complete: true,
        at_ms: 1,
    });
    answered(async || control.global(&copy).await).await.unwrap();

    let rebuilt = rebuild(&mut cluster, &Handlers::default(), None).await;
    assert!(rebuilt["warnings"].to_string().contains("resource policy"), "{rebuilt}");
    let node = cluster.node(1);
    let finding = node.call(AdminCall::Status).await.unwrap()["table_findings"][0].clone();
    assert_eq!(finding["kind"], "MissingPolicy");
    assert_eq!(finding["settings"], json!(["resource policy", "point-in-time recovery"]));
    let scan = (Operation::Scan, json!({"TableName": TABLE}));
    let is_blocked = async || matches!(send_to(node, &scan).await, Err(ApiError::ServiceUnavailable(text)) if text.contains("waive"));
    assert!(is_blocked().await);
    answered(async || node.call(AdminCall::TableWaive(WaiveRequest { table: TABLE.into() })).await)
        .await;
    assert!(!is_blocked().await);
    cluster.stop().await;
}

/// The name and key of each event.
fn events(handlers: &Handlers) -> Vec<String> {
    let name = |it: &Value| {
        format!(
            "{} {}",
            it["eventName"].as_str().unwrap(),
            it["dynamodb"]["Keys"]["pk"]["S"].as_str().unwrap()
        )
    };
    let mut all = Vec::from_iter(handlers.main.records().iter().map(name));
    all.sort();
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trigger_receives_what_it_missed_and_not_the_rest_of_the_backfill() {
    let earlier = Handlers::default();
    let later = Handlers::default();
    let mut cluster = start(&earlier).await;
    turn_on_everywhere(&cluster).await;
    create(cluster.node(1), json!({"region": "region-1"})).await.unwrap();
    for key in ["old", "deleted", "updated"] {
        cluster.put(2, key, "1").await;
    }
    let written_ms = after_closed_timestamps(cluster.node(2)).await;
    let progress = || {
        let global = cluster.node(2).context.control.global_state();
        global.deliveries().map(|(_, it)| it.clone()).next().unwrap_or_default()
    };
    eventually("the progress is recorded", async || progress().version_ms >= Some(written_ms))
        .await;
    let last =
        earlier.main.records().iter().map(|it| it["dynamodb"]["SequenceNumber"].to_string()).max();
    assert_eq!(events(&earlier).len(), 3);
    earlier.main.set_down(true);
    cluster.put(1, "undelivered", "1").await;
    cluster.shows(2, "undelivered", "1").await;
    eventually("the backlog is recorded", async || progress().backlog == 1).await;
    lose_first_region(&cluster).await;
    delete(cluster.node(2), "deleted").await;
    put(cluster.node(2), "updated", "2").await;
    // A backfill with the earlier value would turn the event into a MODIFY.
    cluster.shows(3, "updated", "2").await;

    rebuild(&mut cluster, &later, None).await;
    await_takeover(cluster.node(1)).await;
    assert_eq!(get(cluster.node(1), "old").await.unwrap(), "1");
    eventually("the missed writes arrive", async || events(&later).len() >= 3).await;
    shows(cluster.node(1), |it| it.discarded == 1 && it.backlog == 0).await;
    assert_eq!(events(&later), ["INSERT undelivered", "INSERT updated", "REMOVE deleted"]);
    let first =
        later.main.records().iter().map(|it| it["dynamodb"]["SequenceNumber"].to_string()).min();
    assert!(first > last && first.as_ref().map(String::len) >= last.as_ref().map(String::len));
    cluster.stop().await;
}
