//! Sends the writes and strong reads of a table to its write region.
//!
//! This node's catalog only chooses where a request goes. The leader that serves it checks the route again
//! (`partitions::guard`), so a stale catalog costs a retry.
//!
//! # Invariants
//!
//! - A forwarded request carries its table's fencing token, and a request with that token is not forwarded again.
//!
//! Tested by `cluster_tests/regions/table_moves.rs` of `meridian-node`, and by the simulation's `moves`.

use super::{Attempt, Items, Rerouting, attempt_of};
use crate::messages::items::{Destination, ItemAnswer, ItemRequest, encode_request};
use crate::refused::{ItemError, Refused};
use bytes::Bytes;
use meridian_api::backend::BackendError;
use meridian_api::fencing::{self, Hold, Tokens};
use meridian_base::{TableId, boxed};
use meridian_control::region::TableRecord;
use meridian_partition::PageRequest;
use meridian_raft::rt;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Where a table's writes and strong reads are served, according to a catalog.
enum Route {
    Here,
    There(String, Tokens),
    /// The table is being moved, or the request's token is not current.
    Held,
}

impl Items {
    fn route_of(&self, table: &TableRecord) -> Route {
        let Some(writer) = table.write_region() else { return Route::Here };
        let token = fencing::table_token(&table.name);
        match &writer.region {
            _ if writer.admits(self.catalog().region_name(), token) => Route::Here,
            Some(region) if !writer.is_moving && token.is_none() => Route::There(
                region.clone(),
                Tokens::default().with_table(&table.name, writer.epoch),
            ),
            Some(_) | None => Route::Held,
        }
    }

    /// Serves a client's write or strong read in the table's write region, and waits while the table is being moved.
    #[boxed]
    pub async fn in_write_region(
        &self,
        table: &Arc<TableRecord>,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        let (mut rerouting, arrived) = (Rerouting::default(), rt::now());
        loop {
            match self.attempt_routed(table.id, request).await {
                Err(ItemError::WriteRegion) => {
                    self.await_route(std::slice::from_ref(table), &mut rerouting, arrived).await?
                }
                answer => return answer,
            }
        }
    }

    /// Paces a request that was refused as [`ItemError::WriteRegion`]. If a router chose this region for one of its
    /// tables, that router must choose again.
    pub async fn await_route(
        &self,
        tables: &[Arc<TableRecord>],
        rerouting: &mut Rerouting,
        arrived: rt::Instant,
    ) -> Result<(), ItemError> {
        if tables.iter().any(|table| fencing::table_token(&table.name).is_some()) {
            fencing::set_hold(Hold::Table);
            return Err(ItemError::Unavailable);
        }
        rerouting.wait().await?;
        // Its client may have written since, through the region to which the routers have failed over.
        if self.notices.is_overdue(arrived) { Err(ItemError::Unavailable) } else { Ok(()) }
    }

    /// Checks that this region serves all tables of a transaction, which cannot be forwarded. Returns false while one
    /// of them is held.
    pub fn serves_all(&self, tables: &[Arc<TableRecord>]) -> Result<bool, BackendError> {
        let (catalog, mut regions, mut forwarded) = (self.catalog(), BTreeSet::new(), None);
        for table in tables.iter().filter_map(|table| catalog.table_by_id(table.id)) {
            match self.route_of(table) {
                Route::Held => return Ok(false),
                Route::Here => regions.insert(None),
                Route::There(region, _) => {
                    forwarded = Some((table.name.clone(), region.clone()));
                    regions.insert(Some(region))
                }
            };
        }
        let Some((table, region)) = forwarded else { return Ok(true) };
        let (global, is_divided) = (self.control.global_state(), regions.len() > 1);
        // The catalog follows a change of several tables one table at a time.
        let is_behind = |table: &Arc<TableRecord>| {
            let known = catalog.table_by_id(table.id).and_then(|it| it.write_region());
            known != global.table_by_id(table.id).map(|it| &it.write_region)
        };
        if is_divided && tables.iter().any(is_behind) {
            return Ok(false);
        }
        if !is_divided {
            fencing::set_hold(Hold::Table);
        }
        Err(BackendError::WriteRegion { table, region, is_divided })
    }

    pub(super) async fn attempt_routed(
        &self,
        table: TableId,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        match self.catalog().table_by_id(table).map_or(Route::Here, |it| self.route_of(it)) {
            Route::Here => self.in_region(table, request).await,
            Route::Held => Err(ItemError::WriteRegion),
            Route::There(region, tokens) => {
                Box::pin(self.send_to_write_region(&region, tokens, table, request)).await
            }
        }
    }

    async fn in_region(
        &self,
        table: TableId,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        let key = match request {
            ItemRequest::Write(write) => &write.key,
            ItemRequest::Get(get, _) => &get.key,
            ItemRequest::Page(page, strong) => {
                let page = self.page(table, PageRequest::clone(page), *strong).await;
                return page.map(ItemAnswer::Page);
            }
            _ => return Err(ItemError::Broken("the request names no key or range".to_owned())),
        };
        self.at_key(table, &key.encode().into_bytes(), request).await
    }

    async fn send_to_write_region(
        &self,
        region: &str,
        tokens: Tokens,
        table: TableId,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        let mut nodes: Vec<_> =
            self.control.global_state().nodes_of(region).map(|it| it.0).collect();
        // Spreads the requests, and tries unreachable nodes last.
        let first = usize::try_from(rt::random()).unwrap_or(0) % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes.sort_by_key(|node| !self.peers.link(*node).connected);
        let message = Bytes::from(encode_request(Destination::Table(table), request));
        let answer = self.send_to_region(nodes, message, Some(tokens), request.reads()).await;
        if answer.is_ok() {
            metrics::counter!("meridian_write_region_forwards_total").increment(1);
        }
        match answer {
            // The hold is the write region's, and must not make a router leave this region.
            Err(Refused::Moving(_)) => Err(ItemError::WriteRegion),
            answer => match attempt_of(answer) {
                Attempt::Answered(answer) => Ok(answer),
                Attempt::Failed(error) => Err(error),
                Attempt::Again(_) | Attempt::Moved => Err(ItemError::WriteRegion),
            },
        }
    }
}
