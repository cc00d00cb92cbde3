//! Sets and lists the RPO limits of global tables.

use super::table_routes;
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{EnforcedRpoLimit, RpoLimitSet};
use meridian_control::global::{Command, RegionStatus};
use meridian_control::region::RegionState;
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::table::ReplicaStatus;
use meridian_control::table_route::RetainedRoute;
use meridian_replica::errors::admin_result;

/// Returns once the global group has the limit. Each region then copies it into its catalog; the response names the
/// regions that are expected to do so now.
pub(super) async fn table_set_rpo(
    node: &Node,
    name: &str,
    limit: Option<RpoLimit>,
) -> Result<RpoLimitSet, AdminError> {
    let retain = |route| RetainedRoute { rpo_limit: limit, ..route };
    if table_routes::change_retained_route(node, name, retain).await? {
        let rpo_limit_ms = limit.map(RpoLimit::ms);
        return Ok(RpoLimitSet { table: name.to_owned(), rpo_limit_ms, regions: Vec::new() });
    }
    // A stale state would refuse a table that has just become global.
    let global = node.replication.confirmed_state().await?;
    let Some(table) = global.tables().get(name) else { return Err(not_global_error(node, name)) };
    let command = Command::SetRpoLimit { name: name.to_owned(), table: table.table, limit };
    admin_result(node.context.control.global(&command).await)?;
    let shown = limit.map_or_else(|| "off".to_owned(), |limit| limit.to_string());
    tracing::info!(table = name, limit = shown, "the RPO limit of a table was set");
    let regions = table.replicas.iter().filter(|(region, replica)| {
        let record = global.regions().get(*region);
        replica.status == ReplicaStatus::Active
            && record.is_some_and(|record| record.status != RegionStatus::Lost)
    });
    let regions = regions.map(|(region, _)| region.clone()).collect();
    Ok(RpoLimitSet { table: name.to_owned(), rpo_limit_ms: limit.map(RpoLimit::ms), regions })
}

fn not_global_error(node: &Node, name: &str) -> AdminError {
    if node.context.control.region_state().tables().get(name).is_none() {
        return AdminError::TableNotFound(format!("there is no global table {name}"));
    }
    AdminError::Refused(format!(
        "table {name} exists only in {}, and an RPO limit needs a replica in another region; add one with \
         UpdateTable first",
        node.context.options.region
    ))
}

/// The limits that a region enforces, for its status.
pub(super) fn enforced_limits(state: &RegionState) -> Vec<EnforcedRpoLimit> {
    let rows = state.tables().values().filter_map(|table| {
        let limit_ms = table.rpo_limit()?.ms();
        Some(EnforcedRpoLimit {
            region: state.name().to_owned(),
            table: table.name.clone(),
            rpo_limit_ms: limit_ms,
        })
    });
    rows.collect()
}
