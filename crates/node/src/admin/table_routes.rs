//! Lists and changes the routes of tables.

use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{
    self, MoveRequest, ReadsShared, ShareReadsRequest, TableRoute, TablesMoved,
};
use meridian_control::global::{Command, GlobalState};
use meridian_control::region;
use meridian_control::table_route::{ReadShare, RetainedRoute};
use meridian_replica::errors::admin_result;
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

/// Changes the route of a table that has lost its other replicas. Returns false if this region has no such table.
pub(super) async fn change_retained_route(
    node: &Node,
    name: &str,
    change: impl Fn(RetainedRoute) -> RetainedRoute,
) -> Result<bool, AdminError> {
    let catalog = node.context.catalog();
    let table =
        catalog.table(name).filter(|table| !table.is_shared() && !table.retained.is_empty());
    let Some(table) = table else { return Ok(false) };
    let expected = table.retained;
    let table = table.id;
    let retain = region::Command::Retain { table, expected, route: change(expected) };
    admin_result(node.context.control.region(&retain).await).map(|_| true)
}

pub async fn move_tables(
    node: &Node,
    MoveRequest { tables, write_region }: MoveRequest,
) -> Result<TablesMoved, AdminError> {
    let retain = |route| RetainedRoute { has_write_region: write_region.is_some(), ..route };
    if let [name] = tables.as_slice()
        && write_region.as_ref().is_none_or(|region| *region == node.context.options.region)
        && change_retained_route(node, name, retain).await?
    {
        return Ok(TablesMoved { tables, write_region, took_ms: Some(0) });
    }
    node.replication.move_tables(tables, write_region).await
}

pub async fn share_reads(
    node: &Node,
    ShareReadsRequest { tables, read_share }: ShareReadsRequest,
) -> Result<ReadsShared, AdminError> {
    let global = node.replication.state_for_routes(&tables).await?;
    let share = read_share.clone().map(|it| ReadShare { region: it.region, percent: it.percent });
    let mut expected = Vec::new();
    let mut commands = Vec::new();
    for name in &tables {
        global
            .routable_table(name, share.as_ref().map(|it| it.region.as_str()))
            .map_err(route_error)?;
        expected.push(global.table_version_precondition(name));
        commands.push(Command::ShareReads { name: name.clone(), share: share.clone() });
    }
    admin_result(node.context.control.global(&Command::If { expected, commands }).await)?;
    tracing::info!(?tables, ?share, "the read share of tables was set");
    Ok(ReadsShared { tables, read_share })
}
