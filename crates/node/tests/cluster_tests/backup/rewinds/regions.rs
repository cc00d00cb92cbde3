//! Rewinds of global and strong tables, also after outages of replication.

use super::{
    begin, between, counted, enable_recovery, ended, holds, left, moment, only_value, preview,
    rewind, start, write,
};
use crate::cluster_tests::backup::archive::latest_ms;
use crate::cluster_tests::backup::catalogue::from;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication, put,
};
use crate::cluster_tests::regions::currency::{isolate, set_faults};
use futures_util::future::join_all;
use meridian_admin::backend::{AdminBackend, AdminCall, RestoreKind};
use meridian_admin::types::{MoveRequest, OperationState, RewindRequest};
use meridian_api::backend::Backend;
use meridian_runtime as rt;
use std::time::Duration;

async fn global_table(regions: usize) -> Cluster {
    let cluster = start(regions as u64, |options| options.options.partitions = 1).await;
    replicate_and_archive(&cluster).await;
    await_settings(&cluster).await;
    cluster
}

async fn replicate_and_archive(cluster: &Cluster) {
    for region in 2..=cluster.nodes.len() {
        cluster.add_replica(region).await;
    }
    join_all(cluster.nodes.iter().map(|node| enable_recovery(node))).await;
}

/// Waits until every region knows that the others archive the table.
async fn await_settings(cluster: &Cluster) {
    let table = cluster.node(1).table("t").unwrap().id;
    eventually("the settings are known", async || {
        let mut states = cluster.nodes.iter().map(|node| node.context.control.global_state());
        states.all(|state| {
            cluster.nodes.iter().all(|it| state.has_recovery(table, &it.context.options.region))
        })
    })
    .await;
}

fn pause(cluster: &Cluster, is_paused: bool) {
    let faults = Vec::from_iter(is_paused.then(|| pause_replication(2)));
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&faults));
}

async fn all_hold(cluster: &Cluster, words: &str) {
    join_all(cluster.nodes.iter().map(|node| holds(node, words))).await;
}

async fn is_refused_in_region_2(cluster: &Cluster, request: &RewindRequest, reason: &str) {
    answered(async || {
        let error = preview(cluster.node(2), request).await.unwrap_err().to_string();
        let is_expected = error.contains(reason) && error.contains("--in region-1");
        if is_expected { Ok(()) } else { Err(error) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_writes_count_at_their_versions_and_a_write_region_is_respected() {
    let cluster = global_table(2).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    pause(&cluster, true);
    write(first, "a=1 b=1 c=1 d=1").await;
    let to_ms = moment(first).await;
    pause(&cluster, false);
    holds(second, "a=1 b=1 c=1 d=1").await;
    write(first, "a=bad b= d=bad").await;
    write(second, "e=bad").await;
    let request = between(to_ms, moment(first).await);
    all_hold(&cluster, "a=bad c=1 d=bad e=bad").await;
    let to_first = MoveRequest { tables: vec!["t".into()], write_region: Some("region-1".into()) };
    answered(async || first.call(AdminCall::TableMove(to_first.clone())).await).await;

    second.context.tasks.set_suspended("rewinds", true);
    let started = begin(second, &request).await;
    // The write region evaluates the condition, so this write need not have arrived.
    pause(&cluster, true);
    write(first, "d=undelivered").await;
    second.context.tasks.set_suspended("rewinds", false);
    let done = ended(second, &started).await;
    assert_eq!(counted(done.counts), [1, 1, 1, 1], "{done:?}");
    pause(&cluster, false);
    all_hold(&cluster, "a=1 b=1 c=1 d=undelivered").await;
    assert_eq!(left(second, &request, &done).await, ["d"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_archives_the_table_receives_every_write_of_a_backlog() {
    let cluster = global_table(2).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    pause(&cluster, true);
    // Only writes of the same second would be coalesced.
    rt::sleep(Duration::from_millis(1010 - first.now_ms() % 1000)).await;
    write(first, "b=1 a=1").await;
    let to_ms = moment(first).await;
    // More than one batch.
    for _ in 0..10 {
        join_all((0..60).map(|_| put(first, "a", "bad"))).await;
    }
    let request = between(to_ms, moment(first).await);
    is_refused_in_region_2(&cluster, &request, "only up to").await;
    pause(&cluster, false);
    answered(async || preview(second, &request).await).await;
    assert_eq!(counted(rewind(second, &request).await.counts), [1, 0, 0, 0]);
    all_hold(&cluster, "a=1 b=1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_in_which_the_old_state_lost_a_conflict_names_another() {
    let cluster = global_table(2).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    pause(&cluster, true);
    write(first, "a=1").await;
    let to_ms = moment(first).await;
    write(second, "a=bad").await;
    let request = between(to_ms, moment(first).await);
    pause(&cluster, false);
    all_hold(&cluster, "a=bad").await;
    is_refused_in_region_2(&cluster, &request, "missed the write that region-1 made").await;
    let refused = ended(second, &begin(second, &request).await).await;
    assert_eq!((refused.state, counted(refused.counts)), (OperationState::Failed, [0; 4]));
    assert_eq!(counted(rewind(first, &request).await.counts), [1, 0, 0, 0]);
    all_hold(&cluster, "a=1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_before_the_history_names_another_region_only_if_that_has_archived_it() {
    let cluster = start(2, |options| options.options.partitions = 1).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    cluster.add_replica(2).await;
    enable_recovery(first).await;
    let to_ms = moment(first).await;
    enable_recovery(second).await;
    await_settings(&cluster).await;
    let until_ms = moment(first).await;
    eventually("it is archived", async || latest_ms(first).await > until_ms).await;

    is_refused_in_region_2(&cluster, &between(to_ms, until_ms), "its history begins").await;
    answered(async || {
        let error = preview(second, &between(1, until_ms)).await.unwrap_err().to_string();
        if error.contains("no other region archives") { Ok(()) } else { Err(error) }
    })
    .await;
    let restore = AdminCall::Restore {
        from: from("t"),
        to: "copy".to_owned(),
        at_ms: Some(to_ms),
        kind: RestoreKind::DefaultSettings,
    };
    answered(async || {
        let error = second.call(restore.clone()).await.unwrap_err().to_string();
        if error.contains("--from-region region-1") { Ok(()) } else { Err(error) }
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn among_three_regions_only_a_write_that_arrived_after_its_successor_prevents_a_rewind() {
    let cluster = global_table(3).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    let third = cluster.node(3);
    write(first, "a=1 b=1 c=1").await;
    write(third, "d=1").await;
    all_hold(&cluster, "a=1 b=1 c=1 d=1").await;
    // This interrupts only the replication between the first two regions.
    first.faults.set_network_faults(&[pause_replication(2)]);
    write(first, "a=2").await;
    holds(third, "a=2 b=1 c=1 d=1").await;
    let to_ms = moment(first).await;
    write(third, "a=worse b=bad").await;
    write(second, "c=bad").await;
    write(first, "d=bad e=bad").await;
    let request = between(to_ms, moment(first).await);
    holds(second, "a=worse b=bad c=bad d=1").await;
    pause(&cluster, false);
    all_hold(&cluster, "a=worse b=bad c=bad d=bad e=bad").await;

    is_refused_in_region_2(&cluster, &request, "missed the write that region-1 made").await;
    assert_eq!(
        counted(rewind(second, &only_value("bad", request.clone())).await.counts),
        [3, 0, 1, 0]
    );
    all_hold(&cluster, "a=worse b=1 c=1 d=1").await;
    assert_eq!(counted(rewind(first, &request).await.counts), [1, 0, 0, 0]);
    all_hold(&cluster, "a=2 b=1 c=1 d=1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_after_the_period_prevents_a_rewind_that_must_keep_later_writes() {
    let cluster = global_table(2).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    let to_ms = moment(second).await;
    write(second, "a=bad").await;
    let request = between(to_ms, moment(second).await);
    answered(async || preview(second, &request).await).await;
    pause(&cluster, true);
    write(first, "a=repaired").await;
    is_refused_in_region_2(&cluster, &request, "only up to").await;
    pause(&cluster, false);
    all_hold(&cluster, "a=repaired").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_table_is_rewound_from_any_replica() {
    let cluster = start(3, |options| options.options.partitions = 1).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    let others = vec!["region-2".to_owned(), "region-3".to_owned()];
    let convert = async || first.make_strong("t", others.clone(), None).await;
    change(convert, || first.table("t").unwrap().strong().is_some()).await;
    eventually("every region has joined", async || {
        cluster.nodes.iter().all(|node| {
            let table = node.table("t").filter(|it| it.serves() && it.strong().is_some());
            table.is_some_and(|it| {
                it.global.as_ref().is_some_and(|it| !it.is_changing_consistency())
            })
        })
    })
    .await;
    enable_recovery(second).await;
    write(first, "a=1 b=1 d=1").await;
    let to_ms = moment(first).await;
    write(first, "a=bad b= c=bad d=bad e=bad f=bad g=bad").await;
    // It outlasts a round of garbage collection, in which the leader's region must not fence it.
    let request = RewindRequest { items_per_s_max: Some(1), ..between(to_ms, moment(first).await) };
    write(cluster.node(3), "d=later").await;
    assert_eq!(counted(rewind(second, &request).await.counts), [1, 1, 4, 1]);
    all_hold(&cluster, "a=1 b=1 d=later").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_pauses_while_its_region_is_cut_off_and_keeps_the_writes_of_the_other() {
    let cluster = global_table(2).await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    write(first, "a=1 b=1").await;
    let to_ms = moment(first).await;
    write(first, "a=bad b=bad").await;
    let request = between(to_ms, moment(first).await);
    all_hold(&cluster, "a=bad b=bad").await;
    first.context.tasks.set_suspended("rewinds", true);
    let started = begin(first, &request).await;

    set_faults(&cluster, &[isolate(1)]);
    write(second, "a=good").await;
    let is_paused = async || {
        let operations = first.call(AdminCall::Operations).await.unwrap_or_default();
        operations
            .to_string()
            .contains("paused, because the region lacks the latest writes of region-2")
    };
    eventually("the rewind is listed as paused", is_paused).await;
    first.context.tasks.set_suspended("rewinds", false);
    // Long enough for a rewind that does not pause to write both items.
    rt::sleep(Duration::from_secs(4)).await;
    holds(first, "a=bad b=bad").await;

    set_faults(&cluster, &[]);
    assert_eq!(counted(ended(first, &started).await.counts), [1, 0, 0, 1]);
    all_hold(&cluster, "a=good b=1").await;
    cluster.stop().await;
}
