//! Throughput limits of tables and indexes: admits requests and charges what they consumed.
//!
//! A region has one token bucket per limit, kept in memory by the leader of the first partition of
//! the table or index ([`meridian_replica::throughput_buckets`]). Nodes prefetch a tenth of a second's
//! worth of tokens and admit requests while they have any. The cost of a request is known only when
//! it completes, so a node's balance may become negative. DynamoDB works in the same way (ATC 2022,
//! "global admission control").
//!
//! # Invariants
//!
//! - A table without a limit costs only a lookup of its definition.
//! - If the bucket is unreachable, requests are admitted, because a limit must not reduce
//!   availability.
//!
//! Tested by `cluster_tests/tables/throughput_limits.rs` and `replica/src/throughput_buckets.rs`.

use crate::throughput::prefetch::Admission;
use crate::throughput::prefetch::PrefetchedTokens;
use meridian_api::backend::{BackendError, Exceeded};
use meridian_api::items::capacity::Consumed;
use meridian_api::transactions::transact::CancelReason;
use meridian_base::TableId;
use meridian_control::region::{IndexRecord, TableRecord};
use meridian_control::replica_settings::ReadOverride;
use meridian_control::table::{BillingMode, IndexStatus, OnDemandMaximum, Throughput};
use meridian_monitors::diagnosis::window::Window;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::throughput_buckets::{Access, Lease, Limit, MilliUnits};
use meridian_wire::arn::{index_arn, table_arn};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The limit of a table or index with this billing mode and these settings.
fn limit(
    billing: BillingMode,
    throughput: Option<Throughput>,
    maximum: OnDemandMaximum,
    access: Access,
) -> Option<Limit> {
    let on_demand = billing == BillingMode::PayPerRequest;
    let rate = match (billing, access) {
        (BillingMode::Provisioned, Access::Read) => throughput.map(|units| units.read_units),
        (BillingMode::Provisioned, Access::Write) => throughput.map(|units| units.write_units),
        (BillingMode::PayPerRequest, Access::Read) => maximum.read_units,
        (BillingMode::PayPerRequest, Access::Write) => maximum.write_units,
    };
    rate.map(|rate| Limit { rate, on_demand })
}

fn table_limit(table: &TableRecord, access: Access, region: &str) -> Option<Limit> {
    let definition = &table.definition;
    let overrides = definition.overrides.get(region).map(|overrides| overrides.read);
    let definition_limit =
        limit(definition.billing, definition.throughput, definition.on_demand, access);
    apply_read_override(definition_limit, overrides, access)
}

fn index_limit(
    table: &TableRecord,
    index: &IndexRecord,
    access: Access,
    region: &str,
) -> Option<Limit> {
    let definition = &index.definition;
    let overrides = table.definition.overrides.get(region);
    let overrides = overrides.and_then(|overrides| overrides.indexes.get(index.name()).copied());
    let definition_limit =
        limit(table.definition.billing, definition.throughput, definition.on_demand, access);
    apply_read_override(definition_limit, overrides, access)
}

/// Applies the region's override of the read limit, if it has one. The billing mode determines which
/// kind of override can be set.
fn apply_read_override(
    limit: Option<Limit>,
    overrides: Option<ReadOverride>,
    access: Access,
) -> Option<Limit> {
    match (overrides, access) {
        (Some(ReadOverride { provisioned: Some(rate), .. }), Access::Read) => {
            Some(Limit { rate, on_demand: false })
        }
        (Some(ReadOverride { on_demand: Some(rate), .. }), Access::Read) => {
            Some(Limit { rate, on_demand: true })
        }
        (_, Access::Read | Access::Write) => limit,
    }
}

/// Capacity units, by table or index.
type Units = BTreeMap<(TableId, Access), f64>;

pub struct ThroughputLimits {
    node: Arc<NodeContext>,
    prefetched: PrefetchedTokens,
    consumed: Mutex<Window<Units>>,
}

impl ThroughputLimits {
    pub fn new(node: Arc<NodeContext>) -> Self {
        ThroughputLimits {
            node,
            prefetched: PrefetchedTokens::default(),
            consumed: Mutex::default(),
        }
    }

    /// Admits or throttles a request for a table or one of its global indexes.
    pub async fn admit(
        &self,
        table: &TableRecord,
        index: Option<&IndexRecord>,
        access: Access,
    ) -> Result<(), BackendError> {
        let (id, limit) = match index {
            None => (table.id, table_limit(table, access, &self.node.options.region)),
            Some(index) => (index.id, index_limit(table, index, access, &self.node.options.region)),
        };
        let Some(limit) = limit else { return Ok(()) };
        let is_admitted = match self.prefetched.check(id, access, limit) {
            Admission::Admit => true,
            Admission::Refuse => false,
            Admission::Prefetch(units) => {
                match Box::pin(self.lease(id, Lease { access, limit, units })).await {
                    Some(granted) => self.prefetched.add_granted(id, access, granted),
                    None => true,
                }
            }
        };
        if is_admitted {
            Ok(())
        } else {
            Err(self.limit_exceeded_error(table, index, access, limit))
        }
    }

    /// Admits a write, unless the table or an index that the write may change has exceeded its limit.
    pub async fn admit_write(&self, table: &TableRecord) -> Result<(), BackendError> {
        self.admit(table, None, Access::Write).await?;
        for index in table.indexes.iter().filter(|index| index.status != IndexStatus::Deleting) {
            self.admit(table, Some(index), Access::Write).await?;
        }
        Ok(())
    }

    /// Returns `None` if every action of a transaction is admitted, and otherwise each action's cancellation reason.
    pub async fn admit_transaction(
        &self,
        tables: &[Arc<TableRecord>],
        access: Access,
    ) -> Result<Option<Vec<Option<CancelReason>>>, BackendError> {
        let mut reasons = Vec::with_capacity(tables.len());
        for table in tables {
            let admitted = match access {
                Access::Read => self.admit(table, None, access).await,
                Access::Write => self.admit_write(table).await,
            };
            reasons.push(match admitted {
                Ok(()) => None,
                Err(BackendError::Exceeded(limit)) => Some(CancelReason::Exceeded(limit)),
                Err(error) => return Err(error),
            });
        }
        Ok(reasons.iter().any(Option::is_some).then_some(reasons))
    }

    /// Whether the table or one of its indexes has a limit.
    pub fn is_limited(&self, table: &TableRecord, access: Access) -> bool {
        let region = &self.node.options.region;
        table_limit(table, access, region).is_some()
            || table.indexes.iter().any(|index| index_limit(table, index, access, region).is_some())
    }

    /// Charges the capacity that a request consumed. `used` is called only if a limit applies.
    pub fn charge(&self, table: &TableRecord, access: Access, used: impl FnOnce() -> Consumed) {
        if !self.is_limited(table, access) {
            return;
        }
        let used = used();
        if table_limit(table, access, &self.node.options.region).is_some() {
            let units = used.table + used.local.values().sum::<f64>();
            self.consume(table.id, access, units);
        }
        for (name, units) in &used.global {
            if let Some(index) = table.index(name)
                && index_limit(table, index, access, &self.node.options.region).is_some()
            {
                self.consume(index.id, access, *units);
            }
        }
    }

    fn consume(&self, id: TableId, access: Access, units: f64) {
        self.prefetched.consume(id, access, units);
        let mut consumed = self.consumed.lock().expect("the lock is not poisoned");
        *consumed.current().entry((id, access)).or_default() += units;
    }

    /// The units per second that were charged to each limit in the last 30 to 60 seconds.
    pub fn consumed_per_s(&self) -> Units {
        let mut consumed = self.consumed.lock().expect("the lock is not poisoned");
        let (periods, window_ms) = consumed.read();
        let seconds = (window_ms as f64 / 1000.0).max(1.0);
        let mut rates = Units::new();
        for (key, units) in periods.flatten() {
            *rates.entry(*key).or_default() += *units / seconds;
        }
        rates
    }

    /// The limits of a table and of its indexes in this region, in units per second.
    pub fn rates_of(&self, table: &TableRecord) -> Vec<(TableId, Access, u64)> {
        let region = &self.node.options.region;
        let mut rates = Vec::new();
        for access in [Access::Read, Access::Write] {
            rates.extend(
                table_limit(table, access, region).map(|limit| (table.id, access, limit.rate)),
            );
            for index in &table.indexes {
                let limit = index_limit(table, index, access, region);
                rates.extend(limit.map(|limit| (index.id, access, limit.rate)));
            }
        }
        rates
    }

    /// Requests tokens from the bucket. Returns `None` if its leader does not respond with a grant.
    async fn lease(&self, id: TableId, lease: Lease) -> Option<MilliUnits> {
        let catalog = self.node.catalog();
        let first = catalog.partition_at(id, &[])?.id;
        let request = ItemRequest::Lease(lease);
        match self.node.items.send_to_partition(id, first, &request).await {
            Ok(ItemResponse::Leased(granted)) => Some(granted),
            Ok(_) | Err(_) => None,
        }
    }

    fn limit_exceeded_error(
        &self,
        table: &TableRecord,
        index: Option<&IndexRecord>,
        access: Access,
        limit: Limit,
    ) -> BackendError {
        let region = &self.node.options.region;
        let name = table.name.clone();
        let access_label = match access {
            Access::Read => "read",
            Access::Write => "write",
        };
        metrics::counter!("meridian_throttled_total", "table" => name, "access" => access_label)
            .increment(1);
        let resource = match index {
            None => table_arn(region, &table.name),
            Some(index) => index_arn(region, &table.name, index.name()),
        };
        BackendError::Exceeded(Arc::new(Exceeded {
            resource,
            of_index: index.is_some(),
            of_writes: access == Access::Write,
            on_demand: limit.on_demand,
        }))
    }
}
