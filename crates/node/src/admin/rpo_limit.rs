//! Sets and lists the RPO limits of global tables.

use crate::node::Node;
use meridian_api::admin::AdminError;
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command, RegionStatus};
use meridian_control::region::RegionState;
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::table::ReplicaStatus;
use meridian_replica::errors::{refused, unavailable};
use serde_json::{Value, json};

impl Node {
    /// Returns once the global group has the limit. Each region then copies it into its catalog; the response names the
    /// regions that are expected to do so now.
    pub(super) async fn table_set_rpo(
        &self,
        name: &str,
        limit: Option<RpoLimit>,
    ) -> Result<Value, AdminError> {
        // A stale state would refuse a table that has just become global.
        if !self.replication.confirm_global().await {
            return Err(unavailable(
                "nothing was changed, because this node cannot reach a majority of the global group; \
                 see `meridian admin status`",
            ));
        }
        let global = self.control.global_state();
        let allowed = global.feature_level().require(Feature::RpoLimit);
        allowed.map_err(|error| AdminError::Refused(error.to_string()))?;
        let Some(table) = global.tables().get(name) else { return Err(self.not_global(name)) };
        let command = Command::SetRpoLimit { name: name.to_owned(), table: table.table, limit };
        refused(self.control.global(&command).await)?;
        let shown = limit.map_or_else(|| "off".to_owned(), |limit| limit.to_string());
        tracing::info!(table = name, limit = shown, "the RPO limit of a table was set");
        let regions = table.replicas.iter().filter(|(region, replica)| {
            let record = global.regions().get(*region);
            replica.status == ReplicaStatus::Active
                && record.is_some_and(|record| record.status != RegionStatus::Lost)
        });
        let regions: Vec<&String> = regions.map(|(region, _)| region).collect();
        Ok(json!({"table": name, "rpo_limit_ms": limit.map(RpoLimit::ms), "regions": regions}))
    }

    fn not_global(&self, name: &str) -> AdminError {
        if self.control.region_state().tables().get(name).is_none() {
            return AdminError::NotFound(format!("there is no global table {name}"));
        }
        AdminError::Refused(format!(
            "table {name} exists only in {}, and an RPO limit needs a replica in another region; add one with \
             UpdateTable first",
            self.options.region
        ))
    }
}

/// The limits that a region enforces, for its status.
pub(super) fn limits_json(state: &RegionState) -> Vec<Value> {
    let rows = state.tables().values().filter_map(|table| {
        let limit_ms = table.rpo_limit()?.ms();
        Some(json!({"region": state.name(), "table": table.name, "rpo_limit_ms": limit_ms}))
    });
    rows.collect()
}
