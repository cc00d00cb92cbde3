//! How the UpdateTable response shows changes that DynamoDB applies asynchronously.
//!
//! DynamoDB's response still shows the previous provisioned throughput, warm throughput, class,
//! encryption and replicas, and does not show new replica overrides yet. Here the change is already
//! complete when the response is sent, but the response matches DynamoDB's.
//!
//! Tested by `global_indexes.txt`, `table_settings.txt` and `regions/replicas.txt`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control::region::{IndexRecord, TableRecord};
use meridian_control::table::{GlobalSnapshot, IndexStatus, OnDemandMaximum, TableStatus};

use crate::tables::settings::effective_warm;

/// The settings that a description reports as changing, in addition to the table's status.
#[derive(Debug, Default)]
pub struct PendingChanges {
    /// Whether the description is the response to UpdateTable.
    pub is_update: bool,
    pub encryption: bool,
    /// The table's warm throughput.
    pub warm: bool,
    /// The global indexes whose warm throughput is changing.
    pub warm_indexes: BTreeSet<String>,
    /// The table's on-demand maxima that are being removed.
    pub dropped: OnDemandMaximum,
    /// The on-demand maxima that are being removed from global indexes, by index name.
    pub dropped_of_indexes: BTreeMap<String, OnDemandMaximum>,
}

/// The maxima that the change removed.
fn removed_maxima(before: OnDemandMaximum, after: OnDemandMaximum) -> OnDemandMaximum {
    OnDemandMaximum {
        read_units: before.read_units.filter(|_| after.read_units.is_none()),
        write_units: before.write_units.filter(|_| after.write_units.is_none()),
    }
}

/// Returns the table as the UpdateTable response shows it, and the changes reported as pending.
pub fn table_for_response(
    before: &TableRecord,
    after: &TableRecord,
) -> (TableRecord, PendingChanges) {
    let mut table = after.clone();
    let mut pending = PendingChanges { is_update: true, ..PendingChanges::default() };
    let warm = |table: &TableRecord| {
        let definition = &table.definition;
        effective_warm(definition.warm, definition.billing, definition.throughput)
    };
    if warm(before) != warm(after) {
        table.definition.warm = Some(warm(before));
        pending.warm = true;
    }
    pending.encryption = before.encryption_changed_ms != after.encryption_changed_ms;
    if pending.encryption {
        table.definition.encryption.clone_from(&before.definition.encryption);
    }
    table.definition.class = before.definition.class;
    table.definition.overrides.clone_from(&before.definition.overrides);
    // When the first replica is added, the response shows a global table without replicas.
    let without_replicas = |snapshot: &GlobalSnapshot| GlobalSnapshot {
        replicas: BTreeMap::new(),
        ..snapshot.clone()
    };
    table.global = before.global.clone().or_else(|| after.global.as_ref().map(without_replicas));
    let is_same_billing = before.definition.billing == after.definition.billing;
    if is_same_billing {
        pending.dropped = removed_maxima(before.definition.on_demand, after.definition.on_demand);
        table.definition.throughput = before.definition.throughput;
        table.throughput_raised_ms = before.throughput_raised_ms;
        table.throughput_lowered_ms = before.throughput_lowered_ms;
        table.throughput_decreases = before.throughput_decreases;
    }
    show_indexes(before, &mut table, &mut pending, is_same_billing);
    (table, pending)
}

fn show_indexes(
    before: &TableRecord,
    table: &mut TableRecord,
    pending: &mut PendingChanges,
    is_same_billing: bool,
) {
    // An empty index may already have been deleted, and a new one may already have been backfilled.
    for (position, old) in before.indexes.iter().enumerate() {
        if table.index(old.name()).is_none() {
            let deleting = IndexRecord { status: IndexStatus::Deleting, ..old.clone() };
            table.indexes.insert(position.min(table.indexes.len()), deleting);
            table.status = TableStatus::Updating;
        }
    }
    for index in &mut table.indexes {
        let Some(old) = before.index(index.name()) else {
            (index.status, index.backfilling) = (IndexStatus::Creating, false);
            table.status = TableStatus::Updating;
            continue;
        };
        let new = index.definition.clone();
        if index.status == IndexStatus::Active && new.is_updated_from(&old.definition) {
            index.status = IndexStatus::Updating;
        }
        if !is_same_billing {
            continue;
        }
        let maxima = removed_maxima(old.definition.on_demand, new.on_demand);
        pending.dropped_of_indexes.insert(new.index.name.clone(), maxima);
        index.definition.throughput = old.definition.throughput;
        index.throughput_raised_ms = old.throughput_raised_ms;
        index.throughput_lowered_ms = old.throughput_lowered_ms;
        index.throughput_decreases = old.throughput_decreases;
        if new.warm != old.definition.warm {
            index.definition.warm = old.definition.warm;
            pending.warm_indexes.insert(new.index.name);
        }
    }
}
