//! Tables that have items or time to live when they become strong, and tables that change together.

use super::conversion::undo;
use super::{convert, region, start, three_replicas};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, definition, eventually, put, strong_get,
};
use crate::cluster_tests::tables::expiry::{enable, put_until};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::{ConvertRequest, ReplicaState, RevertRequest, StrongConversion};
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::region::{Setting, TableSettings};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_node::Node;
use meridian_node::admin::operations::{cancel_operation, list_operations};
use meridian_partition::TimeToLive;
use meridian_replica::partitions::pipeline::InternalRequest;
use std::collections::BTreeSet;

const TABLES: [&str; 2] = ["t", "u"];

fn conversion(check_only: bool) -> AdminCall {
    AdminCall::ConvertTables(Box::new(ConvertRequest {
        tables: TABLES.map(str::to_owned).into(),
        replicas: vec![region(2)],
        witness: Some(region(3)),
        check_only,
    }))
}

fn reversal(check_only: bool) -> AdminCall {
    AdminCall::RevertTables(RevertRequest { tables: TABLES.map(str::to_owned).into(), check_only })
}

async fn progress(node: &Node, call: &AdminCall) -> StrongConversion {
    StrongConversion::from_json(&super::admin(node, call.clone()).await).unwrap()
}

async fn await_refusal(node: &Node, call: &AdminCall, text: &str) {
    answered(async || match node.call(call.clone()).await {
        Err(AdminError::Refused(reason)) if reason.contains(text) => Ok(()),
        other => Err(other),
    })
    .await;
}

async fn two_tables() -> Cluster {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let create = async || home.create_table("u", definition(), Vec::new()).await;
    change(create, || home.table("u").is_some()).await;
    eventually("it is active", async || home.table("u").unwrap().status == TableStatus::Active)
        .await;
    put(home, "k", "kept").await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_of_several_tables_claims_nothing_early_and_is_cancelled_as_a_whole() {
    let cluster = two_tables().await;
    let home = cluster.node(1);
    let witness = cluster.node(3);
    witness.context.disk_space.record_free_bytes(1001, 1000);
    await_refusal(home, &conversion(false), "the nodes of region-3 have 0 MiB").await;
    witness.context.disk_space.record_free_bytes(1 << 40, 1000);

    witness.context.tasks.set_suspended("global tables", true);
    assert!(!progress(home, &conversion(false)).await.is_complete);
    // A group with one voter waits for two learners, so the second region is made to look complete.
    eventually("the partitions are published", async || {
        home.table("t").unwrap().strong().is_some_and(|it| !it.partitions.is_empty())
    })
    .await;
    let table = home.table("t").unwrap();
    let joined = meridian_control::global::Command::Strong {
        name: "t".to_owned(),
        table: table.id,
        since_ms: table.strong().unwrap().since_ms,
        change: meridian_control::global::StrongChange::Joined { region: region(2) },
    };
    answered(async || home.context.change_globally(&joined).await).await;
    eventually("the report applies to both tables", async || {
        let global = home.context.control.global_state();
        let status = |name: &str| global.tables()[name].status_in(&region(2));
        TABLES.map(status) == [Some(ReplicaStatus::Active); 2]
    })
    .await;
    for facts in meridian_monitors::readiness::view(&home.context).global_tables {
        let complete = facts.replicas.iter().filter(|it| it.state == ReplicaState::Active);
        assert_eq!(Vec::from_iter(complete.map(|it| it.region.clone())), [region(1)]);
    }
    let running = progress(home, &conversion(true)).await;
    assert!(!running.is_complete && running.progress.is_some(), "{running:?}");
    eventually("the operation names the other table", async || {
        let listed = list_operations(home).await.operations;
        listed.iter().any(|it| it.cancellable && it.progress.ends_with("together with u"))
    })
    .await;

    let refusal = answered(async || match home.make_regional("t").await {
        Err(ChangeError::Global(refusal)) => Ok(refusal.to_string()),
        other => Err(other.map(drop)),
    })
    .await;
    assert!(refusal.ends_with("`meridian admin table revert t,u --in region-1`"), "{refusal}");

    let is_cancelled =
        || home.table("t").unwrap().strong().is_none_or(|it| it.phase.keeper().is_some());
    change(async || cancel_operation(home, "convert/region-1/t").await, is_cancelled).await;
    witness.context.tasks.set_suspended("global tables", false);
    eventually("both tables are regional", async || {
        TABLES.iter().all(|name| home.table(name).unwrap().global.is_none())
    })
    .await;
    await_refusal(home, &conversion(true), "was cancelled").await;
    assert_eq!(strong_get(home, "t", "k").await.as_deref(), Some("kept"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_tables_are_converted_and_reverted_together() {
    let cluster = two_tables().await;
    let home = cluster.node(1);
    let keeper = cluster.node(2);
    progress(home, &conversion(false)).await;
    eventually("they are strong", async || progress(home, &conversion(true)).await.is_complete)
        .await;
    assert!(progress(home, &conversion(false)).await.is_complete);
    assert_eq!(strong_get(keeper, "t", "k").await.as_deref(), Some("kept"));

    progress(keeper, &reversal(false)).await;
    eventually("they are regional", async || progress(keeper, &reversal(true)).await.is_complete)
        .await;
    eventually("only the keeper has them", async || {
        TABLES
            .iter()
            .all(|name| home.table(name).is_none() && keeper.table(name).unwrap().global.is_none())
    })
    .await;
    assert_eq!(strong_get(keeper, "t", "k").await.as_deref(), Some("kept"));
    cluster.stop().await;
}

/// The settings in the marks of a node's replicas that serve items.
fn settings(node: &Node) -> Vec<Option<TimeToLive>> {
    let ids = BTreeSet::from_iter(node.table("t").unwrap().partitions.iter().copied());
    let hosted = ids.into_iter().filter_map(|id| node.context.hosting.partition(id));
    hosted.map(|it| it.replica.marks().time_to_live.clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_expire_in_every_region_until_a_catalog_shows_time_to_live_as_disabled() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let other = cluster.node(2);
    let now_s = home.context.options.clock.now_ms() / 1000;
    enable(home).await;
    put_until(home, "later", now_s + 3600).await;
    convert(&cluster, home, &[2], Some(3)).await;
    put_until(other, "due", now_s - 1).await;
    eventually("it has expired", async || strong_get(other, "t", "due").await.is_none()).await;
    eventually("the sweeps are recorded", async || {
        settings(other).iter().flatten().filter(|it| it.is_swept).count() == 2
    })
    .await;

    let disable = TableSettings { ttl: Setting::Unset, ..TableSettings::default() };
    let is_disabled = || other.table("t").unwrap().definition.ttl.is_none();
    change(async || other.update_table("t", disable.clone()).await, is_disabled).await;
    eventually("it is shown as disabled", async || is_disabled()).await;
    for setting in settings(other) {
        assert_eq!(setting.unwrap().attribute, None);
    }

    undo(other).await;
    eventually("the regional table follows its catalog again", async || {
        other.table("t").unwrap().global.is_none() && settings(other).iter().all(Option::is_none)
    })
    .await;
    assert!(strong_get(other, "t", "later").await.is_some());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_region_shows_time_to_live_as_disabled_only_once_expiry_has_stopped() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let joiner = cluster.node(2);
    let all_have = |node: &Node, attribute: Option<&str>| {
        let settings = settings(node);
        settings.iter().flatten().filter(|it| it.attribute.as_deref() == attribute).count() == 2
    };
    enable(home).await;
    joiner.context.tasks.set_suspended("global tables", true);
    let convert = async || home.make_strong("t", vec![region(2), region(3)], None).await;
    change(convert, || home.table("t").unwrap().strong().is_some()).await;
    eventually("the published partitions expire items", async || {
        home.table("t").unwrap().strong().is_some_and(|it| !it.partitions.is_empty())
            && all_have(home, Some("at"))
    })
    .await;

    let disable = TableSettings { ttl: Setting::Unset, ..TableSettings::default() };
    let is_requested =
        || joiner.context.control.global_state().tables()["t"].definition.ttl.is_none();
    change(async || home.update_table("t", disable.clone()).await, is_requested).await;
    joiner.context.tasks.set_suspended("global tables", false);
    eventually("it is shown as disabled", async || {
        joiner.table("t").is_some_and(|it| it.definition.ttl.is_none())
    })
    .await;
    assert!(cluster.nodes.iter().any(|node| node.table("t").is_some() && all_have(node, None)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_to_live_follows_a_global_record_whose_versions_have_begun_again() {
    let cluster = three_replicas().await;
    let home = cluster.node(1);
    let lost = TimeToLive { version: 1 << 40, attribute: None, is_swept: false };
    let table = home.table("t").unwrap();
    for id in &table.partitions {
        eventually("the leader stores the setting of a lost record", async || {
            for node in &cluster.nodes {
                let Some(hosted) = node.context.hosting.partition(*id) else { continue };
                let order = InternalRequest::TimeToLive(Some(lost.clone()));
                if hosted.execute_internal(order).await.is_ok() {
                    return true;
                }
            }
            false
        })
        .await;
    }
    enable(home).await;
    put_until(home, "due", home.now_ms() / 1000 - 1).await;
    eventually("it has expired", async || strong_get(home, "t", "due").await.is_none()).await;
    cluster.stop().await;
}
