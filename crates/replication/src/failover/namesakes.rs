//! Detects tables that returning traffic would hide, because the returning region has a different table of the same
//! name.
//!
//! Tested by `cluster_tests/regions/namesakes.rs` of `meridian-node`.

use crate::context::Replication;
use crate::regions::record;
use meridian_admin::backend::AdminError;
use meridian_base::TableId;
use std::collections::{BTreeMap, BTreeSet};

impl Replication {
    /// Refuses the return if another region has replaced one of this region's tables: by a restore, or by a table that
    /// was created from `away_since_ms` on. Returns a warning for each other pair, whose tables were in service together.
    pub(super) async fn check_namesakes(
        &self,
        region: &str,
        away_since_ms: u64,
        force: bool,
    ) -> Result<Vec<String>, AdminError> {
        let global = self.node.control.global_state();
        let own = self.tables_in(region).await;
        let restored_ms = record(&global, region)?.restored_ms.unwrap_or(0);
        let others = global.regions().iter().filter(|(name, it)| {
            *name != region && it.takes_traffic() && self.node.is_region_alive(name)
        });
        let mut warnings = Vec::new();
        for (other, _) in others {
            for (name, id) in self.tables_in(other).await {
                if own.get(&name).is_none_or(|own| *own == id) {
                    continue;
                }
                let remote = self.remote_table(other, &name).await.ok().flatten();
                let is_replacement = remote.is_none_or(|it| {
                    let since_ms = if it.is_restored { restored_ms } else { away_since_ms };
                    it.created_ms.is_some_and(|created_ms| created_ms >= since_ms)
                });
                if is_replacement && !force {
                    return Err(AdminError::Refused(format!(
                        "the traffic was not moved, because {other} has another table {name}, \
                         which its return to {region} would hide. Delete the outdated table \
                         through a node of its region, and repeat the failback; or add --force to \
                         return to the table of {region}"
                    )));
                }
                warnings.push(format!(
                    "{region} and {other} have different tables named {name}; routers that return use that of {region}"
                ));
            }
        }
        Ok(warnings)
    }

    /// The tables of a region that clients can use, by name.
    async fn tables_in(&self, region: &str) -> BTreeMap<String, TableId> {
        let global = self.node.control.global_state();
        let status = self.status_of_region(region).await;
        let ids: BTreeSet<_> = status.partitions.values().copied().collect();
        let ids: Vec<_> = ids.into_iter().filter(|id| !status.deleting.contains(id)).collect();
        let strong =
            global.strong_tables().filter(|(_, table, _)| table.replicas.contains_key(region));
        let strong = strong.map(|(name, table, _)| (name.clone(), table.table));
        self.table_names(region, &ids).await.into_iter().zip(ids).chain(strong).collect()
    }
}
