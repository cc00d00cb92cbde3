//! Cancels every kind of long operation in each of its phases, with a change of leader before and after the cancellation.
//!
//! A new [`Kind`] does not compile until [`phases`] has its rows.

mod copies;
mod deadlines;
mod jobs;
mod members;
mod retries;
mod stage;
pub(super) mod tables;

use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use copies::CopyPhase;
use jobs::JobPhase;
use members::{NodePhase, RegionPhase};
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Operation, OperationState};
use meridian_base::GroupId;
use meridian_node::Node;
use meridian_node::admin::operations::{Kind, cancel_operation, list_operations};
use meridian_raft::Group;
use stage::Stage;
use std::sync::Arc;
use std::time::Duration;
use tables::TablePhase;

/// Finds a node's replica of a control group.
type Control = fn(&Node) -> Option<Group>;
const REGION: Control = |node| node.context.hosting.group(GroupId::Region);
pub(super) const GLOBAL: Control = |node| node.context.hosting.global();

#[derive(Debug, Clone, Copy)]
enum Phase {
    Job(JobPhase),
    Table(TablePhase),
    Node(NodePhase),
    Region(RegionPhase),
}

fn phases(kind: Kind) -> Vec<Phase> {
    use {CopyPhase::*, JobPhase::*, NodePhase::*, RegionPhase::*, TablePhase::*};
    let jobs = |all: &[JobPhase]| all.iter().copied().map(Phase::Job).collect();
    let tables = |all: &[TablePhase]| all.iter().copied().map(Phase::Table).collect();
    match kind {
        Kind::Backup => {
            jobs(&[BackupSharing, BackupCopying, BackupFinishing, BackupOfDeletedTable])
        }
        Kind::CopyBackup => jobs(&[Queued, Uploading, Finishing, AwaitingCleanup].map(VaultCopy)),
        Kind::Export => jobs(&[ExportQueued, ExportWriting, ExportWritingChanges]),
        Kind::Import => jobs(&[ImportQueued, ImportLoading, ImportIndexing, ImportFilled]),
        Kind::BulkPut => jobs(&[BulkPutQueued, BulkPutLoading]),
        Kind::Restore => tables(&[JobQueued, RestoreReading, JobFilling]),
        Kind::RebuildArchive => tables(&[JobQueued, JobFilling]),
        Kind::VerifyBackup => tables(&[JobQueued, JobFilling, JobComparing]),
        Kind::AddIndex => tables(&[IndexAllocating, IndexBackfilling]),
        Kind::Split => tables(&[SplitBegun]),
        Kind::SplitTable => tables(&[SplitQueued]),
        Kind::AddNode => vec![Phase::Node(Joining)],
        Kind::Drain => vec![Phase::Node(Draining)],
        Kind::RemoveNode => vec![Phase::Node(Removing)],
        Kind::Evacuate => vec![Phase::Region(Evacuating)],
        Kind::Failback => vec![Phase::Region(Recovering)],
        Kind::AddRegion | Kind::RebuildRegion => vec![Phase::Region(Filling)],
        Kind::AddReplica => {
            vec![Phase::Region(ReplicaRequested), Phase::Region(ReplicaBackfilling)]
        }
        Kind::RemoveReplica => vec![Phase::Region(ReplicaDraining)],
        Kind::RemoveRegion => vec![Phase::Region(Removed)],
        // In `regions/table_moves.rs`:
        // - `a_move_is_cancelled_after_a_change_of_its_executor_until_it_has_completed`
        // In `strong/changes.rs`:
        // - `a_conversion_is_cancelled_before_and_while_the_regions_join`
        // - `a_reversal_that_waits_for_the_former_leader_of_its_keeper_is_cancelled`
        // - `groups_that_have_shrunk_end_the_cancellation_of_a_reversal_or_grow_again`
        // In `backup/rewinds/lifecycle.rs`:
        // - `a_rewind_is_cancelled_while_it_is_queued_and_while_it_writes`
        // In `regions/drills.rs`:
        // - `a_cancelled_drill_is_fenced_and_an_operators_change_is_left_alone`
        // - `an_undo_that_cannot_complete_is_cancelled`
        Kind::MoveTables | Kind::Convert | Kind::Rewind | Kind::Drill | Kind::UndoDrill => {
            Vec::new()
        }
    }
}

/// The rows that `select` accepts. The output of a failed test ends with the row that failed.
fn rows<P>(select: impl Fn(Phase) -> Option<P>) -> impl Iterator<Item = (Kind, P)> {
    let all =
        Kind::ALL.iter().flat_map(|kind| phases(*kind).into_iter().map(move |it| (*kind, it)));
    all.filter_map(move |(kind, phase)| {
        let selected = select(phase)?;
        println!("{kind:?} in {phase:?}");
        Some((kind, selected))
    })
}

async fn listed(node: &Node, is_meant: impl Fn(&Operation) -> bool) -> Operation {
    answered(async || {
        let all = list_operations(node).await.operations;
        all.iter().find(|it| is_meant(it)).cloned().ok_or(all)
    })
    .await
}

async fn running(node: &Node, kind: Kind) -> Operation {
    let verb = format!("{}/", kind.verb());
    listed(node, |it| it.id.starts_with(&verb) && it.state == OperationState::Running).await
}

async fn await_state(node: &Node, id: &str, state: OperationState) -> Operation {
    listed(node, |it| it.id == id && it.state == state).await
}

/// Returns once a control group has a leader in a later term.
pub(super) async fn change_leader(nodes: &[Arc<Node>], control: Control) {
    let groups = || nodes.iter().filter_map(|node| control(node));
    let leader =
        async || groups().find_map(|it: Group| Some((it.leader_term()?, it))).ok_or("no leader");
    let (first, _) = answered(async || leader().await).await;
    eventually("another node leads", async || {
        let (term, group) = answered(async || leader().await).await;
        let voters = group.status().voters;
        let mut others = nodes.iter().map(|node| node.context.id());
        let next = others.find(|id| voters.contains(id) && Some(*id) != group.leader());
        if let Some(next) = next.filter(|_| term <= first) {
            let _ = group.hand_over_and_wait(next, Duration::from_secs(1)).await;
        }
        term > first
    })
    .await;
}

/// Tries to cancel the running operation of a kind between two changes of leader.
async fn attempt(
    nodes: &[Arc<Node>],
    group: Control,
    kind: Kind,
) -> (String, Result<Operation, AdminError>) {
    let node = &nodes[0];
    let operation = running(node, kind).await;
    change_leader(nodes, group).await;
    let mut is_repeated = false;
    let result = answered(async || match cancel_operation(node, &operation.id).await {
        Err(AdminError::Unavailable(reason)) => {
            is_repeated = true;
            Err(reason)
        }
        // An attempt with an unknown outcome may have succeeded.
        Err(_) if is_repeated && operation.cancellable => Ok(Ok(operation.clone())),
        result => Ok(result),
    })
    .await;
    change_leader(nodes, group).await;
    assert_eq!(operation.cancellable, result.is_ok(), "{operation:?}: {result:?}");
    (operation.id, result)
}

/// Returns the operation's id.
async fn cancel(nodes: &[Arc<Node>], group: Control, kind: Kind) -> String {
    let (id, result) = attempt(nodes, group, kind).await;
    result.unwrap();
    id
}

async fn assert_no_return(nodes: &[Arc<Node>], group: Control, kind: Kind) {
    let refusal = attempt(nodes, group, kind).await.1.unwrap_err().to_string();
    assert!(refusal.contains("past its point of no return"), "{refusal}");
    assert!(running(&nodes[0], kind).await.progress.contains("past its point of no return"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_cancelled_in_every_phase() {
    let stage = Stage::start(Duration::from_secs(3600)).await;
    for (kind, phase) in rows(|it| if let Phase::Job(it) = it { Some(it) } else { None }) {
        jobs::check(&stage, kind, phase).await;
    }
    stage.fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_on_tables_and_nodes_are_cancelled_in_every_phase() {
    let stage = Stage::start(Duration::from_secs(3600)).await;
    for (kind, phase) in rows(|it| if let Phase::Table(it) = it { Some(it) } else { None }) {
        tables::check(&stage, kind, phase).await;
    }
    for (kind, phase) in rows(|it| if let Phase::Node(it) = it { Some(it) } else { None }) {
        members::check_node(&stage, kind, phase).await;
    }
    stage.fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_on_regions_and_replicas_are_cancelled_in_every_phase() {
    let rows = rows(|it| if let Phase::Region(it) = it { Some(it) } else { None });
    futures_util::future::join_all(rows.map(|(kind, phase)| members::check_region(kind, phase)))
        .await;
}

/// The second command finds the first one applied, as does a command that is proposed again after a change of leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_cancelled_twice_at_once_is_reported_as_cancelled_twice() {
    let cluster = Cluster::start(2).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    cluster.node(2).context.tasks.set_suspended("global tables", true);
    members::request_replica(node, "region-2").await;
    let id = running(node, Kind::AddReplica).await.id;
    let cancel = async || {
        answered(async || match cancel_operation(node, &id).await {
            Err(AdminError::Unavailable(reason)) if !reason.contains("changed during") => {
                Err(reason)
            }
            // The other cancellation has not yet recorded the end.
            Err(AdminError::NotFound(reason)) => Err(reason),
            result => Ok(result),
        })
        .await
    };
    for result in futures_util::future::join_all([cancel(), cancel()]).await {
        assert_eq!(result.unwrap().state, OperationState::Cancelled);
    }
    cluster.stop().await;
}
