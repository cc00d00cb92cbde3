//! Identifies the table from which a restored one inherits, and fits its resource policy to the restored table.
//!
//! Tested by `cluster_tests/backup/policies.rs`.

use crate::restore::error::RestoreError;
use crate::restore::restores::Restores;
use crate::restore::sources::{ResolvedSource, table_of_backup};
use meridian_access::{ArnMapping, ineffective_statements};
use meridian_archive::{Subject, TableMeta};
use meridian_base::TableId;
use meridian_control::copy_origin;
use meridian_control::region::{ArchiveOwner, LocalChange};

impl Restores {
    /// The table whose history or backup is restored; `None` for a backup that does not record it.
    pub(super) async fn source_table(
        &self,
        source: &ResolvedSource,
        meta: &TableMeta,
    ) -> Result<Option<TableId>, RestoreError> {
        let backup = match source.subject {
            Subject::Table(id) => return Ok(Some(id)),
            Subject::Backup(id) => id,
        };
        // A backup's number has a meaning only in the cluster, region and incarnation that took it.
        let owner = ArchiveOwner { vault: None, ..source.owner.clone() };
        if self.archive.own_archive() == Some(owner)
            && let Some(table) = table_of_backup(&self.archive.node, backup)
        {
            return Ok(Some(table));
        }
        if let Some(table) = copy_origin::table_in_settings(&meta.local_settings) {
            return Ok(Some(table));
        }
        Ok(source.objects.manifest().await?.map(|manifest| manifest.table))
    }
}

/// Fits the resource policy among a restored table's settings to its ARN, or refuses it. Returns what the
/// operator must know about the policy.
pub(super) fn fit_policy(
    mapping: ArnMapping<'_>,
    settings: &mut [LocalChange],
) -> Result<Vec<String>, RestoreError> {
    let mut notes = Vec::new();
    for setting in settings {
        let LocalChange::SetPolicy { text, .. } = setting else { continue };
        notes.extend(mapping.unmapped(text));
        if let Some(mapped) = mapping.map(text).map_err(policy_error)? {
            *text = mapped.text;
            notes.extend(mapped.changes.iter().map(ToString::to_string));
        }
        let ineffective = ineffective_statements(text, mapping.to, None);
        notes.extend(ineffective.into_iter().map(|it| it.description));
    }
    Ok(notes.into_iter().map(|note| format!("in its resource policy, {note}")).collect())
}

fn policy_error(error: impl std::fmt::Display) -> RestoreError {
    RestoreError::Refused(format!(
        "cannot restore the resource policy: {error}; a restore without --all-settings omits the policy"
    ))
}
