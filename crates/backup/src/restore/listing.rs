//! Lists what a store holds, and wraps its data keys with a new master key.

use crate::inventory::InventoryEntry;
use crate::objects::ObjectError;
use crate::restore::error::{RestoreError, unavailable};
use crate::restore::restores::Restores;
use crate::restore::sources::no_archive;
use crate::store::is_denied;
use meridian_admin::types::{Archive, Archived, ArchivedKind, RewrapFailure, Rewrapped};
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
        self.require_store(vault.as_deref())?;
        let mut all = Vec::new();
        for owner in self.archive.archive_owners(vault.as_deref()).await? {
            all.extend(self.archive.archived(&owner).await?.iter().map(shown));
        }
        let own = self.archive.own_archive();
        Ok(Archive {
            vault,
            cluster: own.as_ref().map(|own| own.cluster.clone()),
            region: own.map(|own| own.region),
            archived: all,
        })
    }

    /// Wraps the data keys of somebody's archive, or of its copies in a vault, with the newest master key.
    #[boxed]
    pub async fn rewrap(
        &self,
        cluster: Option<String>,
        region: Option<String>,
        vault: Option<String>,
    ) -> Result<Rewrapped, RestoreError> {
        self.require_store(vault.as_deref())?;
        let owner = ArchiveOwner { vault, ..self.owner_of(cluster, region)? };
        let (mut keys, mut again, mut failed) = (0, 0, Vec::new());
        for subject in self.archive.archived_subjects(&owner).await? {
            let objects = self.archive.objects_in(owner.clone(), subject).ok_or_else(no_archive)?;
            let mut fail = |why| failed.push(RewrapFailure { objects: objects.prefix(), why });
            match objects.rewrap().await {
                Ok((all, wrapped)) => (keys, again) = (keys + all, again + wrapped),
                Err(ObjectError::Archive(why)) => fail(why.to_string()),
                // A lock may protect only the newer copies.
                Err(ObjectError::Store(why)) if owner.vault.is_some() && is_denied(&why) => {
                    fail(format!(
                        "the vault denies the change, so keep the old key for this copy: {why}"
                    ));
                }
                Err(why) => return Err(unavailable(why)),
            }
        }
        Ok(Rewrapped { data_keys: keys, wrapped_again: again, failed })
    }
}

fn shown(one: &InventoryEntry) -> Archived {
    let time = |ms: u64| format!("{}Z", iso_label(ms));
    let (content, error) = match &one.content {
        Ok(content) => (Some(content), None),
        Err(why) => (None, Some(why)),
    };
    let times = content.and_then(|content| content.times);
    let origin = content.and_then(|content| CopyOrigin::in_settings(&content.meta.own));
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
        complete_ms: origin.map(|it| it.complete_ms),
        error: error.cloned(),
    }
}
