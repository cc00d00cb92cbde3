//! The life of an on-demand backup. The property `backups`: it holds every transfer that was acknowledged before its
//! request, and its copy outlives it. The property `retention`: nothing of a deleted backup remains.

use super::restores::Source;
use super::{BackupOperator, was_copy_cancelled};
use crate::cluster::hosts::host::VAULT;
use crate::cluster::operator::requests::send_until_effective;
use crate::cluster::operator::session::decode;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::accounts::AcknowledgedReceipts;
use crate::cluster::workload::client::values;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{Archive, ArchivedKind, Backups, CopyBackupRequest};
use meridian_control::region::{BackupKind, BackupRecord};
use meridian_control::time::iso_label;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::sync::Arc;

/// The first backup of the home region that matches the predicate and is not being deleted.
fn find(world: &World, is_wanted: impl Fn(&BackupRecord) -> bool) -> Option<BackupRecord> {
    world.region_state(world.plan.home)?.backups().find(|backup| is_wanted(backup)).cloned()
}

/// The entry of a backup in a response of ListBackups.
fn summary<'a>(listed: &'a Value, backup: &BackupRecord) -> Option<&'a Value> {
    let label = backup.label();
    let is_it = |one: &&Value| one["BackupArn"].as_str().is_some_and(|arn| arn.ends_with(&label));
    listed["BackupSummaries"].as_array()?.iter().find(is_it)
}

/// Whether the contents of a store have the backup, and if so, whether it is readable.
fn is_readable(contents: &Value, region: &str, backup: &BackupRecord) -> Option<bool> {
    let mut all = decode::<Archive>(contents).archived.into_iter();
    let entry = all.find(|it| {
        it.region == region && it.kind == ArchivedKind::Backup && it.number == backup.id.0
    })?;
    Some(entry.error.is_none() && entry.name.as_ref() == Some(&backup.table_name))
}

impl BackupOperator {
    pub(super) async fn cycle_backup(&mut self, acknowledged: &AcknowledgedReceipts) {
        let receipts = acknowledged.receipts();
        let (backup, arn) = self.create_backup().await;
        // The operator who restores the history may damage the same objects.
        self.was_history_damaged = self.damages && backup.is_manifest();
        let wants_copy = self.operator.random.chance(400);
        let is_copied = wants_copy && self.copy(&backup).await;
        self.expect_receipts(&Source::Backup(backup.clone(), arn.clone()), &receipts).await;
        let world = Arc::clone(&self.world);
        self.delete_backup(&backup, &arn).await;
        if wants_copy && !is_copied {
            // The record stays until no upload of the cancelled copy can be in flight.
            while !self.objects(&world.store, "backups", backup.id.0).is_empty() {
                self.operator.wait(format!("{} still has objects", backup.name)).await;
            }
            return;
        }
        self.await_removal(&backup).await;
        world.journal.count(Event::BackupDeleted);
        if is_copied {
            self.expect_receipts(&Source::Copy(backup), &receipts).await;
        }
    }

    pub(super) async fn delete_backup(&mut self, backup: &BackupRecord, arn: &str) {
        let world = Arc::clone(&self.world);
        let is_deleted = || {
            let state = world.region_state(world.plan.home);
            state.is_some_and(|state| state.backups().all(|it| it.id != backup.id))
        };
        let body = json!({"BackupArn": arn});
        send_until_effective(
            &self.operator,
            &mut self.client,
            Operation::DeleteBackup,
            body,
            is_deleted,
        )
        .await;
    }

    async fn expect_receipts(&mut self, source: &Source, receipts: &[String]) {
        let Some(items) = self.restore(source).await else { return };
        let found = values(&items);
        if let Some(missing) = receipts.iter().find(|receipt| !found.contains_key(*receipt)) {
            let detail = format!("a backup lacks {missing}, which was acknowledged before it");
            self.world.journal.violation("backups", detail);
        }
    }

    /// Returns an available backup and its ARN. Repeated requests may leave further ones.
    pub(super) async fn create_backup(&mut self) -> (BackupRecord, String) {
        let world = Arc::clone(&self.world);
        let name = format!("backup{}", self.world.next_number());
        let body = json!({"TableName": self.table, "BackupName": name});
        let exists = || find(&world, |it| it.name == name).is_some();
        let mut is_requested = false;
        while find(&world, |it| it.name == name && it.is_available()).is_none() {
            if !is_requested || world.was_cancellation_requested("backup/") && !exists() {
                let body = body.clone();
                send_until_effective(
                    &self.operator,
                    &mut self.client,
                    Operation::CreateBackup,
                    body,
                    exists,
                )
                .await;
                world.journal.event(Event::OnDemandBackup, &name);
                is_requested = true;
            }
            self.operator.wait(format!("{name} is not available")).await;
        }
        self.await_backup(|it| it.name == name).await
    }

    /// Waits until a backup is available, and every description says so.
    pub(super) async fn await_backup(
        &mut self,
        is_wanted: impl Fn(&BackupRecord) -> bool,
    ) -> (BackupRecord, String) {
        let backup = loop {
            match find(&self.world, |it| is_wanted(it) && it.is_available()) {
                Some(backup) => break backup,
                None => self.operator.wait(format!("{} has no such backup", self.table)).await,
            }
        };
        let arn = |listed: &Value| {
            let one = summary(listed, &backup).filter(|it| it["BackupStatus"] == "AVAILABLE")?;
            one["BackupArn"].as_str().map(str::to_owned)
        };
        let arn = self.await_response(Operation::ListBackups, self.list_backups_body(), arn).await;
        let is_described = |response: &Value| {
            let description = &response["BackupDescription"];
            (description["BackupDetails"]["BackupStatus"] == "AVAILABLE"
                && description["BackupDetails"]["BackupName"] == backup.name
                && description["SourceTableDetails"]["TableName"] == backup.table_name)
                .then_some(())
        };
        let describe = json!({"BackupArn": arn});
        self.await_response(Operation::DescribeBackup, describe, is_described).await;
        if backup.kind == BackupKind::User {
            let at = format!("{}Z", iso_label(backup.at_ms));
            let is_listed = |response: &Value| {
                let all = decode::<Backups>(response).backups;
                all.iter().any(|it| it.number == backup.id.0 && it.available && it.at == at)
            };
            self.await_report(AdminCall::Backups, is_listed).await;
        }
        (backup, arn)
    }

    fn list_backups_body(&self) -> Value {
        json!({"TableName": self.table, "BackupType": "ALL"})
    }

    /// Returns false if the copy was cancelled.
    async fn copy(&mut self, backup: &BackupRecord) -> bool {
        let request =
            CopyBackupRequest { backup: backup.id.0, vault: VAULT.to_owned(), check_only: false };
        self.await_report(AdminCall::CopyBackup(request), |_| true).await;
        while find(&self.world, |it| it.id == backup.id && it.is_in(VAULT)).is_none() {
            let world = &self.world;
            if find(world, |it| it.id == backup.id && was_copy_cancelled(world, it)).is_some() {
                return false;
            }
            self.operator.wait(format!("{} is not copied", backup.name)).await;
        }
        let region = REGIONS[self.world.plan.home];
        let contents = AdminCall::VaultContents { vault: VAULT.to_owned() };
        self.await_report(contents, |all| is_readable(all, region, backup) == Some(true)).await;
        self.world.journal.count(Event::BackupCopied);
        true
    }

    /// Waits until the region has forgotten a backup. Nothing removes its objects after that.
    pub(super) async fn await_removal(&mut self, backup: &BackupRecord) {
        let home = self.world.plan.home;
        while self
            .world
            .region_state(home)
            .is_none_or(|it| it.all_backups().contains_key(&backup.id))
        {
            self.operator.wait(format!("{} is not removed", backup.name)).await;
        }
        let is_unlisted = |listed: &Value| summary(listed, backup).is_none().then_some(());
        self.await_response(Operation::ListBackups, self.list_backups_body(), is_unlisted).await;
        let remaining_objects = match backup.kind {
            BackupKind::User => self.objects(&self.world.store, "backups", backup.id.0),
            BackupKind::System => self.objects(&self.world.store, "tables", backup.table.0),
        };
        if !remaining_objects.is_empty() {
            return self
                .world
                .journal
                .violation("retention", format!("{} left {remaining_objects:?}", backup.name));
        }
        let is_absent = |all: &Value| is_readable(all, REGIONS[home], backup).is_none();
        self.await_report(AdminCall::Archived, is_absent).await;
    }
}
