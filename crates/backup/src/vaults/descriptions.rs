//! Stores and reads the descriptions of a region: the numbered meta objects of [`Subject::REGION`]. Where a function
//! takes a vault, `None` stands for the archive.
//!
//! # Invariants
//!
//! - A description is created under the number after the newest, and only if that name is free. Of two leaders that saw
//!   the same newest one, at most one succeeds.
//! - Nothing is overwritten, and a vault that denies deletion only keeps more descriptions.
//!
//! Tested by `cluster_tests/backup/vault_descriptions.rs`.

use super::error::VaultError;
use crate::archive::Archive;
use crate::objects::{ObjectError, Objects};
use crate::store::is_denied;
use meridian_admin::types::{RegionDescription, UnreadableDescription, VaultDescriptions};
use meridian_archive::{ObjectName, Subject};
use meridian_base::boxed;
use meridian_control::region::ArchiveOwner;

/// How many descriptions of a region are kept, and how far a reader goes back for a readable one.
const KEPT_MAX: usize = 32;
/// A vault that denies deletion is asked for no more than these at a time.
const DELETIONS_MAX: usize = 4;

/// The descriptions of one region, as they were listed.
pub struct Descriptions {
    objects: Objects,
    /// Oldest first.
    names: Vec<ObjectName>,
}

impl Descriptions {
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The newest description; `None` if there is none, or it cannot be read.
    #[boxed]
    pub async fn newest(&self) -> Result<Option<RegionDescription>, VaultError> {
        let Some(name) = self.names.last() else { return Ok(None) };
        Ok(self.read(name).await?.ok())
    }

    /// The inner error is that of the object, and the outer one that of the store.
    async fn read(
        &self,
        name: &ObjectName,
    ) -> Result<Result<RegionDescription, String>, ObjectError> {
        let named = |error| format!("{}: {error}", self.objects.name_of(name));
        match self.objects.get_required(name).await {
            Ok(plain) => Ok(RegionDescription::decode(&plain).map_err(named)),
            Err(ObjectError::Archive(error)) => Ok(Err(error.to_string())),
            Err(error) => Err(error),
        }
    }

    /// Stores the successor of the newest listed description, unless another leader has done so since.
    #[boxed]
    pub async fn append(self, description: &RegionDescription) -> Result<(), VaultError> {
        let number = match self.names.last() {
            Some(ObjectName::Meta { at_ms: newest }) => newest.saturating_add(1),
            _ => 1,
        };
        self.objects.create(&ObjectName::Meta { at_ms: number }, description.encode()).await?;
        let surplus = (self.names.len() + 1).saturating_sub(KEPT_MAX).min(DELETIONS_MAX);
        if surplus == 0 {
            return Ok(());
        }
        match self.objects.delete(&self.names[..surplus]).await {
            Err(ObjectError::Store(error)) if is_denied(&error) => Ok(()),
            outcome => Ok(outcome?),
        }
    }
}

impl Archive {
    fn unusable_store_error(&self, vault: Option<&str>) -> VaultError {
        vault.map_or(VaultError::NoArchive, |vault| self.unusable_vault_error(vault))
    }

    async fn descriptions_of(
        &self,
        vault: Option<&str>,
        owner: Option<ArchiveOwner>,
    ) -> Result<Descriptions, VaultError> {
        let owner = owner.map(|it| ArchiveOwner { vault: vault.map(str::to_owned), ..it });
        let objects = owner.and_then(|it| self.unshared_objects_in(it, Subject::REGION));
        let objects = objects.ok_or_else(|| self.unusable_store_error(vault))?;
        Ok(Descriptions { names: objects.list("meta").await?, objects })
    }

    /// Lists this region's descriptions. No data key is cached, so that the loss of one is noticed.
    #[boxed]
    pub async fn own_descriptions(&self, vault: Option<&str>) -> Result<Descriptions, VaultError> {
        self.descriptions_of(vault, self.own_archive()).await
    }

    /// Whether any region of this cluster has stored an object in a vault.
    #[boxed]
    pub async fn has_objects_in(&self, vault: &str) -> Result<bool, VaultError> {
        let Some(own) = self.own_archive() else { return Ok(false) };
        let regions = self.vault_store(vault)?.folders(&own.cluster).await;
        Ok(!regions.map_err(ObjectError::from)?.is_empty())
    }

    /// The newest readable description of each region of a cluster.
    #[boxed]
    pub async fn cluster_descriptions(
        &self,
        vault: Option<&str>,
        cluster: &str,
    ) -> Result<VaultDescriptions, VaultError> {
        if self.store(vault).is_none() {
            return Err(self.unusable_store_error(vault));
        }
        let mut all = VaultDescriptions::default();
        let owners = self.archive_owners(vault).await?;
        for owner in owners.into_iter().filter(|it| it.cluster == cluster) {
            let region = owner.region.clone();
            let stored = self.descriptions_of(vault, Some(owner)).await?;
            let mut first_error = None;
            for name in stored.names.iter().rev().take(KEPT_MAX) {
                match stored.read(name).await? {
                    Ok(description) => {
                        all.descriptions.push(description);
                        break;
                    }
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
            all.unreadable.extend(first_error.map(|error| UnreadableDescription { region, error }));
        }
        Ok(all)
    }
}
