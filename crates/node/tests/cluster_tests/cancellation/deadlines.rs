//! Operations that make no progress are reported, and then given up unless an outage explains it.

use super::copies::{await_empty_vault, await_withdrawal};
use super::jobs::{object_count, start_bulk_put};
use super::members::{assert_no_replica, request_replica};
use super::stage::Stage;
use super::tables::restore_missing_objects;
use super::{await_state, change_leader, listed, running};
use crate::cluster_tests::backup::backups::begin_backup;
use crate::cluster_tests::backup::jobs::{
    begin_export, begin_import, export_of, exported, import_of, imported,
};
use crate::cluster_tests::backup::vaults::{back_up, request_copy};
use crate::cluster_tests::harness::faulty_store::Fault;
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, pause_replication};
use meridian_admin::types::OperationState;
use meridian_control::region::{
    Command, ExportOutcome, ExportScope, NewRun, RunCommand, ScheduledRun,
};
use meridian_node::admin::inspect::status;
use meridian_node::admin::operations::Kind;
use std::collections::BTreeSet;
use std::time::Duration;

/// A stall is shown after 3 s, and a late check counts for up to 3 s. Some check must fall before the deadline.
const DEADLINE: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_operations_are_reported_and_given_up_by_a_later_leader() {
    let stage = Stage::start(DEADLINE).await;
    let node = stage.node();
    // The backup that is copied must not be given up on a busy machine.
    stage.suspend("operation deadlines").await;
    let copied = back_up(node, "copied").await;
    stage.resume("operation deadlines");
    stage.vault.set(Fault::Rejects("/watermark"));
    request_copy(node, copied).await;
    stage.archive.set(Fault::Rejects("watermark"));
    let backup = begin_backup(node, "stalled").await;
    restore_missing_objects(node).await;
    // Its first chunk waits for minutes.
    let bulk_put = start_bulk_put(&stage, 1).await;
    stage.bucket.set(Fault::Hangs);
    let export = begin_export(node, export_of(ExportScope::Full { at_ms: None }, "out")).await;
    let import = begin_import(node, import_of("new", "in")).await;
    change_leader(&stage.nodes(), super::REGION).await;
    eventually("a stall is shown before the deadline", async || {
        let stalled = status(node).await.stalled_operations;
        stalled.iter().any(|it| it.stalled_ms.is_some() && it.progress.contains("given up in"))
    })
    .await;
    change_leader(&stage.nodes(), super::REGION).await;
    for kind in
        [Kind::Backup, Kind::CopyBackup, Kind::Restore, Kind::Export, Kind::Import, Kind::BulkPut]
    {
        let failed =
            listed(node, |it| it.id.starts_with(kind.verb()) && it.state == OperationState::Failed)
                .await;
        assert!(failed.progress.contains("made no progress for 8 s"), "{failed:?}");
    }
    let Some((_, ExportOutcome::Failed(failure))) = exported(node, export).await.ended else {
        panic!()
    };
    let failures = [
        Some(failure),
        imported(node, import).await.ended.unwrap().1,
        node.context.control.region_state().bulk_puts()[&bulk_put].failure.clone(),
    ];
    assert_eq!(failures.map(|it| it.unwrap().code), ["DeadlineExceeded"; 3]);
    assert!(
        status(node).await.stalled_operations.iter().any(|it| it.state == OperationState::Failed)
    );
    stage.assert_no_leftovers().await;
    await_withdrawal(&stage, copied).await;
    stage.release();
    eventually("the backup's objects are deleted", async || object_count(node, backup).await == 0)
        .await;
    await_empty_vault(&stage).await;
    stage.fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backfill_is_given_up_only_outside_an_outage() {
    let cluster =
        Cluster::start_with(3, |it| it.options.operation_deadline = Duration::from_secs(2)).await;
    let source = cluster.node(1);
    let node = cluster.node(2);
    cluster.make_table().await;
    cluster.put(1, "k", "x").await;
    for node in [source, node] {
        node.faults.set_network_faults(&[pause_replication(1)]);
    }
    request_replica(source, "region-2").await;
    let id = running(node, Kind::AddReplica).await.id;
    let stalled = listed(node, |it| it.id == id && it.stalled_ms.is_some()).await;
    assert!(stalled.progress.contains("while its replication is paused"), "{stalled:?}");
    // Its region no longer knows of a cause.
    node.faults.set_network_faults(&[]);
    await_state(node, &id, OperationState::Failed).await;
    source.faults.set_network_faults(&[]);
    assert_no_replica(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_stalled_copies_cause_few_listings_and_one_finding() {
    // The longest deadline that is checked every second.
    let stage = Stage::start(Duration::from_secs(288)).await;
    let node = stage.node();
    stage.suspend("vault copies").await;
    for plan in 1..=3 {
        let run = Command::Run(RunCommand::Begin(NewRun {
            table: node.context.control.region_state().tables().get("t").unwrap().id,
            name: "planned".to_owned(),
            run: ScheduledRun { plan, scheduled_ms: node.context.options.clock.now_ms() },
            previous_ms: None,
            follows_gap: false,
            vault: Some("far".to_owned()),
            expires_copy: true,
            items: 0,
            bytes: 0,
            at_ms: node.context.options.clock.now_ms(),
            received_ms: None,
            may_share: false,
        }));
        // A repetition is refused.
        let _ = answered(async || node.context.control.region(&run).await).await;
    }
    let mut requested = Vec::new();
    for number in 0..9 {
        requested.push(begin_backup(node, &format!("requested-{number}")).await);
    }
    let are_available =
        || node.context.control.region_state().backups().all(|it| it.is_available());
    eventually("the backups are available", async || are_available()).await;
    for backup in &requested {
        request_copy(node, *backup).await;
    }
    stage.vault.take_lists();

    eventually("the plans' copies share a record, and all copies a finding", async || {
        let state = node.context.control.region_state();
        let stalled = status(node).await.stalled_operations;
        let stalls = &state.operation_notes().stalls;
        stalls.len() == requested.len() + 1
            && stalls.values().all(|it| it.idle_ms >= 3_000)
            && matches!(&stalled[..], [it] if it.progress.contains("12 copies to this vault"))
    })
    .await;
    let mut listed = BTreeSet::from_iter(stage.vault.take_lists());
    listed.retain(|prefix| prefix.as_ref().contains("backups/"));
    assert_eq!(listed.len(), 8, "{listed:?}");
    stage.fleet.stop().await;
}
