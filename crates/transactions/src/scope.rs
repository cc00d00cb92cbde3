//! Decides whether tables may share a transaction, and derives its placement and timeouts from them.
//!
//! Tested by `cluster_tests/strong/transactions.rs` of `meridian-node`.

use meridian_api::backend::BackendError;
use meridian_base::TableId;
use meridian_control::global::GlobalState;
use meridian_control::region::TableRecord;
use meridian_control::strong::Phase;
use meridian_control::table::GlobalSnapshot;
use meridian_partition::Done;
use meridian_partition::transact::Placement;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::strong::placement_of;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The total time that a transaction may take within a region.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for locating and preparing the items of a transaction, after which it is abandoned.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the release of intents may delay the response. Recovery releases those that remain.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// The rate of old and new items that a busy region is expected to resolve.
const RESOLVED_BYTES_PER_MS: usize = 4_000;

/// The time that the resolution of these items may take in addition to [`Timeouts::total`].
pub(crate) fn resolution_time(done: &[Done]) -> Duration {
    let bytes: usize = done.iter().map(|one| one.old_bytes + one.new_bytes).sum();
    Duration::from_millis((bytes / RESOLVED_BYTES_PER_MS) as u64)
}

/// The timeouts of a transaction. On strong tables, each step may take two further round trips.
#[derive(Clone, Copy, Default)]
pub(crate) struct Timeouts {
    round_trip: Duration,
}

impl Timeouts {
    pub(crate) fn total(self) -> Duration {
        TIMEOUT + 6 * self.round_trip
    }

    pub(crate) fn prepare(self) -> Duration {
        PREPARE_TIMEOUT + 2 * self.round_trip
    }

    pub(crate) fn release(self) -> Duration {
        RELEASE_TIMEOUT + 2 * self.round_trip
    }
}

/// What the tables of a transaction have in common, according to this node's catalog.
#[derive(Default)]
pub(crate) struct Scope {
    /// The placement of each table; empty unless they are strong.
    pub(crate) placements: BTreeMap<TableId, Placement>,
    pub(crate) timeouts: Timeouts,
}

impl Scope {
    /// Returns `None` if the tables do not have the same regions now, but are about to.
    pub(crate) fn of(
        node: &NodeContext,
        tables: &[Arc<TableRecord>],
    ) -> Result<Option<Scope>, BackendError> {
        let catalog = node.catalog();
        let tables = tables.iter().map(|table| catalog.table_by_id(table.id).unwrap_or(table));
        let Some(first) = tables.clone().find(|table| table.strong().is_some()) else {
            return Ok(Some(Scope::default()));
        };
        let regions = strong_regions(first);
        if let Some(other) = tables.clone().find(|table| strong_regions(table) != regions) {
            let global = node.control.global_state();
            let planned = planned_regions(&global, first.id);
            if tables.clone().all(|table| planned_regions(&global, table.id) == planned) {
                return Ok(None);
            }
            return Err(mixture_error(first, other));
        }
        let mut scope = Scope::default();
        for table in tables {
            let Some(strong) = table.strong() else { continue };
            scope.placements.insert(table.id, placement_of(strong));
            let round_trip = Duration::from_millis(strong.round_trip_ms);
            scope.timeouts.round_trip = scope.timeouts.round_trip.max(round_trip);
        }
        Ok(Some(scope))
    }
}

fn regions_of(global: &GlobalSnapshot) -> BTreeSet<String> {
    global.statuses().map(|(region, _)| region.to_owned()).collect()
}

/// The regions of a strong table, including its witness; `None` for any other table.
fn strong_regions(table: &TableRecord) -> Option<BTreeSet<String>> {
    table.strong().and(table.global.as_ref()).map(regions_of)
}

/// What [`strong_regions`] returns once the table's conversion or reversal has ended. The global state changes all
/// tables of a set at once, whereas a catalog follows it table by table.
fn planned_regions(global: &GlobalState, id: TableId) -> Option<BTreeSet<String>> {
    let table = global.strong_table(id)?;
    let stays_strong = table.strong.as_ref()?.phase == Phase::Shared;
    stays_strong.then(|| regions_of(&table.snapshot()))
}

fn mixture_error(strong: &TableRecord, other: &TableRecord) -> BackendError {
    let describe = |table: &TableRecord| match strong_regions(table) {
        Some(regions) => {
            let regions = Vec::from_iter(regions).join(", ");
            format!("table {} is strongly consistent in [{regions}]", table.name)
        }
        None => format!("table {} is not strongly consistent", table.name),
    };
    BackendError::IncompatibleTables(format!(
        "A transaction on a table with MultiRegionConsistency set to STRONG can include only other such \
         tables with the same regions, but {} and {}. Use separate transactions, or give the tables \
         the same regions.",
        describe(strong),
        describe(other)
    ))
}
