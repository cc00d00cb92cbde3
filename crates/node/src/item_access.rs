//! A client's reads and writes of items: throughput limits, admission, execution and accounting, in that order.
//!
//! # Invariants
//!
//! - A transaction is admitted once, as a whole, before its first step.
//!
//! Tested by `api_tests`, and by `cluster_tests/tables/throughput_limits.rs`.

mod returned_items;

use crate::indexes::await_writes;
use crate::throughput::throughput_limits::ThroughputLimits;
use futures_util::future::join_all;
use meridian_api::backend::{BackendError, Consistency};
use meridian_api::items::capacity::{Consumed, item_read_units};
use meridian_api::memory::SMALL_BYTES_MAX;
use meridian_api::timing;
use meridian_api::transactions::transact::{
    CancelReason, TransactGetOutcome, TransactToken, TransactWrite, TransactWriteOutcome,
};
use meridian_base::TableId;
use meridian_control::region::{Catalog, IndexRecord, TableRecord};
use meridian_model::{AttributeValue, Key};
use meridian_monitors::diagnosis::hot_keys;
use meridian_monitors::diagnosis::hot_keys::KeyCounts;
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{
    Action, Get, GetOutcome, Page, PageRequest, Returns, Write, WriteOutcome,
};
use meridian_replica::admission::{self, Class, Overloaded, Permit};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::item_error;
use meridian_replica::messages::items::{ItemRequest, ItemResponse, put_bytes_of};
use meridian_replica::throughput_buckets::Access;
use meridian_replica::vectors::fan_out;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime as rt;
use meridian_transactions::Coordinator;
use returned_items::ReturnedItems;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of keys that a probe tries in order to find different partitions.
const PROBE_KEYS_MAX: u16 = 256;

/// One key in each of up to `partitions_max` partitions. The candidates are fixed, so that successive probes keep the
/// same partitions awake, and are spread by their hashes as the keys of clients are.
fn probe_keys(catalog: &Catalog, table: &TableRecord, partitions_max: usize) -> Vec<Key> {
    let mut keys = BTreeMap::new();
    for number in 0..PROBE_KEYS_MAX {
        let key = Key { partition: AttributeValue::B(number.to_be_bytes().to_vec()), sort: None };
        let partition = catalog.partition_at(table.id, key.encode().as_bytes());
        keys.entry(partition.map(|partition| partition.id)).or_insert(key);
        if keys.len() >= partitions_max.min(table.partitions.len()) {
            break;
        }
    }
    keys.into_values().collect()
}

fn is_throttled<T>(result: &Result<T, BackendError>) -> bool {
    matches!(result, Err(BackendError::Exceeded(_) | BackendError::Overloaded))
}

fn has_throttled_action(reasons: &[Option<CancelReason>]) -> bool {
    reasons.iter().any(|reason| matches!(reason, Some(CancelReason::Exceeded(_))))
}

fn overloaded_error(_: Overloaded) -> BackendError {
    BackendError::Overloaded
}

pub struct ItemAccess {
    node: Arc<NodeContext>,
    pub limits: ThroughputLimits,
    transactions: Coordinator,
    returned_items: ReturnedItems,
    pub(crate) key_counts: KeyCounts,
}

impl ItemAccess {
    pub fn new(node: &Arc<NodeContext>) -> Self {
        ItemAccess {
            node: Arc::clone(node),
            limits: ThroughputLimits::new(Arc::clone(node)),
            transactions: Coordinator { node: Arc::clone(node) },
            returned_items: ReturnedItems::default(),
            key_counts: KeyCounts::default(),
        }
    }

    async fn admit_point_reads(
        &self,
        table: TableId,
        cost: u64,
    ) -> Result<Permit<'_>, BackendError> {
        self.node.hosting.admission.admit(Class::Point, table, cost).await.map_err(overloaded_error)
    }

    /// Makes a router hold a write or strong read while this region lacks the writes of others.
    fn check_current(
        &self,
        table: &TableRecord,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<(), BackendError> {
        let is_routed = fencing_tokens.is_some();
        if table.global.is_none()
            || !is_routed
            || self.node.items.currency.admits_routed_requests(table)
        {
            return Ok(());
        }
        Err(BackendError::Hold(Hold::Drain))
    }

    /// As [`ItemAccess::check_current`], and records that the region serves clients.
    fn admit_strong(
        &self,
        table: &TableRecord,
        access: Access,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<(), BackendError> {
        self.check_current(table, fencing_tokens)?;
        if table.global.is_some() && table.strong().is_none() {
            let now = Some(rt::now());
            let mut activity = self.node.items.currency.activity();
            activity.request = now;
            if access == Access::Write {
                activity.own_write = now;
            }
        }
        Ok(())
    }

    fn account(
        &self,
        table: TableId,
        access: Access,
        keys: impl IntoIterator<Item = hot_keys::Access>,
        is_throttled: bool,
    ) {
        timing::record(|timing| {
            timing.table.get_or_insert(table);
            timing.is_write |= access == Access::Write;
            timing.is_throttled |= is_throttled;
        });
        keys.into_iter().for_each(|key| self.key_counts.record(&key, is_throttled));
    }

    pub(crate) async fn write_item(
        &self,
        table: &Arc<TableRecord>,
        write: Arc<Write>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<WriteOutcome, BackendError> {
        let key = hot_keys::Access::of_item(table, &write.key);
        let result = async {
            self.admit_strong(table, Access::Write, fencing_tokens)?;
            self.limits.admit_write(table).await?;
            let cost = admission::cost(1, put_bytes_of(&write));
            let _permit = self
                .node
                .items
                .admit_write(Class::Point, &[table.id], cost)
                .await
                .map_err(overloaded_error)?;
            let returns_item = write.returns != Returns::default();
            let mut reservation = None;
            if returns_item && let Some(bytes) = self.returned_items.predicted_bytes(table.id) {
                let reserved = self.node.options.request_memory.reserve_result(bytes);
                reservation = Some(reserved.map_err(|_| BackendError::Overloaded)?);
            }
            let request = ItemRequest::Write(write);
            let response =
                self.node.items.serve_in_write_region(table, &request, fencing_tokens).await;
            match response.map_err(item_error)? {
                ItemResponse::Write(outcome) => {
                    if returns_item {
                        self.returned_items.record(table.id, &outcome);
                    }
                    // The caller encodes the item without waiting.
                    drop(reservation);
                    self.limits
                        .charge(table, Access::Write, || Consumed::of_outcome(table, &outcome));
                    Ok(outcome)
                }
                _ => Err(BackendError::Internal),
            }
        }
        .await;
        self.account(table.id, Access::Write, key, is_throttled(&result));
        result
    }

    /// A probe is admitted and routed like a write, but is neither limited by throughput nor accounted for.
    pub(crate) async fn probe(
        &self,
        table: &Arc<TableRecord>,
        partitions_max: usize,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<usize, BackendError> {
        self.check_current(table, fencing_tokens)?;
        let keys = probe_keys(&self.node.catalog(), table, partitions_max);
        let count = keys.len();
        let ids = [table.id];
        let admitted = self.node.items.admit_write(Class::Point, &ids, admission::cost(count, 0));
        let _permit = admitted.await.map_err(overloaded_error)?;
        let mut probes = Vec::new();
        for key in keys {
            let write =
                Write { key, action: Action::Probe, condition: None, returns: Returns::default() };
            let request = ItemRequest::Write(Arc::new(write));
            probes.push(async move {
                self.node.items.serve_in_write_region(table, &request, fencing_tokens).await
            });
        }
        let results = join_all(probes).await;
        let hold = results.iter().rev().find_map(|result| result.as_ref().err()?.hold());
        for result in results {
            result.map_err(|error| item_error(error).or_hold(hold))?;
        }
        Ok(count)
    }

    pub async fn get_item(
        &self,
        table: &Arc<TableRecord>,
        key: Key,
        consistency: Consistency,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<GetOutcome, BackendError> {
        let hot_key_access = hot_keys::Access::of_item(table, &key);
        let get = Get { key };
        let result = async {
            if consistency == Consistency::Strong {
                self.admit_strong(table, Access::Read, fencing_tokens)?;
            }
            self.limits.admit(table, None, Access::Read).await?;
            let _permit = self.admit_point_reads(table.id, 1).await?;
            let response = match consistency {
                Consistency::Eventual if self.node.items.is_readable(table) => {
                    self.node
                        .items
                        .read_anywhere(table.id, &get.key.encode().into_bytes(), get)
                        .await
                }
                Consistency::Strong | Consistency::Eventual => {
                    let request = ItemRequest::Get(get, Consistency::Strong);
                    self.node.items.serve_in_write_region(table, &request, fencing_tokens).await
                }
            };
            match response.map_err(item_error)? {
                ItemResponse::Get(outcome) => {
                    let used = || Consumed::from(item_read_units(table, &outcome, consistency));
                    self.limits.charge(table, Access::Read, used);
                    Ok(outcome)
                }
                _ => Err(BackendError::Internal),
            }
        }
        .await;
        self.account(table.id, Access::Read, hot_key_access, is_throttled(&result));
        result
    }

    pub(crate) async fn read_page(
        &self,
        table: &Arc<TableRecord>,
        index: Option<&IndexRecord>,
        mut request: PageRequest,
        consistency: Consistency,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<Page, BackendError> {
        if self.limits.is_limited(table, Access::Read) {
            request.vectors = table.indexed_vectors();
        }
        let key = hot_keys::Access::of_page(table, index, &request);
        let strong = consistency == Consistency::Strong;
        let result = async {
            if strong {
                self.admit_strong(table, Access::Read, fencing_tokens)?;
            }
            self.limits.admit(table, index, Access::Read).await?;
            self.node
                .hosting
                .admission
                .await_page_turn(Class::Point, table.id)
                .await
                .map_err(overloaded_error)?;
            if let Some(index) = index {
                self.node.items.check_readable(table.id, fencing_tokens).await?;
                await_writes(&self.node, table, index).await;
            }
            let page = if index.is_none() && (strong || !self.node.items.is_readable(table)) {
                let request = ItemRequest::Page(Box::new(request), Consistency::Strong);
                let response =
                    self.node.items.serve_in_write_region(table, &request, fencing_tokens).await;
                match response.map_err(item_error)? {
                    ItemResponse::Page(page) => page,
                    _ => return Err(BackendError::Internal),
                }
            } else {
                let from = index.map_or(table.id, |index| index.id);
                self.node
                    .items
                    .page(from, request, consistency, fencing_tokens)
                    .await
                    .map_err(item_error)?
            };
            let used = || Consumed::of_page(index.map(IndexRecord::name), &page, consistency);
            self.limits.charge(table, Access::Read, used);
            Ok(page)
        }
        .await;
        self.account(table.id, Access::Read, key, is_throttled(&result));
        result
    }

    pub(crate) async fn search_index(
        &self,
        table: &TableRecord,
        index: &IndexRecord,
        request: SearchRequest,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<SearchPage, BackendError> {
        let result = async {
            self.node
                .hosting
                .admission
                .await_page_turn(Class::Point, table.id)
                .await
                .map_err(overloaded_error)?;
            self.node.items.check_readable(table.id, fencing_tokens).await?;
            await_writes(&self.node, table, index).await;
            fan_out::search(&self.node, index.id, request).await.map_err(item_error)
        }
        .await;
        self.account(table.id, Access::Read, None, is_throttled(&result));
        result
    }

    pub(crate) async fn write_transaction(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let tables: Vec<_> = writes.iter().map(|write| Arc::clone(&write.table)).collect();
        let first_table = tables.first().map_or(admission::NO_TABLE, |table| table.id);
        let keys: Vec<_> = writes
            .iter()
            .filter_map(|action| hot_keys::Access::of_item(&action.table, &action.write.key))
            .collect();
        // A transaction has two phases, so it costs twice as much.
        let cost = 2 * admission::cost(
            writes.len(),
            writes.iter().map(|action| put_bytes_of(&action.write)).sum(),
        );
        let result = async {
            tables
                .iter()
                .try_for_each(|table| self.admit_strong(table, Access::Write, fencing_tokens))?;
            if let Some(reasons) = self.limits.admit_transaction(&tables, Access::Write).await? {
                return Ok(TransactWriteOutcome::Cancelled(reasons));
            }
            let ids: Vec<_> = tables.iter().map(|table| table.id).collect();
            let _permit = self
                .node
                .items
                .admit_write(Class::Point, &ids, cost)
                .await
                .map_err(overloaded_error)?;
            let outcome = self.transactions.coordinate(writes, token, fencing_tokens).await?;
            if let TransactWriteOutcome::Cancelled(reasons) = &outcome {
                // A cancelled transaction has had no effect, so it may still be throttled. The caller encodes the items
                // without waiting, so the reservation need not be kept.
                let bytes = returned_items::cancellation_bytes(reasons);
                if bytes > SMALL_BYTES_MAX
                    && self.node.options.request_memory.reserve_result(bytes).is_err()
                {
                    return Err(BackendError::Overloaded);
                }
            }
            // As in DynamoDB, both phases consume capacity.
            let used = match &outcome {
                TransactWriteOutcome::Done(done) => {
                    let parts = tables.iter().zip(done);
                    parts.map(|(table, done)| Consumed::of_write(table, done)).collect()
                }
                TransactWriteOutcome::Cancelled(_) => vec![Consumed::from(1.0); tables.len()],
                TransactWriteOutcome::AlreadyApplied
                | TransactWriteOutcome::ParameterMismatch
                | TransactWriteOutcome::InProgress => Vec::new(),
            };
            for (table, mut used) in tables.iter().zip(used) {
                used.scale(2.0);
                self.limits.charge(table, Access::Write, || used);
            }
            Ok(outcome)
        }
        .await;
        let is_limit_exceeded = matches!(&result, Ok(TransactWriteOutcome::Cancelled(reasons)) if has_throttled_action(reasons));
        self.account(first_table, Access::Write, keys, is_limit_exceeded || is_throttled(&result));
        result
    }

    pub(crate) async fn read_transaction(
        &self,
        reads: Vec<(Arc<TableRecord>, Key)>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactGetOutcome, BackendError> {
        let tables: Vec<_> = reads.iter().map(|(table, _)| Arc::clone(table)).collect();
        let first_table = tables.first().map_or(admission::NO_TABLE, |table| table.id);
        let hot_key_access: Vec<_> =
            reads.iter().filter_map(|(table, key)| hot_keys::Access::of_item(table, key)).collect();
        let result = async {
            tables
                .iter()
                .try_for_each(|table| self.admit_strong(table, Access::Read, fencing_tokens))?;
            if let Some(reasons) = self.limits.admit_transaction(&tables, Access::Read).await? {
                return Ok(TransactGetOutcome::Cancelled(reasons));
            }
            let _permit =
                self.admit_point_reads(first_table, admission::cost(tables.len(), 0)).await?;
            let keys = reads.into_iter().map(|(table, key)| (table.id, key)).collect();
            let outcome = self.transactions.read_snapshot(&tables, keys, fencing_tokens).await?;
            if let TransactGetOutcome::Items(found) = &outcome {
                for (table, found) in tables.iter().zip(found) {
                    let units = || 2.0 * item_read_units(table, found, Consistency::Strong);
                    self.limits.charge(table, Access::Read, || Consumed::from(units()));
                }
            }
            Ok(outcome)
        }
        .await;
        let is_limit_exceeded = matches!(&result, Ok(TransactGetOutcome::Cancelled(reasons)) if has_throttled_action(reasons));
        self.account(
            first_table,
            Access::Read,
            hot_key_access,
            is_limit_exceeded || is_throttled(&result),
        );
        result
    }
}
