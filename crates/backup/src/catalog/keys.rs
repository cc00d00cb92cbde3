//! Finds out whether anything in this node's stores still needs one of its old master keys.
//!
//! # Invariants
//!
//! - Every cluster, region and incarnation in a store is examined, whether or not it still exists.
//! - A store that cannot be read completely, or that lacks what this region has stored in it, is reported as an error.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`.

use crate::archive::Archive;
use crate::objects::{KeyUse, ObjectError};
use futures_util::{StreamExt, stream};
use meridian_admin::types::{KeyCheck, KeysNeeded, StoreKeys};
use meridian_base::boxed;
use meridian_control::region::ArchiveOwner;

/// Tables and backups whose data keys are read at a time.
const SUBJECTS_AT_ONCE: usize = 16;

impl Archive {
    #[boxed]
    pub async fn check_keys(&self) -> KeyCheck {
        let mut vaults = Vec::new();
        if self.is_configured() {
            vaults.push(None);
        }
        vaults.extend(self.vault_names().map(|name| Some(name.to_owned())));
        let mut stores = Vec::new();
        for vault in vaults {
            let mut store = StoreKeys { vault, ..StoreKeys::default() };
            if let Err(error) = self.check_store(&mut store).await {
                store.errors.push(error.to_string());
            }
            stores.push(store);
        }
        let global = self.node.control.global_state();
        let nodes = global.regions().keys().flat_map(|name| global.nodes_of(name));
        let cluster_nodes = Vec::from_iter(nodes.map(|(id, _)| id.0));
        KeyCheck {
            node: self.node.id().0,
            region: self.node.options.region.clone(),
            cluster_nodes,
            stores,
        }
    }

    #[boxed]
    async fn check_store(&self, report: &mut StoreKeys) -> Result<(), ObjectError> {
        let vault = report.vault.clone();
        let Some(key) = self.store(vault.as_deref()).map(|(_, key)| key.id()) else {
            report.errors.push("its `key_command` has not succeeded yet".to_owned());
            return Ok(());
        };
        report.key = Some(key.to_string());
        if !self.node.control.has_states() {
            let error =
                "it has not joined a cluster yet, so it does not know which data keys are needed";
            report.errors.push(error.to_owned());
            return Ok(());
        }
        let own = self.own_archive().map(|own| ArchiveOwner { vault: vault.clone(), ..own });
        let mut has_own_keys = false;
        for owner in self.archive_owners(vault.as_deref()).await? {
            let known_keys = report.data_keys;
            self.check_owner(&owner, report).await?;
            has_own_keys |= own.as_ref() == Some(&owner) && report.data_keys > known_keys;
        }
        let state = self.node.control.region_state();
        let has_stored = match &vault {
            Some(vault) => state.backups().any(|it| it.is_in(vault)),
            None => {
                state.backups().any(|it| it.is_available())
                    || state.tables().values().any(|it| it.own.recovery.is_some())
            }
        };
        if has_stored && !has_own_keys {
            let error = "it lists no data key of this region, which has stored data there";
            report.errors.push(error.to_owned());
        }
        Ok(())
    }

    #[boxed]
    async fn check_owner(
        &self,
        owner: &ArchiveOwner,
        report: &mut StoreKeys,
    ) -> Result<(), ObjectError> {
        let reads = stream::iter(self.archived_subjects(owner).await?).map(|subject| async move {
            match self.objects_in(owner.clone(), subject) {
                Some(objects) => objects.key_uses().await,
                None => Ok(Vec::new()),
            }
        });
        let mut reads = reads.buffered(SUBJECTS_AT_ONCE).boxed();
        let is_own_region = self.own_archive().is_some_and(|own| {
            own.cluster == owner.cluster
                && own.in_incarnation(owner.incarnation()).region == owner.region
        });
        while let Some(uses) = reads.next().await {
            for key_use in uses? {
                report.data_keys += 1;
                match key_use {
                    KeyUse::Current => {}
                    KeyUse::Old(key) => count(&mut report.needed, owner, key.to_string()),
                    KeyUse::Unknown(key) if is_own_region => {
                        count(&mut report.needed, owner, key.to_string());
                    }
                    KeyUse::Unknown(key) => count(&mut report.foreign, owner, key.to_string()),
                    KeyUse::Unreadable(error) => report.errors.push(error.to_string()),
                }
            }
        }
        Ok(())
    }
}

fn count(all: &mut Vec<KeysNeeded>, owner: &ArchiveOwner, key: String) {
    let region = owner.qualified_region();
    let known = all
        .iter_mut()
        .find(|it| it.cluster == owner.cluster && it.region == region && it.key == key);
    match known {
        Some(known) => known.data_keys += 1,
        None => all.push(KeysNeeded { cluster: owner.cluster.clone(), region, key, data_keys: 1 }),
    }
}
