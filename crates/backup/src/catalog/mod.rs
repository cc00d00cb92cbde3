//! Resolves the names that operators use to everything that has had them.
//!
//! A rebuild gives a region a new incarnation, with its own folder in each store and its own numbers. A swap, or a
//! deletion and re-creation, gives a table's name to another id.
//!
//! # Invariants
//!
//! - A region's name stands for all its incarnations, and `NAME.N` for exactly one.
//! - The incarnations of this cluster's regions come from the global state, so no listing can hide one.
//!
//! Tested by `cluster_tests/backup/catalogue.rs` and `tests/operations/backup/test_rebuilt_region.py`.

pub mod backups;
mod claims;
pub mod expiry;
pub mod histories;
pub mod keys;

use crate::archive::Archive;
use crate::objects::{ObjectError, confirm_absence};
use meridian_base::boxed;
use meridian_control::region::{ArchiveOwner, RegionState};
use object_store::ObjectMeta;
use object_store::path::Path;
use std::cmp::Reverse;

impl Archive {
    /// The incarnations that the region of `named` stands for, newest first.
    #[boxed]
    pub async fn incarnations(
        &self,
        named: &ArchiveOwner,
    ) -> Result<Vec<ArchiveOwner>, ObjectError> {
        if let Some(incarnation) = named.stated_incarnation() {
            return Ok(vec![named.in_incarnation(incarnation)]);
        }
        let global = self.node.control.global_state();
        if global.cluster().is_some_and(|it| it.id == named.cluster)
            && let Some(region) = global.regions().get(&named.region)
        {
            return Ok((0..=region.id.incarnation)
                .rev()
                .map(|n| named.in_incarnation(n))
                .collect());
        }
        let Some((store, _)) = self.store(named.vault.as_deref()) else { return Ok(Vec::new()) };
        let mut owners = Vec::new();
        for region in store.folders(&named.cluster).await? {
            if ArchiveOwner::region_name(&region) == named.region {
                owners.push(ArchiveOwner { region, ..named.clone() });
            }
        }
        owners.sort_by_key(|owner| Reverse(owner.incarnation()));
        Ok(owners)
    }

    /// The archives that this region wrote before it was last rebuilt, oldest first.
    pub(crate) fn earlier_archives(&self) -> Vec<ArchiveOwner> {
        let Some(own) = self.own_archive() else { return Vec::new() };
        (0..own.incarnation()).map(|incarnation| own.in_incarnation(incarnation)).collect()
    }

    /// When `owner` last added to its objects; `None` if the store lists none. This needs no key.
    #[boxed]
    pub(crate) async fn last_written_ms(
        &self,
        owner: &ArchiveOwner,
    ) -> Result<Option<u64>, ObjectError> {
        // Data keys, deletion markers and claims are ignored, because others also write them.
        let written_ms = |object: ObjectMeta| {
            let is_own = ["/keys/", "/deleting/", "/claims/"]
                .iter()
                .all(|it| !object.location.as_ref().contains(it));
            u64::try_from(object.last_modified.timestamp_millis()).ok().filter(|_| is_own)
        };
        let Some((store, _)) = self.store(owner.vault.as_deref()) else { return Ok(None) };
        let folder = Path::from(format!("{}/{}", owner.cluster, owner.region));
        let times = confirm_absence(|| store.list(&folder, None, written_ms)).await?;
        Ok(times.into_iter().max())
    }
}

/// The name of a table that is being restored from the objects of `owner`.
pub(crate) fn reader_of<'a>(state: &'a RegionState, owner: &ArchiveOwner) -> Option<&'a str> {
    let reader = state.tables().values().find(|table| {
        let restore = table.restore.as_ref().filter(|it| !it.pending.is_empty());
        restore.is_some_and(|it| it.source.owner.as_ref() == Some(owner))
    });
    reader.map(|table| table.name.as_str())
}

/// Whether a running restore job may still create tables from the objects of `owner`, in whatever way it names the region.
pub(crate) fn has_restore_job(state: &RegionState, owner: &ArchiveOwner) -> bool {
    state.restore_jobs().any(|job| {
        let region = job.plan.region.as_deref().unwrap_or(state.name());
        job.is_running()
            && job.plan.vault == owner.vault
            && ArchiveOwner::region_name(region) == ArchiveOwner::region_name(&owner.region)
    })
}
