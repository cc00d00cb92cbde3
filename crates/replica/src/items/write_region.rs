//! Sends the writes and strong reads of a table to its write region, or from a replica that is being backfilled to a
//! complete one.
//!
//! This node's catalog only chooses where a request goes. The leader that serves it checks the route again
//! (`partitions::guard`), so a stale catalog costs a retry.
//!
//! # Invariants
//!
//! - A forwarded request carries its table's fencing token, and a request with that token is not forwarded again.
//!
//! Tested by `cluster_tests/regions/table_moves.rs` of `meridian-node`, and by the simulation's `moves`.

use super::{Attempt, Items, Rerouting, classify_attempt};
use crate::errors::item_error;
use crate::messages::items::{Destination, ItemRequest, ItemResponse, encode_request};
use crate::partitions::guard::is_incomplete;
use crate::refused::{ItemError, Refused};
use bytes::Bytes;
use meridian_api::backend::BackendError;
use meridian_base::{TableId, boxed};
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use meridian_partition::PageRequest;
use meridian_routing::fencing::{Hold, Redirect, Tokens};
use meridian_routing::node_route::{LocalReplica, Route, TransactionRoute, transaction_route};
use meridian_runtime as rt;
use std::sync::Arc;

impl Items {
    fn route_of(&self, table: &TableRecord, request_tokens: Option<&Tokens>) -> Route {
        let Some(writer) = table.write_region() else { return Route::Here };
        let catalog = self.catalog();
        let replica = LocalReplica {
            table: &table.name,
            region: catalog.region_name(),
            write_region: writer,
            is_incomplete: is_incomplete(&catalog, table),
            is_write_region_gone: writer
                .region
                .as_ref()
                .is_some_and(|region| table.replica_status(region).is_none()),
        };
        let token = request_tokens.and_then(|tokens| tokens.table_token(&table.name));
        let job_token = || request_tokens.and_then(Tokens::job_token);
        replica.route(token, job_token, || self.backfill_source(table))
    }

    /// Whether this region's replica can serve eventually consistent reads. One that is being removed may never have
    /// been complete. Otherwise they take the route of strong reads.
    pub fn is_readable(&self, table: &TableRecord) -> bool {
        table.global.is_none() || {
            let catalog = self.catalog();
            !is_incomplete(&catalog, table)
                && table.replica_status(catalog.region_name()) != Some(ReplicaStatus::Deleting)
        }
    }

    /// Waits until this region can serve a read of a table's global or vector index, which nodes do not forward.
    pub async fn check_readable(
        &self,
        table: TableId,
        request_tokens: Option<&Tokens>,
    ) -> Result<(), BackendError> {
        let mut rerouting = Rerouting::default();
        loop {
            let catalog = self.catalog();
            let table = catalog.table_by_id(table).ok_or(BackendError::ResourceNotFound)?;
            if self.is_readable(table) {
                return Ok(());
            }
            match self.route_of(table, request_tokens) {
                Route::WriteRegion(region, tokens) | Route::Source(region, tokens) => {
                    return Err(redirect_error(region, tokens));
                }
                Route::Incomplete => return Err(BackendError::Incomplete),
                Route::Here | Route::Held => {
                    let tables = std::slice::from_ref(table);
                    self.await_route(tables, &mut rerouting, rt::now(), request_tokens)
                        .await
                        .map_err(item_error)?;
                }
            }
        }
    }

    /// Serves a client's write or strong read in the table's write region, and waits while the table is being moved.
    #[boxed]
    pub async fn serve_in_write_region(
        &self,
        table: &Arc<TableRecord>,
        request: &ItemRequest,
        request_tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, ItemError> {
        let mut rerouting = Rerouting::default();
        let arrived = rt::now();
        loop {
            match self.attempt_routed(table.id, request, request_tokens).await {
                Err(ItemError::WriteRegion) => {
                    self.await_route(
                        std::slice::from_ref(table),
                        &mut rerouting,
                        arrived,
                        request_tokens,
                    )
                    .await?
                }
                response => return response,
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
        request_tokens: Option<&Tokens>,
    ) -> Result<(), ItemError> {
        if let Some(tokens) = request_tokens
            && tables.iter().any(|table| tokens.table_token(&table.name).is_some())
        {
            return Err(ItemError::Hold(Hold::Table));
        }
        rerouting.wait().await?;
        // The request's client may have written since, through the region to which the routers have failed over.
        if self.notices.is_overdue(arrived) { Err(ItemError::Unavailable) } else { Ok(()) }
    }

    /// Checks that this region serves all tables of a transaction, which cannot be forwarded. Returns false while one
    /// of them is held.
    pub fn serves_all(
        &self,
        tables: &[Arc<TableRecord>],
        request_tokens: Option<&Tokens>,
    ) -> Result<bool, BackendError> {
        let catalog = self.catalog();
        let known = tables.iter().filter_map(|table| catalog.table_by_id(table.id));
        let routes = known.map(|table| (table.name.as_str(), self.route_of(table, request_tokens)));
        let is_catalog_behind = || {
            let global = self.control.global_state();
            tables.iter().any(|table| {
                let known = catalog.table_by_id(table.id).and_then(|it| it.write_region());
                known != global.table_by_id(table.id).map(|it| &it.write_region)
            })
        };
        match transaction_route(routes, is_catalog_behind) {
            TransactionRoute::Here => Ok(true),
            TransactionRoute::Held => Ok(false),
            TransactionRoute::Incomplete => Err(BackendError::Incomplete),
            TransactionRoute::Redirect(to) => Err(redirect_error(to.region, to.tokens)),
            TransactionRoute::WriteRegion { table, region, is_divided } => {
                Err(BackendError::WriteRegion { table, region, is_divided })
            }
        }
    }

    pub(super) async fn attempt_routed(
        &self,
        table: TableId,
        request: &ItemRequest,
        request_tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, ItemError> {
        match self
            .catalog()
            .table_by_id(table)
            .map_or(Route::Here, |it| self.route_of(it, request_tokens))
        {
            Route::Here => self.serve_in_region(table, request, request_tokens).await,
            Route::Held => Err(ItemError::WriteRegion),
            Route::Incomplete => Err(ItemError::Incomplete),
            Route::WriteRegion(region, tokens) => {
                let response = Box::pin(self.send_for_table(&region, tokens, table, request)).await;
                let counter = metrics::counter!("meridian_write_region_forwards_total");
                counter.increment(u64::from(response.is_ok()));
                // The hold concerns the write region, and must not make a router leave this region.
                if let Err(Refused::Moving(_)) = response {
                    Err(ItemError::WriteRegion)
                } else {
                    forwarded_result(response)
                }
            }
            Route::Source(region, tokens) => {
                // A handover moves this traffic too, so it must be able to fence it.
                let tokens = request_tokens.into_iter().fold(tokens, Tokens::merged);
                forwarded_result(
                    Box::pin(self.send_for_table(&region, tokens, table, request)).await,
                )
            }
        }
    }

    async fn serve_in_region(
        &self,
        table: TableId,
        request: &ItemRequest,
        request_tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, ItemError> {
        let key = match request {
            ItemRequest::Write(write) => &write.key,
            ItemRequest::Get(get, _) => &get.key,
            ItemRequest::Page(page, consistency) => {
                let page =
                    self.page(table, PageRequest::clone(page), *consistency, request_tokens).await;
                return page.map(ItemResponse::Page);
            }
            ItemRequest::FenceJobs(_, key) => {
                return self.send_by_key_with_tokens(table, key, request, request_tokens).await;
            }
            _ => return Err(ItemError::Broken("the request names no key or range".to_owned())),
        };
        self.send_by_key_with_tokens(table, &key.encode().into_bytes(), request, request_tokens)
            .await
    }

    async fn send_for_table(
        &self,
        region: &str,
        tokens: Tokens,
        table: TableId,
        request: &ItemRequest,
    ) -> Result<ItemResponse, Refused> {
        let mut nodes: Vec<_> =
            self.control.global_state().nodes_of(region).map(|it| it.0).collect();
        // Spreads the requests, and tries unreachable nodes last.
        let first = usize::try_from(rt::random()).unwrap_or(0) % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes.sort_by_key(|node| !self.peers.link(*node).connected);
        let message = Bytes::from(encode_request(Destination::Table(table), request));
        self.send_to_region(nodes, message, Some(tokens), request.is_retryable()).await
    }
}

/// The result of a forwarded request. One that had no effect is routed again.
fn forwarded_result(response: Result<ItemResponse, Refused>) -> Result<ItemResponse, ItemError> {
    match classify_attempt(response) {
        Attempt::Responded(response) => Ok(response),
        Attempt::Failed(error) => Err(error),
        Attempt::Retry(_) | Attempt::Moved => Err(ItemError::WriteRegion),
    }
}

/// Asks the router to resend a request that this region cannot forward.
fn redirect_error(region: String, tokens: Tokens) -> BackendError {
    BackendError::Redirect(Redirect { region, tokens })
}
