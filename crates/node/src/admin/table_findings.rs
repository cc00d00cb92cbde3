//! Lists what tables lack after the loss of a region, and lets an operator accept that.

use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{PromoteRequest, Promoted, TableFinding, TableFindingKind};
use meridian_control::feature_level::Feature;
use meridian_control::global::{Command, Expected, GlobalState};
use meridian_control::region::RegionState;
use meridian_control::table::ReplicaStatus;
use meridian_replica::errors::refused;

pub(super) fn list(global: &GlobalState, state: &RegionState) -> Vec<TableFinding> {
    let partial = global.tables().iter().flat_map(|(name, table)| {
        global.stranded_backfills(table).into_iter().map(|region| TableFinding {
            region: region.clone(),
            table: name.clone(),
            kind: TableFindingKind::PartialReplica,
        })
    });
    let suspended = state.tables().values().filter(|table| table.retained.rpo_limit.is_some());
    let suspended = suspended.map(|table| TableFinding {
        region: state.name().to_owned(),
        table: table.name.clone(),
        kind: TableFindingKind::SuspendedRpoLimit,
    });
    partial.chain(suspended).collect()
}

/// Promotes all partial replicas together, so that they exchange the items that they have.
pub(super) async fn promote(
    node: &Node,
    PromoteRequest { table: name }: PromoteRequest,
) -> Result<Promoted, AdminError> {
    let global = node.replication.confirmed_state_with(Feature::Fencing).await?;
    let Some(table) = global.tables().get(&name) else {
        // A promoted table with one replica is regional.
        node.catalog().table(&name).ok_or_else(|| AdminError::no_table(&name))?;
        return Ok(Promoted { table: name, regions: Vec::new() });
    };
    let regions: Vec<String> = global.stranded_backfills(table).into_iter().cloned().collect();
    if regions.is_empty() {
        if table.replicas.values().any(|replica| replica.status == ReplicaStatus::Creating) {
            return Err(AdminError::Refused(format!(
                "table {name} still has a complete replica, so its backfill can finish; if that replica's region is \
                 lost, run `meridian admin region fail` first"
            )));
        }
        return Ok(Promoted { table: name, regions });
    }
    let at_ms = node.options.clock.now_ms();
    let activate = |region: &String| Command::ReplicaActive {
        name: name.clone(),
        region: region.clone(),
        at_ms,
    };
    // A failback must either prevent the promotion or find it complete.
    let epochs = global.regions().iter();
    let epochs = epochs.map(|(name, it)| Expected::Region { name: name.clone(), epoch: it.epoch });
    let expected = epochs.chain([global.table_unchanged(&name)]).collect();
    let commands = regions.iter().map(activate).collect();
    refused(node.control.global(&Command::If { expected, commands }).await)?;
    tracing::warn!(table = name, ?regions, "partial replicas were promoted, and may lack items");
    Ok(Promoted { table: name, regions })
}
