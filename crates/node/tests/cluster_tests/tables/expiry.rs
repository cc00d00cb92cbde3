//! Time to live on whole regions: who takes an item away, and how the others see it.

use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication, write_with_retries,
};
use crate::cluster_tests::tables::streams;
use futures_util::FutureExt;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_api::backend::Backend;
use meridian_base::{Cause, GroupId, Position};
use meridian_control::region::{Command, Setting, TableSettings};
use meridian_control::table::{GlobalSnapshot, ReplicaStatus};
use meridian_model::{AttributeValue, Item, Number};
use meridian_node::Node;
use meridian_partition::{Action, ReadLimits, read_changes};
use meridian_runtime as rt;
use std::cell::Cell;
use std::time::Duration;
use tokio::sync::watch;

pub(crate) async fn put_until(node: &Node, key: &str, due_s: u64) {
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let due = AttributeValue::N(Number::from(due_s));
    let item = [("pk".to_owned(), text(key)), ("v".to_owned(), text("x")), ("at".to_owned(), due)];
    write_with_retries(node, "t", key, &Action::Put(Item::from(item).into())).await;
}

pub(crate) async fn enable(node: &Node) {
    let settings = TableSettings { ttl: Setting::Set("at".to_owned()), ..TableSettings::default() };
    let is_set = || node.table("t").unwrap().definition.ttl.is_some();
    change(async || node.update_table("t", settings.clone()).await, is_set).await;
}

/// Items that are written while time to live is being turned on.
const SOON: usize = 60;

/// Why items were deleted in a region, as its change logs say.
fn deletions(node: &Node) -> Vec<Cause> {
    let limits = ReadLimits { records: 1000, bytes: 1_000_000 };
    let of = |hosted: &meridian_replica::partitions::hosting::HostedPartition| {
        let engine = hosted.engine.as_ref();
        let partition = hosted.spec.partition;
        let trimmed = hosted.replica.header().trimmed;
        let page = read_changes(engine, partition, trimmed.max(Position(0)), limits).unwrap();
        let gone = page.records.into_iter().filter(|record| record.new.is_none());
        gone.map(|record| record.cause).collect::<Vec<_>>()
    };
    node.context.hosting.partitions().iter().flat_map(|hosted| of(hosted)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_item_goes_where_it_was_written_and_so_everywhere() {
    let cluster = Cluster::global_table(2).await;
    // Retains the change logs, which the test inspects at the end.
    streams::turn_on_everywhere(&cluster).await;
    let now_s = cluster.node(1).context.options.clock.now_ms() / 1000;
    // Before time to live is on, and after.
    put_until(cluster.node(1), "early", now_s - 1).await;
    put_until(cluster.node(1), "stays", now_s + 1000).await;
    cluster.shows(2, "stays", "x").await;
    enable(cluster.node(1)).await;
    // While the setting spreads: none may be passed over.
    let soon: Vec<String> = (0..SOON).map(|number| format!("soon-{number}")).collect();
    for key in &soon {
        put_until(cluster.node(2), key, now_s).await;
    }
    eventually("the setting is everywhere", async || {
        cluster.nodes.iter().all(|node| node.table("t").unwrap().definition.ttl.is_some())
    })
    .await;
    put_until(cluster.node(2), "late", now_s).await;
    for region in [1, 2] {
        let all = ["early", "late"].into_iter().chain(soon.iter().map(String::as_str));
        for key in all {
            eventually("an expired item is gone", async || {
                cluster.get(region, key).await.is_none()
            })
            .await;
        }
        assert_eq!(cluster.get(region, "stays").await.as_deref(), Some("x"));
    }
    eventually("each was taken away in its region and replicated to the other", async || {
        let counts = cluster.nodes.iter().map(|node| {
            let causes = deletions(node);
            let count = |wanted| causes.iter().filter(|cause| **cause == wanted).count();
            [count(Cause::Ttl), count(Cause::Replicated), causes.len()]
        });
        counts.collect::<Vec<_>>() == [[1, SOON + 1, SOON + 2], [SOON + 1, 1, SOON + 2]]
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_waits_for_the_renewals_of_other_regions() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(1);
    enable(node).await;
    node.faults.set_network_faults(&[pause_replication(2)]);
    let due_s = node.now_ms() / 1000 + 2;
    for key in ["renewed", "expired"] {
        put_until(node, key, due_s).await;
    }
    // The versions of a new leader are ahead of its clock.
    rt::sleep(Duration::from_secs(1)).await;
    put_until(cluster.node(2), "renewed", due_s + 1000).await;
    rt::sleep(Duration::from_secs(4)).await;
    node.faults.set_network_faults(&[]);
    for region in [1, 2] {
        eventually("an item expires", async || cluster.get(region, "expired").await.is_none())
            .await;
        cluster.shows(region, "renewed", "x").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_does_not_wait_for_a_lost_or_evacuated_region() {
    let region = || "region-2".to_owned();
    let fail = AdminCall::RegionFail {
        region: region(),
        override_epoch: None,
        force: true,
        without_majority: false,
    };
    let evacuate = AdminCall::RegionEvacuate {
        region: region(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    for call in [fail, evacuate] {
        let cluster = Cluster::global_table(2).await;
        let node = cluster.node(1);
        enable(node).await;
        answered(async || node.call(call.clone()).await).await;
        node.faults.set_network_faults(&[pause_replication(2)]);
        put_until(node, "k", node.now_ms() / 1000 + 2).await;
        eventually("the item expires", async || cluster.get(1, "k").await.is_none()).await;
        cluster.stop().await;
    }
}

/// A region whose table is global in the catalog, but not in the global state. `prepare` runs while it is regional.
pub(crate) async fn start_with_outdated_record(prepare: impl AsyncFnOnce(&Node)) -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    prepare(node).await;
    node.context.tasks.set_suspended("global tables", true);
    let replicas = ["region-1", "region-2"].map(|name| (name.to_owned(), ReplicaStatus::Active));
    let copy = GlobalSnapshot { version: 1, replicas: replicas.into(), ..Default::default() };
    let command = Command::SetGlobal { table: node.table("t").unwrap().id, global: Some(copy) };
    let command = command.derived_from(&node.context.control.global_state());
    answered(async || node.context.control.region(&command).await).await.unwrap();
    eventually("the table is global", async || node.table("t").unwrap().global.is_some()).await;
    cluster
}

/// A node that was down can lead a partition before its global state has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_waits_while_only_the_catalog_knows_the_other_regions() {
    let cluster = start_with_outdated_record(enable).await;
    let node = cluster.node(1);

    put_until(node, "k", node.now_ms() / 1000).await;
    rt::sleep(Duration::from_secs(5)).await;
    assert!(cluster.get(1, "k").await.is_some(), "the item expired as in a regional table");
    node.context.tasks.set_suspended("global tables", false);
    eventually("the item expires", async || cluster.get(1, "k").await.is_none()).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_node_that_lacks_the_global_record_does_not_lose_an_acknowledged_setting() {
    let cluster = Cluster::start(2).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    // The global states stand still from the region's request to share the table.
    let is_stalled = watch::Sender::new(false);
    let stall = is_stalled.clone();
    let has_begun = Cell::new(false);
    rt::set_interceptor(Box::new(move |point| match point {
        rt::Point::Proposal(bytes) => {
            if String::from_utf8_lossy(bytes).contains("\"Share\"") && !has_begun.replace(true) {
                stall.send_replace(true);
            }
            None
        }
        rt::Point::Apply(GroupId::Global(_)) => {
            let mut stall = stall.subscribe();
            Some(async move { drop(stall.wait_for(|is_stalled| !is_stalled).await) }.boxed())
        }
        _ => None,
    }));
    let update = async {
        eventually("the table is shared", async || node.table("t").unwrap().is_shared()).await;
        assert!(node.context.control.global_state().tables().get("t").is_none());
        let settings =
            TableSettings { ttl: Setting::Set("at".to_owned()), ..TableSettings::default() };
        let resume = async {
            // A change in the catalog alone would be acknowledged within this time.
            rt::sleep(Duration::from_millis(500)).await;
            is_stalled.send_replace(false);
        };
        tokio::join!(biased; node.update_table("t", settings), resume).0
    };
    let ((), result) = tokio::join!(cluster.add_replica(2), update);
    if result.is_err() {
        enable(node).await;
    }
    eventually("the setting is everywhere", async || {
        cluster.nodes.iter().all(|node| node.table("t").unwrap().definition.ttl.is_some())
    })
    .await;
    cluster.stop().await;
}
