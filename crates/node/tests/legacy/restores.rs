//! Restores the backups, the archived history and the vault copies of a fixture, and completes its unfinished restore.

use super::contents::{check_table, request, retry};
use super::fixture::{Fixture, VAULT, list};
use crate::cluster_tests::harness::accounts::send_to;
use crate::cluster_tests::harness::testing::{change, eventually};
use meridian_admin::backend::{AdminBackend, AdminCall, ArchivedSource, RestoreKind};
use meridian_api::backend::Backend;
use meridian_node::Node;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

const UNFINISHED: &str = "unfinished";

async fn require_active(node: &Node, table: &str) -> Result<(), String> {
    let described = request(node, Operation::DescribeTable, &json!({"TableName": table})).await?;
    if described["Table"]["TableStatus"] == "ACTIVE" {
        return Ok(());
    }
    let progress = node.call(AdminCall::Restoring { table: table.to_owned() }).await;
    Err(format!("{table} is not restored: {progress:?}"))
}

async fn check_restored(node: &Node, table: &str, items: &Value) {
    retry(async || require_active(node, table).await).await;
    check_table(node, table, list(items)).await;
}

async fn restore_backup(node: &Node, backup: &Value, table: &str) {
    let body = json!({"BackupArn": backup["arn"], "TargetTableName": table});
    let restore = async || request(node, Operation::RestoreTableFromBackup, &body).await;
    change(restore, || node.table(table).is_some()).await;
    check_restored(node, table, &backup["items"]).await;
}

/// `kind` names a list of backups in the manifest.
pub async fn check_backups(fixture: &Fixture, kind: &str) {
    for (number, backup) in list(&fixture.manifest[kind]).iter().enumerate() {
        restore_backup(fixture.home(), backup, &format!("{kind}-{number}")).await;
    }
}

/// Waits until the plan has deleted the backups that only the hold kept.
pub async fn await_expiry_of_held_backups(fixture: &Fixture) {
    for backup in list(&fixture.manifest["held_backups"]) {
        let describe = (Operation::DescribeBackup, json!({"BackupArn": backup["arn"]}));
        retry(async || match send_to(fixture.home(), &describe).await {
            Err(ApiError::BackupNotFound(_)) => Ok(()),
            other => Err(format!("the backup has not expired: {other:?}")),
        })
        .await;
    }
}

pub async fn check_history(fixture: &Fixture) {
    let node = fixture.home();
    for point in list(&fixture.manifest["history"]) {
        let second = &point["second"];
        let table = format!("history-{second}");
        let body = json!({"SourceTableName": "orders", "TargetTableName": table, "RestoreDateTime": second});
        let restore = async || request(node, Operation::RestoreTableToPointInTime, &body).await;
        change(restore, || node.table(&table).is_some()).await;
        check_restored(node, &table, &point["items"]).await;
    }
}

pub async fn check_vault_copies(fixture: &Fixture) {
    let node = fixture.home();
    for copy in list(&fixture.manifest["copies"]) {
        let table = format!("copy-{}", copy["number"]);
        let from = ArchivedSource {
            source: copy["number"].to_string(),
            is_backup: true,
            cluster: None,
            region: None,
            vault: Some(VAULT.to_owned()),
        };
        let kind = RestoreKind::DefaultSettings;
        let call = AdminCall::Restore { from, to: table.clone(), at_ms: None, kind };
        change(async || node.call(call.clone()).await, || node.table(&table).is_some()).await;
        check_restored(node, &table, &copy["items"]).await;
    }
}

/// The restore completes, or it fails with an instruction to repeat it, which then succeeds.
pub async fn complete_unfinished_restore(fixture: &Fixture) {
    let Some(backup) = fixture.manifest.get("unfinished_restore") else { return };
    let node = fixture.home();
    let failure = retry(async || {
        let Err(reason) = require_active(node, UNFINISHED).await else { return Ok(None) };
        let progress = node.call(AdminCall::Restoring { table: UNFINISHED.to_owned() }).await;
        match progress.unwrap_or_default()["failure"].as_str() {
            Some(failure) => Ok(Some(failure.to_owned())),
            None => Err(reason),
        }
    })
    .await;
    let Some(failure) = failure else {
        return check_restored(node, UNFINISHED, &backup["items"]).await;
    };
    assert!(failure.contains("again") || failure.contains("repeat"), "{failure}");
    let drop_table =
        async || node.call(AdminCall::TableDrop { table: UNFINISHED.to_owned() }).await;
    change(drop_table, || node.table(UNFINISHED).is_none()).await;
    eventually("the table is dropped", async || node.table(UNFINISHED).is_none()).await;
    restore_backup(node, backup, UNFINISHED).await;
}
