//! The phases of restores, of the creation of an index, and of splits.

use super::await_state;
use super::stage::Stage;
use crate::cluster_tests::backup::archive::begin_restore;
use crate::cluster_tests::harness::testing::{answered, awake, change, definition, eventually};
use meridian_admin::types::{OperationState, RestoreJobRequest, RestorePurpose, TableSplitRequest};
use meridian_api::backend::Backend;
use meridian_backup::restore::jobs as restore_jobs;
use meridian_base::{NodeId, TableId};
use meridian_control::region::{
    Command, DeferredSettings, IndexChange, PartitionPlacement, RestoreSource, SplitCommand,
    TableSettings,
};
use meridian_control::table::{GlobalIndexDefinition, OnDemandMaximum, TableDefinition};
use meridian_model::{
    GlobalIndex, IndexProjection, KeyAttribute, KeyAttributes, KeyKind, KeyRange,
};
use meridian_node::Node;
use meridian_node::admin::operations::Kind;
use meridian_node::admin::partitions::table_split;
use meridian_partition::split::boundary;
use meridian_placement::splits::procedure::Splitter;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TablePhase {
    JobQueued,
    JobFilling,
    JobComparing,
    RestoreReading,
    IndexAllocating,
    IndexBackfilling,
    SplitBegun,
    SplitQueued,
}

pub async fn check(stage: &Stage, kind: Kind, phase: TablePhase) {
    use TablePhase::*;
    let node = stage.node();
    let before = stage.node().table("t").unwrap();
    match phase {
        JobQueued | JobFilling | JobComparing => hold_job(stage, kind, phase).await,
        RestoreReading => restore_missing_objects(node).await,
        IndexAllocating | IndexBackfilling => hold_index(stage, phase).await,
        SplitBegun => return check_split(stage).await,
        SplitQueued => {
            stage.suspend("table operations").await;
            let request = TableSplitRequest { table: "t".to_owned(), ..Default::default() };
            answered(async || table_split(node, &request).await).await;
        }
    }
    let id = stage.cancel(kind).await;
    await_state(node, &id, OperationState::Cancelled).await;
    stage.assert_no_leftovers().await;
    eventually("the table is as before", async || {
        let table = node.table("t").unwrap();
        table.status == before.status && table.indexes.is_empty()
    })
    .await;
    let after = node.table("t").unwrap();
    assert_eq!((&after.definition, &after.partitions), (&before.definition, &before.partitions));
    eventually("no job runs", async || {
        node.context.control.region_state().restore_jobs().all(|it| !it.is_running())
    })
    .await;
}

/// The split of a partition refuses the cancellation, and its leader then rolls it back.
async fn check_split(stage: &Stage) {
    let node = stage.node();
    let parent = node.table("t").unwrap().partitions[0];
    // The claims keep every replica from concluding the split.
    let mut claims = Vec::new();
    for member in stage.nodes() {
        let claim = async || Splitter::claim(&member.splits, &awake(&member, parent).await);
        claims.push(answered(async || claim().await.ok_or("it is claimed")).await);
    }
    let is_splitting = || node.table("t").unwrap().has_split_in_progress();
    eventually("the split has begun", async || {
        let record =
            node.context.control.region_state().partitions().get(&parent).cloned().unwrap();
        let begin = SplitCommand::Begin {
            parent,
            expected_epoch: record.epoch,
            key: boundary::by_hash(&record.range).unwrap(),
            leader: node.context.id(),
            is_intermediate: false,
        };
        let _ = node.context.control.region(&Command::Split(begin)).await;
        is_splitting()
    })
    .await;
    stage.assert_no_return(Kind::Split).await;
    drop(claims);
    eventually("it is rolled back", async || !is_splitting()).await;
    assert_eq!(node.table("t").unwrap().partitions[0], parent);
}

async fn hold_job(stage: &Stage, kind: Kind, phase: TablePhase) {
    let node = stage.node();
    let name = format!("{kind:?}-{phase:?}");
    stage.suspend(if phase == TablePhase::JobQueued { "restore jobs" } else { "planner" }).await;
    let purpose = match kind {
        Kind::RebuildArchive => RestorePurpose::Rebuild,
        Kind::VerifyBackup => RestorePurpose::Verify,
        _ => RestorePurpose::Restore,
    };
    let sources = [(name.clone(), "t".to_owned())].into();
    let at_ms = Some(stage.archived_ms);
    let request = RestoreJobRequest { purpose, sources, at_ms, ..RestoreJobRequest::default() };
    answered(async || restore_jobs::start(&node.restores, request.clone()).await).await;
    if phase != TablePhase::JobQueued {
        eventually("the table exists", async || node.table(&name).is_some()).await;
    }
    if phase == TablePhase::JobComparing {
        stage.suspend("restore jobs").await;
        stage.resume("planner");
        eventually("it is filled", async || node.table(&name).unwrap().serves()).await;
    }
}

/// Begins a restore of which the archive has no object.
pub async fn restore_missing_objects(node: &Node) {
    let source = RestoreSource {
        owner: None,
        table: TableId(999),
        table_name: "gone".to_owned(),
        table_arn: "arn".to_owned(),
        backup_arn: None,
        backup: None,
        at_ms: node.now_ms(),
        later: DeferredSettings::default(),
        is_scratch: false,
        job: None,
        test: None,
        complete_ms: None,
    };
    begin_restore(node, "restored", source).await;
}

/// The definition of table `t`, with an index.
pub fn indexed_definition() -> TableDefinition {
    let key = KeyAttribute::new("v", KeyKind::S);
    let keys = KeyAttributes { partition: vec![key.clone()], sort: Vec::new() };
    let index = GlobalIndex {
        name: "by-v".to_owned(),
        keys,
        projection: IndexProjection::All,
        vector: None,
    };
    let index = GlobalIndexDefinition {
        index,
        throughput: None,
        on_demand: OnDemandMaximum::default(),
        warm: None,
    };
    let mut indexed = TableDefinition { global_indexes: vec![index], ..definition() };
    indexed.attributes.push(key);
    indexed
}

/// Adds the index of [`indexed_definition`] to table `t` without waiting for it.
pub async fn request_index(node: &Node) {
    let wanted = indexed_definition();
    let settings = TableSettings {
        attributes: wanted.attributes[1..].to_vec(),
        indexes: vec![IndexChange::Create(wanted.global_indexes[0].clone())],
        ..TableSettings::default()
    };
    let is_defined = || !node.table("t").unwrap().definition.global_indexes.is_empty();
    change(async || node.update_table("t", settings.clone()).await, is_defined).await;
}

/// Takes the planner's steps for a new index. Its only replica is on node 3, which is cut off to hold the backfill.
async fn hold_index(stage: &Stage, phase: TablePhase) {
    let node = stage.node();
    stage.suspend("planner").await;
    stage.fleet.node(3).context.options.switch.set(phase == TablePhase::IndexBackfilling);
    request_index(node).await;
    eventually("the index is being created", async || {
        let table = node.table("t").unwrap();
        let step = match table.index("by-v") {
            Some(index) if index.backfilling || phase == TablePhase::IndexAllocating => {
                return true;
            }
            Some(index) => Command::TableActive { table: index.id },
            None => {
                let range = KeyRange::full();
                let voters = vec![NodeId(3)];
                let first_leader = NodeId(3);
                let partitions = vec![PartitionPlacement { range, voters, first_leader }];
                Command::MakeIndex { table: table.id, index: "by-v".to_owned(), partitions }
            }
        };
        let _ = node.context.control.region(&step).await;
        false
    })
    .await;
}
