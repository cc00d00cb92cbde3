//! Makes a region a witness, or a data region again.
//!
//! Tested by `cluster_tests/regions/witnesses.rs` of `meridian-node`.

use crate::regions::state::RegionOperations;
use meridian_admin::backend::AdminError;
use meridian_admin::types::RoleSet;
use meridian_control::global::{Command, GlobalState};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replication::regions::record;
use std::collections::BTreeSet;

impl RegionOperations {
    pub async fn set_role(&self, region: &str, is_witness: bool) -> Result<RoleSet, AdminError> {
        // A new cluster records its regions and its feature level before its first node.
        if self.node.control.global_state().nodes().is_empty() {
            return Err(unavailable_error(
                "the bootstrap of the cluster is not complete; repeat the command",
            ));
        }
        let global = self.replication.confirmed_state().await?;
        let changed = record(&global, region)?.is_witness != is_witness;
        if changed && is_witness {
            self.check_no_tables(&global, region).await?;
        }
        if changed {
            let command = Command::SetWitness { region: region.to_owned(), is_witness };
            admin_result(self.node.control.global(&command).await)?;
        }
        Ok(RoleSet { region: region.to_owned(), is_witness, changed })
    }

    /// Fails if the region has tables. Only the region itself knows the tables that are not global.
    async fn check_no_tables(&self, global: &GlobalState, region: &str) -> Result<(), AdminError> {
        let Some(status) = self.replication.confirmed_status_of_region(region).await else {
            return Err(unavailable_error(format!(
                "the tables of {region} cannot be checked, because it has no quorum: start its nodes, and repeat the command"
            )));
        };
        let mut tables = BTreeSet::from_iter(status.partitions.into_values());
        let replicated = global.tables().values().filter(|it| it.replicas.contains_key(region));
        tables.extend(replicated.map(|it| it.table));
        if tables.is_empty() {
            return Ok(());
        }
        let names = self.replication.table_names(region, &Vec::from_iter(tables)).await;
        Err(AdminError::Refused(format!(
            "{region} cannot become a witness, because it has tables: {}; delete them there, or remove their replicas",
            names.join(", ")
        )))
    }
}
