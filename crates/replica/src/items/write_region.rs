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

use super::{Attempt, Items, Rerouting, attempt_of};
use crate::errors::item_error;
use crate::messages::items::{Destination, ItemAnswer, ItemRequest, encode_request};
use crate::partitions::guard::is_incomplete;
use crate::refused::{ItemError, Refused};
use bytes::Bytes;
use meridian_api::backend::BackendError;
use meridian_api::fencing::{self, Hold, Redirect, Tokens};
use meridian_base::{TableId, boxed};
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use meridian_partition::PageRequest;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Where a table's writes and strong reads are served, according to a catalog.
enum Route {
    Here,
    There(String, Tokens),
    /// This region's replica is being backfilled, and every other one accepts writes.
    Source(String, Tokens),
    /// It is being backfilled, and cannot forward.
    Incomplete,
    /// The table is being moved, or the request's token is not current.
    Held,
}

impl Items {
    fn route_of(&self, table: &TableRecord) -> Route {
        let Some(writer) = table.write_region() else { return Route::Here };
        let (catalog, token) = (self.catalog(), fencing::table_token(&table.name));
        let tokens = || Tokens::default().with_table(&table.name, writer.epoch).with_current_job();
        let is_admitted = writer.admits(catalog.region_name(), token);
        match &writer.region {
            _ if is_admitted && !is_incomplete(&catalog, table) => Route::Here,
            _ if writer.is_moving || token.is_some() => Route::Held,
            // A partial table still names the write region that it has lost.
            Some(region) if table.replica_status(region).is_none() => Route::Incomplete,
            Some(region) => Route::There(region.clone(), tokens()),
            None => self
                .backfill_source(table)
                .map_or(Route::Incomplete, |it| Route::Source(it, tokens())),
        }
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
    pub async fn check_readable(&self, table: TableId) -> Result<(), BackendError> {
        let mut rerouting = Rerouting::default();
        loop {
            let catalog = self.catalog();
            let table = catalog.table_by_id(table).ok_or(BackendError::ResourceNotFound)?;
            if self.is_readable(table) {
                return Ok(());
            }
            match self.route_of(table) {
                Route::There(region, tokens) | Route::Source(region, tokens) => {
                    return Err(redirected(region, tokens));
                }
                Route::Incomplete => return Err(BackendError::Incomplete { region: None }),
                Route::Here | Route::Held => {
                    let tables = std::slice::from_ref(table);
                    self.await_route(tables, &mut rerouting, rt::now())
                        .await
                        .map_err(item_error)?;
                }
            }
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
        let (mut source, mut all_tokens) = (None, Tokens::default());
        for table in tables.iter().filter_map(|table| catalog.table_by_id(table.id)) {
            match self.route_of(table) {
                Route::Held => return Ok(false),
                Route::Here => regions.insert(None),
                Route::Incomplete => return Err(BackendError::Incomplete { region: None }),
                Route::There(region, tokens) => {
                    all_tokens = all_tokens.merged(&tokens);
                    forwarded = Some((table.name.clone(), region.clone()));
                    regions.insert(Some(region))
                }
                Route::Source(region, tokens) => {
                    all_tokens = all_tokens.merged(&tokens);
                    source = Some(region.clone());
                    regions.insert(Some(region))
                }
            };
        }
        match source {
            Some(region) if regions.len() == 1 => return Err(redirected(region, all_tokens)),
            Some(_) => return Err(BackendError::Incomplete { region: None }),
            None => {}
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
            Route::Incomplete => Err(ItemError::Incomplete),
            Route::There(region, tokens) => {
                let answer = Box::pin(self.send_for_table(&region, tokens, table, request)).await;
                let counter = metrics::counter!("meridian_write_region_forwards_total");
                counter.increment(u64::from(answer.is_ok()));
                // A hold is the write region's, and must not make a router leave this region.
                if let Err(Refused::Moving(_)) = answer {
                    Err(ItemError::WriteRegion)
                } else {
                    outcome(answer)
                }
            }
            Route::Source(region, tokens) => {
                // A handover moves this traffic too, so it must be able to fence it.
                let tokens = tokens.merged(&fencing::current().unwrap_or_default());
                outcome(Box::pin(self.send_for_table(&region, tokens, table, request)).await)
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
            ItemRequest::FenceJobs(_, key) => return self.at_key(table, key, request).await,
            _ => return Err(ItemError::Broken("the request names no key or range".to_owned())),
        };
        self.at_key(table, &key.encode().into_bytes(), request).await
    }

    async fn send_for_table(
        &self,
        region: &str,
        tokens: Tokens,
        table: TableId,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, Refused> {
        let mut nodes: Vec<_> =
            self.control.global_state().nodes_of(region).map(|it| it.0).collect();
        // Spreads the requests, and tries unreachable nodes last.
        let first = usize::try_from(rt::random()).unwrap_or(0) % nodes.len().max(1);
        nodes.rotate_left(first);
        nodes.sort_by_key(|node| !self.peers.link(*node).connected);
        let message = Bytes::from(encode_request(Destination::Table(table), request));
        self.send_to_region(nodes, message, Some(tokens), request.reads()).await
    }
}

/// The result of a forwarded request. One that had no effect is routed again.
fn outcome(answer: Result<ItemAnswer, Refused>) -> Result<ItemAnswer, ItemError> {
    match attempt_of(answer) {
        Attempt::Answered(answer) => Ok(answer),
        Attempt::Failed(error) => Err(error),
        Attempt::Again(_) | Attempt::Moved => Err(ItemError::WriteRegion),
    }
}

/// Asks the router to resend a request that this region cannot forward.
fn redirected(region: String, tokens: Tokens) -> BackendError {
    fencing::set_redirect(Redirect { region: region.clone(), tokens });
    BackendError::Incomplete { region: Some(region) }
}
