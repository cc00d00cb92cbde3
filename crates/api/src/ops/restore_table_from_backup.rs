//! RestoreTableFromBackup.
//!
//! Only one restore at a time can read a backup. The settings are those that the table had when it was backed
//! up, apart from what a restore leaves out and overrides.
//!
//! Tested by `backups.txt` and `cluster_tests/backup/backups.rs` of the node.

use meridian_control::region::{DeferredSettings, Refusal, RestoreSource};
use meridian_wire::arn::table_arn;
use meridian_wire::{ApiError, Fields, Operation};

use crate::access::{Sender, find_permitted_backup};
use crate::backend::{Backend, ChangeError, TableSize};
use crate::backups::backup_records::{self, FoundBackup};
use crate::backups::restores::{Overrides, target_exists_error};
use crate::errors::table_change_error;
use crate::indexes::vector_definitions;
use crate::request::context::RequestContext;
use crate::tables::{describe, named_keys, quotas};

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("BackupArn").unwrap_or_default();
    let FoundBackup { backup, earlier, .. } =
        find_permitted_backup(backend, context, sender, Operation::RestoreTableFromBackup, &arn)
            .await?;
    if !backup.is_available() {
        return Err(ApiError::BackupInUse(format!("Backup is being created: {arn}")));
    }
    let source = backup.definition.in_region(&context.region);
    let mut definition = Overrides::take(&mut fields)?.applied_to(&source)?;
    vector_definitions::check(&definition)?;
    let target = fields.take_text("TargetTableName").unwrap_or_default();
    if let Some(table) = backend.table(&target) {
        return Err(target_exists_error(&target, Some(&table)));
    }
    quotas::check_new(&definition, &context.region)?;
    named_keys::resolve_for_new_table(backend, &context.region, &mut definition)?;
    let source = RestoreSource {
        owner: earlier.map(|address| address.owner),
        table: backup.table,
        table_name: backup.table_name.clone(),
        table_arn: table_arn(&context.region, &backup.table_name),
        backup_arn: Some(arn.clone()),
        backup: Some(backup.id),
        at_ms: backup.at_ms,
        later: DeferredSettings::default(),
        is_scratch: false,
        job: None,
        test: None,
        complete_ms: None,
    };
    let created = backend.restore_table(&target, definition, source).await;
    let table = created.map_err(|error| match error {
        ChangeError::Region(Refusal::TableExists { .. }) => {
            target_exists_error(&target, backend.table(&target).as_deref())
        }
        ChangeError::Region(Refusal::BackupInUse) => {
            ApiError::BackupInUse(format!("Backup is being used to restore another table: {arn}"))
        }
        ChangeError::Region(Refusal::BackupNotFound) => backup_records::not_found_error(&arn),
        error => table_change_error(error, &target),
    })?;
    Ok(describe::encode_response("TableDescription", context, &table, TableSize::default()))
}
