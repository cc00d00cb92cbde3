//! Lists what a store holds, and wraps its data keys with a new master key.

use crate::inventory::InventoryEntry;
use crate::objects::ObjectError;
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::restores::Restores;
use crate::restore::sources::no_archive_error;
use crate::store::is_denied;
use meridian_admin::types::{Archive, Archived, ArchivedKind, RewrapFailure, Rewrapped};
use meridian_archive::{ReceiptLog, Subject};
use meridian_base::boxed;
use meridian_control::copy_origin::CopyOrigin;
use meridian_control::region::ArchiveOwner;
use meridian_control::stored::Stored;
use meridian_control::table::TableDefinition;
use meridian_control::time::iso_label;

impl Restores {
    /// Everything that the store holds, as operators see it.
    #[boxed]
    pub async fn list_archive(&self, vault: Option<String>) -> Result<Archive, RestoreError> {
        self.list(vault, None).await
    }

    /// Lists the archive, with each history as it was at a time.
    #[boxed]
    pub async fn list_archive_at(&self, at_ms: u64) -> Result<Archive, RestoreError> {
        self.list(None, Some(at_ms)).await
    }

    #[boxed]
    async fn list(
        &self,
        vault: Option<String>,
        at_ms: Option<u64>,
    ) -> Result<Archive, RestoreError> {
        self.require_store(vault.as_deref())?;
        let mut all = Vec::new();
        for owner in self.archive.archive_owners(vault.as_deref()).await? {
            let mut entries = self.archive.list_inventory(&owner).await?;
            if let Some(at_ms) = at_ms {
                entries = self.archive.inventory_at(entries, at_ms).await?;
            }
            let has_history = entries.iter().any(|it| !it.is_backup() && it.content.is_ok());
            let receipts = if has_history {
                self.archive.receipts_in(&owner).await?
            } else {
                ReceiptLog::default()
            };
            all.extend(entries.iter().map(|it| to_listing_entry(it, &receipts, at_ms)));
        }
        let own = self.archive.own_archive();
        Ok(Archive {
            vault,
            cluster: own.as_ref().map(|own| own.cluster.clone()),
            region: own.map(|own| own.region),
            archived: all,
        })
    }

    /// Rewraps the data keys of a region's archives, or of its copies in a vault, with the newest master key.
    #[boxed]
    pub async fn rewrap(
        &self,
        cluster: Option<String>,
        region: Option<String>,
        vault: Option<String>,
    ) -> Result<Rewrapped, RestoreError> {
        self.require_store(vault.as_deref())?;
        let named = ArchiveOwner { vault, ..self.named_region(cluster, region)? };
        let owners = self.archive.incarnations(&named).await?;
        if owners.is_empty() {
            return Err(RestoreError::SourceNotFound(format!(
                "the store has no region {} of cluster {}; see `meridian admin archive list`",
                named.region, named.cluster
            )));
        }
        let mut all = Rewrapped::default();
        for owner in &owners {
            self.rewrap_owner(owner, &mut all).await?;
        }
        Ok(all)
    }

    async fn rewrap_owner(
        &self,
        owner: &ArchiveOwner,
        all: &mut Rewrapped,
    ) -> Result<(), RestoreError> {
        for subject in self.archive.archived_subjects(owner).await? {
            let objects =
                self.archive.objects_in(owner.clone(), subject).ok_or_else(no_archive_error)?;
            let mut fail =
                |error| all.failed.push(RewrapFailure { objects: objects.prefix(), why: error });
            match objects.rewrap().await {
                Ok((keys, wrapped)) => {
                    all.data_keys += keys;
                    all.wrapped_again += wrapped;
                }
                Err(ObjectError::Archive(error)) => fail(error.to_string()),
                // A lock may protect only the newer copies.
                Err(ObjectError::Store(error)) if owner.vault.is_some() && is_denied(&error) => {
                    fail(format!(
                        "the vault denies the change, so keep the old key for this copy: {error}"
                    ));
                }
                Err(error) => return Err(unavailable_error(error)),
            }
        }
        Ok(())
    }
}

/// A history states its completeness at `at_ms`, or else at its end.
fn to_listing_entry(one: &InventoryEntry, receipts: &ReceiptLog, at_ms: Option<u64>) -> Archived {
    let time = |ms: u64| format!("{}Z", iso_label(ms));
    let (content, error) = match &one.content {
        Ok(content) => (Some(content), None),
        Err(error) => (None, Some(error)),
    };
    let times = content.and_then(|content| content.times);
    let origin = content.and_then(|content| CopyOrigin::in_settings(&content.meta.local_settings));
    let history_complete_ms = || {
        let Subject::Table(table) = one.subject else { return None };
        let latest_ms = times?.latest_ms;
        receipts.completeness(table, at_ms.unwrap_or(latest_ms).min(latest_ms))?.complete_ms()
    };
    Archived {
        cluster: one.owner.cluster.clone(),
        region: one.owner.region.clone(),
        kind: if one.is_backup() { ArchivedKind::Backup } else { ArchivedKind::Table },
        number: one.number(),
        name: content.map(|content| content.meta.name.clone()),
        partitions: content.map(|content| content.meta.partitions.len()),
        earliest: times.map(|times| time(times.earliest_ms)),
        latest: times.map(|times| time(times.latest_ms)),
        latest_ms: times.map(|times| times.latest_ms),
        time_to_live: content.and_then(|it| TableDefinition::decode(&it.meta.definition).ok()?.ttl),
        table_id: origin.map(|it| it.table.0),
        complete_ms: origin.map(|it| it.complete_ms).or_else(history_complete_ms),
        error: error.cloned(),
    }
}
