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
use crate::throughput::prefetch::TokensAhead;
use meridian_api::backend::{BackendError, Exceeded};
use meridian_api::items::capacity::Consumed;
use meridian_api::transactions::transact::CancelReason;
use meridian_base::TableId;
use meridian_control::region::{IndexRecord, TableRecord};
use meridian_control::replica_settings::ReadOverride;
use meridian_control::table::{BillingMode, IndexStatus, OnDemandMaximum, Throughput};
use meridian_monitors::diagnosis::window::Window;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_replica::throughput_buckets::{Access, Lease, Limit, Milli};
use meridian_wire::arn::{index_arn, table_arn};
use std::collections::BTreeMap;
use std::ops::Deref;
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
    let own = definition.overrides.get(region).map(|own| own.read);
    let units = (definition.throughput, definition.on_demand);
    overridden(limit(definition.billing, units.0, units.1, access), own, access)
}

fn index_limit(
    table: &TableRecord,
    index: &IndexRecord,
    access: Access,
    region: &str,
) -> Option<Limit> {
    let definition = &index.definition;
    let own = table.definition.overrides.get(region);
    let own = own.and_then(|own| own.indexes.get(index.name()).copied());
    let units = (definition.throughput, definition.on_demand);
    overridden(limit(table.definition.billing, units.0, units.1, access), own, access)
}

/// The limit of reads that the region has of its own. Which of the two there can be follows from the
/// billing mode.
fn overridden(limit: Option<Limit>, own: Option<ReadOverride>, access: Access) -> Option<Limit> {
    match (own, access) {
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
    tokens_ahead: TokensAhead,
    consumed: Mutex<Window<Units>>,
}

impl Deref for ThroughputLimits {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

impl ThroughputLimits {
    pub fn new(node: Arc<NodeContext>) -> Self {
        ThroughputLimits { node, tokens_ahead: TokensAhead::default(), consumed: Mutex::default() }
    }

    /// Lets a request on a table, or on a global index of it, through, or refuses it.
    pub async fn admit(
        &self,
        table: &TableRecord,
        index: Option<&IndexRecord>,
        access: Access,
    ) -> Result<(), BackendError> {
        let (id, limit) = match index {
            None => (table.id, table_limit(table, access, &self.options.region)),
            Some(index) => (index.id, index_limit(table, index, access, &self.options.region)),
        };
        let Some(limit) = limit else { return Ok(()) };
        let passes = match self.tokens_ahead.check(id, access, limit) {
            Admission::Pass => true,
            Admission::Refuse => false,
            Admission::Ask(units) => {
                match Box::pin(self.lease(id, Lease { access, limit, units })).await {
                    Some(given) => self.tokens_ahead.take(id, access, given),
                    None => true,
                }
            }
        };
        if passes { Ok(()) } else { Err(self.exceeded(table, index, access, limit)) }
    }

    /// Lets a write through, or refuses it: for the table, or for an index that it may change.
    pub async fn admit_write(&self, table: &TableRecord) -> Result<(), BackendError> {
        self.admit(table, None, Access::Write).await?;
        for index in table.indexes.iter().filter(|index| index.status != IndexStatus::Deleting) {
            self.admit(table, Some(index), Access::Write).await?;
        }
        Ok(())
    }

    /// Lets the parts of a transaction through, or tells of each whether a limit stops it.
    pub async fn stopped(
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
        let region = &self.options.region;
        table_limit(table, access, region).is_some()
            || table.indexes.iter().any(|index| index_limit(table, index, access, region).is_some())
    }

    /// Notes what a request used, which is worked out only where there is a limit.
    pub fn charge(&self, table: &TableRecord, access: Access, used: impl FnOnce() -> Consumed) {
        if !self.is_limited(table, access) {
            return;
        }
        let used = used();
        if table_limit(table, access, &self.options.region).is_some() {
            let units = used.table + used.local.values().sum::<f64>();
            self.use_up(table.id, access, units);
        }
        for (name, units) in &used.global {
            if let Some(index) = table.index(name)
                && index_limit(table, index, access, &self.options.region).is_some()
            {
                self.use_up(index.id, access, *units);
            }
        }
    }

    fn use_up(&self, id: TableId, access: Access, units: f64) {
        self.tokens_ahead.use_up(id, access, units);
        let mut consumed = self.consumed.lock().expect("no holder panics");
        *consumed.current().entry((id, access)).or_default() += units;
    }

    /// The units per second that were charged to each limit in the last 30 to 60 seconds.
    pub fn consumed_per_s(&self) -> Units {
        let mut consumed = self.consumed.lock().expect("no holder panics");
        let (periods, window_ms) = consumed.read();
        let (seconds, mut rates) = ((window_ms as f64 / 1000.0).max(1.0), Units::new());
        for (key, units) in periods.flatten() {
            *rates.entry(*key).or_default() += *units / seconds;
        }
        rates
    }

    /// The limits of a table and of its indexes in this region, in units per second.
    pub fn rates_of(&self, table: &TableRecord) -> Vec<(TableId, Access, u64)> {
        let (region, mut rates) = (&self.options.region, Vec::new());
        for access in [Access::Read, Access::Write] {
            rates.extend(table_limit(table, access, region).map(|it| (table.id, access, it.rate)));
            for index in &table.indexes {
                let limit = index_limit(table, index, access, region);
                rates.extend(limit.map(|it| (index.id, access, it.rate)));
            }
        }
        rates
    }

    /// Asks the bucket; none where it gives no answer.
    async fn lease(&self, id: TableId, lease: Lease) -> Option<Milli> {
        let catalog = self.catalog();
        let first = catalog.partition_at(id, &[])?.id;
        let request = ItemRequest::Lease(lease);
        match self.items.at_partition(id, first, &request).await {
            Ok(ItemAnswer::Leased(given)) => Some(given),
            Ok(_) | Err(_) => None,
        }
    }

    fn exceeded(
        &self,
        table: &TableRecord,
        index: Option<&IndexRecord>,
        access: Access,
        limit: Limit,
    ) -> BackendError {
        let region = &self.options.region;
        let name = table.name.clone();
        let of = match access {
            Access::Read => "read",
            Access::Write => "write",
        };
        metrics::counter!("meridian_throttled_total", "table" => name, "access" => of).increment(1);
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
