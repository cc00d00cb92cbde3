//! Lists the routes of global tables, and sets their read shares.

use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{self, ReadsShared, ShareReadsRequest, TableRoute};
use meridian_control::global::{Command, GlobalState};
use meridian_control::table_route::ReadShare;
use meridian_replica::errors::refused;
use meridian_replication::failover::table_move::route_error;

pub(super) fn list(global: &GlobalState) -> Vec<TableRoute> {
    let routed = global.tables().iter().filter(|(_, table)| table.has_route());
    let routes = routed.map(|(name, table)| TableRoute {
        table: name.clone(),
        write_region: table.write_region.region.clone(),
        is_moving: table.write_region.is_moving,
        epoch: table.write_region.epoch,
        read_share: (table.read_share.clone())
            .map(|ReadShare { region, percent }| types::ReadShare { region, percent }),
    });
    routes.collect()
}

pub(super) async fn share_reads(
    node: &Node,
    ShareReadsRequest { tables, read_share }: ShareReadsRequest,
) -> Result<ReadsShared, AdminError> {
    let global = node.replication.state_for_routes(&tables).await?;
    let share = read_share.clone().map(|it| ReadShare { region: it.region, percent: it.percent });
    let (mut expected, mut commands) = (Vec::new(), Vec::new());
    for name in &tables {
        global.routable(name, share.as_ref().map(|it| it.region.as_str())).map_err(route_error)?;
        expected.push(global.table_unchanged(name));
        commands.push(Command::ShareReads { name: name.clone(), share: share.clone() });
    }
    refused(node.control.global(&Command::If { expected, commands }).await)?;
    tracing::info!(?tables, ?share, "the read share of tables was set");
    Ok(ReadsShared { tables, read_share })
}
