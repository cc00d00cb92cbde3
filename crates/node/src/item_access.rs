//! A client's reads and writes of items: throughput limits, admission, execution and accounting, in that order.
//!
//! # Invariants
//!
//! - A transaction is admitted once, as a whole, before its first step.
//!
//! Tested by `api_tests`, and by `cluster_tests/tables/throughput_limits.rs`.

use crate::indexes::await_writes;
use crate::throughput::throughput_limits::ThroughputLimits;
use futures_util::future::join_all;
use meridian_api::backend::{BackendError, Consistency};
use meridian_api::fencing::{self, Hold};
use meridian_api::items::capacity::{Consumed, item_read_units};
use meridian_api::timing;
use meridian_api::transactions::transact::{
    CancelReason, TransactGetOutcome, TransactToken, TransactWrite, TransactWriteOutcome,
};
use meridian_base::TableId;
use meridian_control::feature_level::Feature;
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
use meridian_replica::messages::items::{ItemAnswer, ItemRequest, put_bytes_of};
use meridian_replica::throughput_buckets::Access;
use meridian_replica::vectors::fan_out;
use meridian_runtime as rt;
use meridian_transactions::Coordinator;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

/// The keys that a probe tries in search of different partitions.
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

fn overloaded(_: Overloaded) -> BackendError {
    BackendError::Overloaded
}

pub struct ItemAccess {
    node: Arc<NodeContext>,
    pub limits: ThroughputLimits,
    transactions: Coordinator,
    pub(crate) key_counts: KeyCounts,
}

impl Deref for ItemAccess {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

impl ItemAccess {
    pub fn new(node: &Arc<NodeContext>) -> Self {
        ItemAccess {
            node: Arc::clone(node),
            limits: ThroughputLimits::new(Arc::clone(node)),
            transactions: Coordinator { node: Arc::clone(node) },
            key_counts: KeyCounts::default(),
        }
    }

    async fn admit_points(&self, table: TableId, cost: u64) -> Result<Permit<'_>, BackendError> {
        self.hosting.admission.admit(Class::Point, table, cost).await.map_err(overloaded)
    }

    /// Makes a router hold a write or strong read while this region lacks the writes of others.
    fn check_current(&self, table: &TableRecord) -> Result<(), BackendError> {
        let is_routed = || fencing::current().is_some();
        if table.global.is_none() || !is_routed() || self.items.currency.admits_routed(table) {
            return Ok(());
        }
        fencing::set_hold(Hold::Drain);
        Err(BackendError::Unavailable { maybe_applied: false })
    }

    /// As [`ItemAccess::check_current`], and records that the region serves clients.
    fn admit_strong(&self, table: &TableRecord, access: Access) -> Result<(), BackendError> {
        self.check_current(table)?;
        if table.global.is_some() && table.strong().is_none() {
            let now = Some(rt::now());
            let mut activity = self.items.currency.activity();
            activity.request = now;
            if access == Access::Write {
                activity.own_write = now;
            }
        }
        Ok(())
    }

    fn account(
        &self,
        (table, access): (TableId, Access),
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
    ) -> Result<WriteOutcome, BackendError> {
        let key = hot_keys::Access::of_item(table, &write.key);
        let result = async {
            self.admit_strong(table, Access::Write)?;
            self.limits.admit_write(table).await?;
            let cost = admission::cost(1, put_bytes_of(&write));
            let _permit = self
                .items
                .admit_write(Class::Point, &[table.id], cost)
                .await
                .map_err(overloaded)?;
            let request = ItemRequest::Write(write);
            match self.items.in_write_region(table, &request).await.map_err(item_error)? {
                ItemAnswer::Write(outcome) => {
                    self.limits
                        .charge(table, Access::Write, || Consumed::of_outcome(table, &outcome));
                    Ok(outcome)
                }
                _ => Err(BackendError::Internal),
            }
        }
        .await;
        self.account((table.id, Access::Write), key, is_throttled(&result));
        result
    }

    /// A probe is admitted and routed like a write, but is neither limited by throughput nor accounted for.
    pub(crate) async fn probe(
        &self,
        table: &Arc<TableRecord>,
        partitions_max: usize,
    ) -> Result<usize, BackendError> {
        self.check_current(table)?;
        let keys = probe_keys(&self.catalog(), table, partitions_max);
        let (count, ids) = (keys.len(), [table.id]);
        let admitted = self.items.admit_write(Class::Point, &ids, admission::cost(count, 0));
        let _permit = admitted.await.map_err(overloaded)?;
        let mut probes = Vec::new();
        for key in keys {
            let write =
                Write { key, action: Action::Probe, condition: None, returns: Returns::default() };
            let request = ItemRequest::Write(Arc::new(write));
            probes.push(async move { self.items.in_write_region(table, &request).await });
        }
        for result in join_all(probes).await {
            result.map_err(item_error)?;
        }
        Ok(count)
    }

    pub async fn get_item(
        &self,
        table: &Arc<TableRecord>,
        key: Key,
        consistency: Consistency,
    ) -> Result<GetOutcome, BackendError> {
        let (counted, get) = (hot_keys::Access::of_item(table, &key), Get { key });
        let result = async {
            if consistency == Consistency::Strong {
                self.admit_strong(table, Access::Read)?;
            }
            self.limits.admit(table, None, Access::Read).await?;
            let _permit = self.admit_points(table.id, 1).await?;
            let answer = match consistency {
                Consistency::Eventual if self.items.is_readable(table) => {
                    self.items.read_anywhere(table.id, &get.key.encode().into_bytes(), get).await
                }
                Consistency::Strong | Consistency::Eventual => {
                    self.items.in_write_region(table, &ItemRequest::Get(get, true)).await
                }
            };
            match answer.map_err(item_error)? {
                ItemAnswer::Get(outcome) => {
                    let used = || Consumed::from(item_read_units(table, &outcome, consistency));
                    self.limits.charge(table, Access::Read, used);
                    Ok(outcome)
                }
                _ => Err(BackendError::Internal),
            }
        }
        .await;
        self.account((table.id, Access::Read), counted, is_throttled(&result));
        result
    }

    pub(crate) async fn read_page(
        &self,
        table: &Arc<TableRecord>,
        index: Option<&IndexRecord>,
        mut request: PageRequest,
        consistency: Consistency,
    ) -> Result<Page, BackendError> {
        if self.limits.is_limited(table, Access::Read) {
            request.vectors = table.indexed_vectors();
        }
        if !request.vectors.is_empty() && !self.feature_level().allows(Feature::VectorCapacity) {
            request.vectors.0.clear();
        }
        let (key, strong) =
            (hot_keys::Access::of_page(table, index, &request), consistency == Consistency::Strong);
        let result = async {
            if strong {
                self.admit_strong(table, Access::Read)?;
            }
            self.limits.admit(table, index, Access::Read).await?;
            self.hosting.admission.pass(Class::Point, table.id).await.map_err(overloaded)?;
            if let Some(index) = index {
                self.items.check_readable(table.id).await?;
                await_writes(self, table, index).await;
            }
            let page = if index.is_none() && (strong || !self.items.is_readable(table)) {
                let request = ItemRequest::Page(Box::new(request), true);
                match self.items.in_write_region(table, &request).await.map_err(item_error)? {
                    ItemAnswer::Page(page) => page,
                    _ => return Err(BackendError::Internal),
                }
            } else {
                let from = index.map_or(table.id, |index| index.id);
                self.items.page(from, request, strong).await.map_err(item_error)?
            };
            let used = || Consumed::of_page(index.map(IndexRecord::name), &page, consistency);
            self.limits.charge(table, Access::Read, used);
            Ok(page)
        }
        .await;
        self.account((table.id, Access::Read), key, is_throttled(&result));
        result
    }

    pub(crate) async fn search_index(
        &self,
        table: &TableRecord,
        index: &IndexRecord,
        request: SearchRequest,
    ) -> Result<SearchPage, BackendError> {
        let result = async {
            self.hosting.admission.pass(Class::Point, table.id).await.map_err(overloaded)?;
            self.items.check_readable(table.id).await?;
            await_writes(self, table, index).await;
            fan_out::search(&self.node, index.id, request).await.map_err(item_error)
        }
        .await;
        self.account((table.id, Access::Read), None, is_throttled(&result));
        result
    }

    pub(crate) async fn write_transaction(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let tables: Vec<_> = writes.iter().map(|one| Arc::clone(&one.table)).collect();
        let first = tables.first().map_or(admission::NO_TABLE, |table| table.id);
        let keys: Vec<_> = writes
            .iter()
            .filter_map(|it| hot_keys::Access::of_item(&it.table, &it.write.key))
            .collect();
        // It has two phases.
        let cost = 2 * admission::cost(
            writes.len(),
            writes.iter().map(|it| put_bytes_of(&it.write)).sum(),
        );
        let result = async {
            tables.iter().try_for_each(|table| self.admit_strong(table, Access::Write))?;
            if let Some(reasons) = self.limits.stopped(&tables, Access::Write).await? {
                return Ok(TransactWriteOutcome::Cancelled(reasons));
            }
            let ids: Vec<_> = tables.iter().map(|table| table.id).collect();
            let _permit =
                self.items.admit_write(Class::Point, &ids, cost).await.map_err(overloaded)?;
            let outcome = self.transactions.coordinate(writes, token).await?;
            // Both phases count (AWS: transactions).
            let used = match &outcome {
                TransactWriteOutcome::Done(done) => {
                    let parts = tables.iter().zip(done);
                    parts.map(|(table, done)| Consumed::of_write(table, done)).collect()
                }
                TransactWriteOutcome::Cancelled(_) => vec![Consumed::from(1.0); tables.len()],
                TransactWriteOutcome::DoneBefore
                | TransactWriteOutcome::OtherParameters
                | TransactWriteOutcome::InProgress => Vec::new(),
            };
            for (table, mut used) in tables.iter().zip(used) {
                used.scale(2.0);
                self.limits.charge(table, Access::Write, || used);
            }
            Ok(outcome)
        }
        .await;
        let is_stopped =
            matches!(&result, Ok(TransactWriteOutcome::Cancelled(it)) if has_throttled_action(it));
        self.account((first, Access::Write), keys, is_stopped || is_throttled(&result));
        result
    }

    pub(crate) async fn read_transaction(
        &self,
        reads: Vec<(Arc<TableRecord>, Key)>,
    ) -> Result<TransactGetOutcome, BackendError> {
        let tables: Vec<_> = reads.iter().map(|(table, _)| Arc::clone(table)).collect();
        let first = tables.first().map_or(admission::NO_TABLE, |table| table.id);
        let counted: Vec<_> =
            reads.iter().filter_map(|(table, key)| hot_keys::Access::of_item(table, key)).collect();
        let result = async {
            tables.iter().try_for_each(|table| self.admit_strong(table, Access::Read))?;
            if let Some(reasons) = self.limits.stopped(&tables, Access::Read).await? {
                return Ok(TransactGetOutcome::Cancelled(reasons));
            }
            let _permit = self.admit_points(first, admission::cost(tables.len(), 0)).await?;
            let keys = reads.into_iter().map(|(table, key)| (table.id, key)).collect();
            let outcome = self.transactions.read_together(&tables, keys).await?;
            if let TransactGetOutcome::Items(found) = &outcome {
                for (table, found) in tables.iter().zip(found) {
                    let units = || 2.0 * item_read_units(table, found, Consistency::Strong);
                    self.limits.charge(table, Access::Read, || Consumed::from(units()));
                }
            }
            Ok(outcome)
        }
        .await;
        let is_stopped =
            matches!(&result, Ok(TransactGetOutcome::Cancelled(it)) if has_throttled_action(it));
        self.account((first, Access::Read), counted, is_stopped || is_throttled(&result));
        result
    }
}
