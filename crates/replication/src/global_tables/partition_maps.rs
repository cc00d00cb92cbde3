//! Reads the partition maps of a strong table from the catalogs of its regions, and begins splits in them.
//!
//! # Invariants
//!
//! - A map comes from a catalog that was confirmed as current after the request was sent.
//! - A region joins with the map of another region, unless no other region has the table.
//!
//! Tested by `cluster_tests/strong/splits.rs` of `meridian-node`.

use futures_util::future::join_all;
use meridian_base::{TableId, boxed};
use meridian_control::region::{Command, PartitionMap, SplitCommand, StrongBegin};
use meridian_control::table::GlobalSnapshot;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    #[error("the catalog of region {0} does not respond")]
    Unreachable(String),
    #[error("the catalog of region {0} has not accepted the split")]
    Refused(String),
    #[error("no other region has a current partition map without a split in progress")]
    NoFinalMap,
}

/// A region's map; `None` if the region does not have this conversion of the table.
pub type MapResult = Result<Option<Box<PartitionMap>>, CatalogError>;

pub(crate) async fn serve_map(node: &NodeContext, table: TableId) -> RegionsResponse {
    match node.confirmed_region_state().await {
        Some(state) => RegionsResponse::PartitionMap(state.partition_map(table).map(Box::new)),
        None => RegionsResponse::NotHere,
    }
}

pub(crate) async fn serve_begin(node: &NodeContext, begin: StrongBegin) -> RegionsResponse {
    match node.control.region(&Command::Split(SplitCommand::BeginStrong(begin))).await {
        Ok(Ok(_)) => RegionsResponse::Done,
        Ok(Err(_)) | Err(_) => RegionsResponse::NotHere,
    }
}

/// Asks the live nodes of another region in turn, until one has served the request.
async fn ask(
    node: &NodeContext,
    region: &str,
    request: &RegionsRequest,
) -> Option<RegionsResponse> {
    let global = node.control.global_state();
    let members = Vec::from_iter(global.nodes_of(region).map(|(id, _)| id));
    for member in members.into_iter().filter(|member| node.is_alive(*member)) {
        match node.call_regions(member, request).await {
            Ok(RegionsResponse::NotHere) | Err(_) => {}
            Ok(response) => return Some(response),
        }
    }
    None
}

#[boxed]
pub async fn map_in(
    node: &NodeContext,
    region: &str,
    table: TableId,
    shared: &GlobalSnapshot,
) -> MapResult {
    let response = if region == node.options.region {
        Some(serve_map(node, table).await)
    } else {
        ask(node, region, &RegionsRequest::PartitionMap { table: table.0 }).await
    };
    let Some(RegionsResponse::PartitionMap(map)) = response else {
        return Err(CatalogError::Unreachable(region.to_owned()));
    };
    let since_ms = shared.strong.as_ref().map(|strong| strong.since_ms);
    Ok(map.filter(|map| Some(map.since_ms) == since_ms))
}

/// The maps of the table's other regions, except those that have been removed.
#[boxed]
pub async fn other_maps(
    node: &NodeContext,
    table: TableId,
    shared: &GlobalSnapshot,
) -> Vec<MapResult> {
    let global = node.control.global_state();
    let mut asked = Vec::new();
    for (region, _) in shared.statuses() {
        if region != node.options.region && global.nodes_of(region).next().is_some() {
            asked.push(map_in(node, region, table, shared));
        }
    }
    join_all(asked).await
}

/// The map with which this region joins a table; `None` if it must use the published partitions.
pub(super) async fn map_to_join(
    node: &NodeContext,
    table: TableId,
    shared: &GlobalSnapshot,
) -> MapResult {
    let mut result = Ok(None);
    for other in other_maps(node, table, shared).await {
        match other {
            Ok(Some(map)) if map.is_final_at(shared.version) => return Ok(Some(map)),
            Ok(Some(_)) => result = Err(CatalogError::NoFinalMap),
            Ok(None) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Begins a split in the catalog of a region. After an error, it may have begun nevertheless.
#[boxed]
pub async fn begin_in(
    node: &NodeContext,
    region: &str,
    begin: StrongBegin,
) -> Result<(), CatalogError> {
    let response = if region == node.options.region {
        Some(serve_begin(node, begin).await)
    } else {
        ask(node, region, &RegionsRequest::BeginSplit(begin)).await
    };
    match response {
        Some(RegionsResponse::Done) => Ok(()),
        _ => Err(CatalogError::Refused(region.to_owned())),
    }
}
