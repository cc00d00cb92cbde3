//! The phases of backups, their copies, exports, imports and bulk puts.

use super::await_state;
use super::copies::{self, CopyPhase};
use super::stage::Stage;
use super::tables::indexed_definition;
use crate::cluster_tests::backup::backups::begin_backup;
use crate::cluster_tests::backup::jobs::{
    begin_export, begin_import, export_of, exported, import_of, imported,
};
use crate::cluster_tests::harness::faulty_store::Fault;
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, strong_get,
};
use meridian_admin::types::OperationState;
use meridian_api::backend::Backend;
use meridian_api::import_export::{exports, imports};
use meridian_archive::Subject;
use meridian_base::BackupId;
use meridian_control::region::{
    BackupCommand, BulkOutput, BulkRequest, Command, ExportOutcome, ExportScope, Failure,
    ImportCompression, ImportRequest, JobId, LocalChange, ManifestStep,
};
use meridian_node::Node;
use meridian_node::admin::operations::{Kind, cancel_operation};
use object_store::ObjectStoreExt;
use object_store::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobPhase {
    BackupSharing,
    BackupCopying,
    BackupFinishing,
    BackupOfDeletedTable,
    VaultCopy(CopyPhase),
    ExportQueued,
    ExportWriting,
    ExportWritingChanges,
    ImportQueued,
    ImportLoading,
    ImportIndexing,
    ImportFilled,
    BulkPutQueued,
    BulkPutLoading,
}

pub async fn check(stage: &Stage, kind: Kind, phase: JobPhase) {
    use JobPhase::*;
    if matches!(phase, ExportQueued | ImportQueued | BulkPutQueued) {
        stage.suspend("exports and imports").await;
    }
    let cancelled = match phase {
        BackupSharing | BackupCopying | BackupFinishing => Some(backup(stage, phase).await),
        BackupOfDeletedTable => last_backup(stage).await,
        VaultCopy(phase) => Some(copies::cancel(stage, phase).await),
        ExportQueued | ExportWriting | ExportWritingChanges => Some(export(stage, phase).await),
        ImportQueued | ImportLoading | ImportIndexing => Some(import(stage, phase).await),
        ImportFilled => filled_import(stage).await,
        BulkPutQueued | BulkPutLoading => Some(bulk_put(stage, phase).await),
    };
    if let Some(id) = cancelled {
        assert!(id.starts_with(kind.verb()));
        await_state(stage.node(), &id, OperationState::Cancelled).await;
    }
    stage.assert_no_leftovers().await;
}

pub async fn object_count(node: &Node, backup: BackupId) -> usize {
    let objects = node.archive.objects_of(Subject::Backup(backup)).unwrap();
    objects.list("").await.unwrap().len()
}

async fn backup(stage: &Stage, phase: JobPhase) -> String {
    let node = stage.node();
    stage.archive.set(Fault::Rejects("/backups/"));
    let backup = begin_backup(node, &format!("{phase:?}")).await;
    if phase != JobPhase::BackupSharing {
        let step = ManifestStep::CopyInFull;
        let command = Command::Backup(BackupCommand::Manifest { backup, step });
        answered(async || node.context.control.region(&command).await).await.ok();
        let (rejected, objects_min) =
            if phase == JobPhase::BackupCopying { ("base", 1) } else { ("watermark", 4) };
        stage.archive.set(Fault::Rejects(rejected));
        eventually("it has objects", async || object_count(node, backup).await >= objects_min)
            .await;
    }
    let id = stage.cancel(Kind::Backup).await;
    assert!(node.backups().iter().all(|it| it.id != backup));
    stage.assert_no_leftovers().await;
    // A new leader deletes the objects again, as the cleaner does when no upload can be in flight.
    super::change_leader(&stage.nodes(), super::REGION).await;
    eventually("its objects are deleted", async || object_count(node, backup).await == 0).await;
    id
}

pub async fn delete_table(node: &Node, name: &str) {
    let is_deleted = || node.table(name).is_none_or(|it| !it.serves());
    change(async || node.delete_table(name).await, is_deleted).await;
}

async fn last_backup(stage: &Stage) -> Option<String> {
    let node = stage.node();
    change(
        async || node.create_table("old", definition(), Vec::new()).await,
        || node.table("old").is_some(),
    )
    .await;
    eventually("it serves", async || node.table("old").is_some_and(|it| it.serves())).await;
    stage.archive.set(Fault::Full);
    answered(async || node.change_local_settings("old", LocalChange::Recovery(Some(1))).await)
        .await;
    delete_table(node, "old").await;
    stage.assert_no_return(Kind::Backup).await;
    answered(async || match node.table("old") {
        Some(_) => node.change_local_settings("old", LocalChange::Recovery(None)).await.map(drop),
        None => Ok(()),
    })
    .await;
    None
}

async fn export(stage: &Stage, phase: JobPhase) -> String {
    let node = stage.node();
    let at_ms = stage.archived_ms;
    let other = "out/AWSDynamoDB/data/other.json.gz";
    stage.bucket.put(&other.into(), "of another export".into()).await.unwrap();
    stage.bucket.set(Fault::Rejects("manifest-summary"));
    let scope = match phase {
        JobPhase::ExportWritingChanges => {
            ExportScope::Incremental { from_ms: at_ms, to_ms: Some(at_ms + 1), old_images: true }
        }
        _ => ExportScope::Full { at_ms: Some(at_ms) },
    };
    let job = begin_export(node, export_of(scope, "out")).await;
    if phase != JobPhase::ExportQueued {
        eventually("it has written data", async || {
            !stage.bucket.names("manifest-files").await.is_empty()
        })
        .await;
        assert!(stage.bucket.names(".gz").await.len() > 1);
    }
    let id = stage.cancel(Kind::Export).await;
    let record = exported(node, job).await;
    assert_eq!(exports::status(&record), "FAILED");
    assert_eq!(record.ended.unwrap().1, ExportOutcome::Failed(Failure::cancelled()));
    eventually("only its files are deleted", async || {
        stage.bucket.names("out/").await == [Path::from(other)]
    })
    .await;
    id
}

/// Stores so many rows under a prefix of their own, and returns that.
async fn input(stage: &Stage, rows: u64) -> String {
    let row =
        |key| format!("{{\"Item\":{{\"pk\":{{\"S\":\"in{key}\"}},\"v\":{{\"S\":\"x\"}}}}}}\n");
    let prefix = format!("in-{rows}/");
    let content: String = (0..rows).map(row).collect();
    stage.bucket.put(&format!("{prefix}rows").into(), content.into()).await.unwrap();
    prefix
}

async fn start_import(stage: &Stage, rows: u64, is_indexed: bool) -> JobId {
    let definition = Box::new(if is_indexed { indexed_definition() } else { definition() });
    let request = import_of("new", &input(stage, rows).await);
    begin_import(
        stage.node(),
        ImportRequest { compression: ImportCompression::None, definition, ..request },
    )
    .await
}

async fn import(stage: &Stage, phase: JobPhase) -> String {
    let node = stage.node();
    // Without the planner, no index is created and no table is removed.
    stage.suspend("planner").await;
    let rows = if phase == JobPhase::ImportLoading { 200_000 } else { 1 };
    let job = start_import(stage, rows, phase == JobPhase::ImportIndexing).await;
    if phase != JobPhase::ImportQueued {
        eventually("an item is written", async || {
            let Some(table) = node.table("new") else { return false };
            let known = node.context.collect_contents(table.partitions.clone()).await;
            known.values().any(|it| it.sizes.first().is_some_and(|(items, _)| *items > 0))
        })
        .await;
    }
    let id = super::cancel(&stage.nodes(), super::REGION, Kind::Import).await;
    assert_eq!(imports::status(&node.import(job).unwrap()), "CANCELLING");
    answered(async || cancel_operation(node, &id).await).await;
    stage.release();
    assert_eq!(imports::status(&imported(node, job).await), "CANCELLED");
    assert!(node.table("new").is_none());
    id
}

async fn filled_import(stage: &Stage) -> Option<String> {
    let node = stage.node();
    stage.suspend("planner").await;
    let job = start_import(stage, 1, false).await;
    eventually("it is filled", async || node.import(job).is_some_and(|it| it.counts.is_some()))
        .await;
    stage.assert_no_return(Kind::Import).await;
    assert_eq!(imports::status(&imported(node, job).await), "COMPLETED");
    delete_table(node, "new").await;
    None
}

pub async fn start_bulk_put(stage: &Stage, write_units_per_s_max: u64) -> JobId {
    let ImportRequest { from, format, .. } = import_of("t", &input(stage, 20_000).await);
    let request = BulkRequest {
        token: Some(meridian_runtime::random().to_string()),
        table_name: "t".to_owned(),
        input: from,
        format,
        compression: ImportCompression::None,
        output: BulkOutput {
            place: None,
            sse_algorithm: None,
            sse_key: None,
            reports_errors: false,
            reports_condition_failures: false,
        },
        write_units_per_s_max: Some(write_units_per_s_max),
        is_accelerated: false,
    };
    answered(async || stage.node().archive.start_bulk_put(request.clone(), None).await).await.id
}

async fn bulk_put(stage: &Stage, phase: JobPhase) -> String {
    let node = stage.node();
    let is_loading = phase == JobPhase::BulkPutLoading;
    let job = start_bulk_put(stage, 256).await;
    if is_loading {
        eventually("an item is written", async || strong_get(node, "t", "in0").await.is_some())
            .await;
    }
    let id = stage.cancel(Kind::BulkPut).await;
    await_state(node, &id, OperationState::Cancelled).await;
    // The last leader cannot know how many rows its predecessors wrote.
    let progress = node.context.control.region_state().bulk_puts()[&job].progress.clone();
    assert_eq!(progress.processed_items + progress.uncounted_items_max > 0, is_loading);
    id
}
