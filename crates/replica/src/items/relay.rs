//! Delivers the steps with which a strong partition's leader recovers a transaction. The leader's region may not have
//! joined the transaction's other tables yet, so it relays a step through the other regions.
//!
//! # Invariants
//!
//! - A partition counts as gone only if the confirmed catalog of every region lacks it.
//!
//! Tested by `cluster_tests/strong/transactions.rs` of `meridian-node`.

use super::{CALL_TIMEOUT, Items, REQUEST_TIMEOUT};
use crate::messages::items::{
    Destination, ItemRequest, ItemResponse, decode_response, encode_request,
};
use crate::refused::{ItemError, Refused};
use bytes::Bytes;
use meridian_base::{NodeId, boxed};
use meridian_control::region::TableRecord;
use meridian_control::table::GlobalSnapshot;
use meridian_partition::transact::Participant;
use meridian_runtime as rt;

impl Items {
    /// Sends a repeatable request to a partition through this region, or else through the other regions of `shared`.
    /// [`ItemError::Moved`] is final: the partition was removed, or its table has left those regions.
    #[boxed]
    pub async fn send_through_any_region(
        &self,
        shared: &GlobalSnapshot,
        to: Participant,
        request: &ItemRequest,
    ) -> Result<ItemResponse, ItemError> {
        let mut error = match self.send_if_listed(to, request, |_| true).await {
            Err(error @ (ItemError::Moved | ItemError::Unavailable)) => error,
            response => return response,
        };
        let catalog = self.catalog();
        let global = self.control.global_state();
        let regions = Vec::from_iter(shared.statuses().map(|(region, _)| region));
        for region in regions {
            let nodes = Vec::from_iter(global.nodes_of(region).map(|(id, _)| id));
            // A region that was removed has no catalog.
            if region == catalog.region_name() || nodes.is_empty() {
                continue;
            }
            match self.relay(nodes, to, request).await {
                Some(Ok(response)) => return Ok(response),
                Some(Err(Refused::WrongPartition)) => {}
                Some(Err(_)) | None => error = ItemError::Unavailable,
            }
        }
        Err(error)
    }

    /// Sends the request through one of a region's nodes. Returns `None` without a response.
    async fn relay(
        &self,
        mut nodes: Vec<NodeId>,
        to: Participant,
        request: &ItemRequest,
    ) -> Option<Result<ItemResponse, Refused>> {
        nodes.retain(|node| self.peers.link(*node).silent.is_some_and(|it| it <= CALL_TIMEOUT));
        let choice = rt::random().checked_rem(nodes.len() as u64)?;
        let node = *nodes.get(usize::try_from(choice).ok()?)?;
        let message = encode_request(Destination::Relayed(to.table, to.partition), request);
        let response = self.call(node, Bytes::from(message), None, REQUEST_TIMEOUT).await.ok()?;
        Some(decode_response(&response).ok()?.response)
    }

    /// Serves a relayed request. A table that is no longer strong has drained its transactions with other regions.
    pub(super) async fn serve_relayed(
        &self,
        to: Participant,
        request: &ItemRequest,
    ) -> Result<ItemResponse, Refused> {
        let response = self.send_if_listed(to, request, |table| table.strong().is_some()).await;
        response.map_err(|error| match error {
            ItemError::Moved => Refused::WrongPartition,
            _ => Refused::Unknown,
        })
    }

    /// Fails with [`ItemError::Moved`] only if the confirmed catalog lacks the partition, or its table is not selected.
    async fn send_if_listed(
        &self,
        to: Participant,
        request: &ItemRequest,
        is_selected: fn(&TableRecord) -> bool,
    ) -> Result<ItemResponse, ItemError> {
        let find = || {
            let catalog = self.catalog();
            catalog.table_by_id(to.table).filter(|table| is_selected(table))?;
            // Another region may use the id of a regional partition for another table.
            catalog.partition(to.partition).filter(|record| record.table == to.table).cloned()
        };
        if find().is_none() && !self.control.confirm_catalog().await {
            return Err(ItemError::Unavailable);
        }
        if find().ok_or(ItemError::Moved)?.replicas.voters.is_empty() {
            return Err(ItemError::Unavailable);
        }
        match self.send_to_partition(to.table, to.partition, request).await {
            Err(ItemError::Moved | ItemError::NoTable) => Err(ItemError::Unavailable),
            response => response,
        }
    }
}
