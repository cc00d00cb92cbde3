//! A resource policy protects its table after a restore, a swap and the addition of a replica, or the status reports it.

use super::catalogue::{archived, from, restored};
use crate::cluster_tests::harness::accounts;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{Cluster, answered, change, eventually, make_table};
use meridian_admin::backend::{AdminBackend, AdminCall, ArchivedSource, RestoreKind};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_api::backups::point_in_time::NamedTable;
use meridian_backup::archive::ArchiveOptions;
use meridian_control::region::{ExpectedPolicy, LocalChange};
use meridian_node::Node;
use meridian_storage::EngineKind;
use meridian_wire::arn::table_arn;
use serde_json::json;
use std::sync::Arc;

async fn start(regions: u64) -> Cluster {
    let store = Arc::new(object_store::memory::InMemory::new());
    let archive = ArchiveOptions::new(store, meridian_archive::MasterKey::new([7; 32]));
    Cluster::start_with(regions, |options| options.archive = Some(archive.clone())).await
}

fn deny(id: &str, arn: &str) -> String {
    let statement = json!({
        "Sid": id, "Effect": "Deny", "Principal": "*", "Action": "dynamodb:Scan", "Resource": arn,
    });
    json!({"Statement": [statement]}).to_string()
}

fn policy(node: &Node, table: &str) -> Option<String> {
    Some(node.table(table)?.own.policy.as_ref()?.text.clone())
}

async fn set_policy(node: &Node, table: &str, text: String) {
    let set = LocalChange::SetPolicy { text, expected: ExpectedPolicy::Any };
    answered(async || node.change_local_settings(table, set.clone()).await).await;
}

/// Returns the number of the backup.
async fn back_up(node: &Node, table: &str) -> u64 {
    let table = node.table(table).unwrap();
    let create = async || node.create_backup(&table, "manual").await;
    change(create, || !node.backups().is_empty()).await;
    eventually("it is available", async || node.backups().iter().any(|it| it.is_available())).await;
    node.backups().into_iter().find(|it| it.is_available()).unwrap().id.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_from_the_backup_of_another_region_inherits_from_its_real_source() {
    let cluster = start(2).await;
    accounts::create(&cluster, 2, &["payroll", "catalog"]).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    for table in ["payroll", "catalog"] {
        set_policy(first, table, deny(table, &table_arn("region-1", table))).await;
    }
    eventually("the settings are copied", async || {
        let global = second.context.control.global_state();
        global.settings_to_copy(&first.context.control.region_state(), |_| true, 0).is_none()
    })
    .await;
    // Each region numbers its own backups, so both are the first.
    let number = back_up(first, "payroll").await;
    back_up(second, "catalog").await;
    let region = Some("region-1".to_owned());
    let source = ArchivedSource { is_backup: true, region, ..from(&number.to_string()) };
    restored(second, source, "copy", None, RestoreKind::AllSettings).await;
    assert_eq!(policy(second, "copy"), Some(deny("payroll", &table_arn("region-2", "copy"))));
    let notes = second.table("copy").unwrap().restore.clone().unwrap().source.later.notes;
    assert!(matches!(&notes[..], [note] if note.contains("table/copy instead of")), "{notes:?}");

    let create = vec![ReplicaChange::Create("region-1".to_owned())];
    let add = async || second.update_replicas("copy", create.clone()).await;
    change(add, || first.table("copy").is_some()).await;
    eventually("the replica exists", async || first.table("copy").is_some()).await;
    assert_eq!(policy(first, "copy"), Some(deny("payroll", &table_arn("region-1", "copy"))));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swap_maps_the_resources_that_matched_and_the_status_names_the_others() {
    let cluster = start(1).await;
    accounts::create(&cluster, 1, &["music", "films"]).await;
    let node = cluster.node(1);
    let foreign = "arn:aws:dynamodb:region-1:111122223333:table/films";
    set_policy(node, "music", deny("own", &table_arn("region-1", "music"))).await;
    set_policy(node, "films", deny("foreign", foreign)).await;
    let swap = AdminCall::TableSwap { first: "music".into(), second: "films".into() };
    let swapped = node.call(swap).await.unwrap();
    let note = swapped["notes"][0].as_str().unwrap();
    assert!(note.starts_with("table films: ") && note.contains("table/films instead of"), "{note}");
    let mapped = Some(deny("own", &table_arn("region-1", "films")));
    eventually("the policy is mapped", async || policy(node, "films") == mapped).await;
    assert_eq!(policy(node, "music"), Some(deny("foreign", foreign)));

    let status = node.call(AdminCall::Status).await.unwrap();
    let [finding] = &status["table_findings"].as_array().unwrap()[..] else { panic!("{status}") };
    assert_eq!(finding["kind"], "IneffectiveDeny");
    assert_eq!(finding["table"], "music");
    assert!(finding["settings"][0].as_str().unwrap().contains(foreign), "{finding}");
    cluster.stop().await;
}

/// Deletes the table `t`, and creates another with that name.
async fn recreate(node: &Node) {
    let is_gone = || node.table("t").is_none();
    change(async || node.delete_table("t").await, is_gone).await;
    eventually("the table is gone", async || is_gone()).await;
    make_table(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_restores_an_earlier_table_of_a_name_only_if_neither_has_a_policy() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let name = &node.context.options.region;
    let text = deny("own", &table_arn(name, "t"));
    set_policy(node, "t", text.clone()).await;
    let protected_ms = archived(&region).await.1;
    recreate(node).await;
    let unprotected = node.table("t").unwrap().id;
    let unprotected_ms = archived(&region).await.1;
    recreate(node).await;

    let earlier =
        async |at_ms: u64| answered(async || node.archived_in(name, "t", Some(at_ms)).await).await;
    let found = earlier(unprotected_ms).await;
    assert!(matches!(&found, NamedTable::Archived(it) if it.id == unprotected), "{found:?}");
    assert_eq!(earlier(protected_ms).await, NamedTable::Protected);
    set_policy(node, "t", text).await;
    assert_eq!(earlier(unprotected_ms).await, NamedTable::Protected);
    restored(node, from("t"), "copy", Some(protected_ms), RestoreKind::DefaultSettings).await;
    region.stop().await;
}
