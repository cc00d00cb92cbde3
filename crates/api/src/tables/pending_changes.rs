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

use crate::tables::settings::warm_shown;

/// What a description shows as changing, beside the table's own status.
#[derive(Debug, Default)]
pub struct Underway {
    /// The description answers UpdateTable.
    pub is_update: bool,
    pub encryption: bool,
    /// The table's warm throughput.
    pub warm: bool,
    /// That of global indexes, by name.
    pub warm_indexes: BTreeSet<String>,
    /// On-demand maxima of the table that are taken away.
    pub dropped: OnDemandMaximum,
    /// Those of global indexes, by name.
    pub dropped_of_indexes: BTreeMap<String, OnDemandMaximum>,
}

/// The maxima that there are no more.
fn dropped(before: OnDemandMaximum, after: OnDemandMaximum) -> OnDemandMaximum {
    OnDemandMaximum {
        read_units: before.read_units.filter(|_| after.read_units.is_none()),
        write_units: before.write_units.filter(|_| after.write_units.is_none()),
    }
}

/// The table as the answer to its change shows it, and what is changing.
pub fn shown(before: &TableRecord, after: &TableRecord) -> (TableRecord, Underway) {
    let mut table = after.clone();
    let mut underway = Underway { is_update: true, ..Underway::default() };
    let warm = |table: &TableRecord| {
        let definition = &table.definition;
        warm_shown(definition.warm, definition.billing, definition.throughput)
    };
    if warm(before) != warm(after) {
        table.definition.warm = Some(warm(before));
        underway.warm = true;
    }
    underway.encryption = before.encryption_changed_ms != after.encryption_changed_ms;
    if underway.encryption {
        table.definition.encryption.clone_from(&before.definition.encryption);
    }
    table.definition.class = before.definition.class;
    table.definition.overrides.clone_from(&before.definition.overrides);
    // The first replica makes the table a global one that has none yet.
    let none = |made: &GlobalSnapshot| GlobalSnapshot { replicas: BTreeMap::new(), ..made.clone() };
    table.global = before.global.clone().or_else(|| after.global.as_ref().map(none));
    let is_billed_alike = before.definition.billing == after.definition.billing;
    if is_billed_alike {
        underway.dropped = dropped(before.definition.on_demand, after.definition.on_demand);
        table.definition.throughput = before.definition.throughput;
        table.throughput_raised_ms = before.throughput_raised_ms;
        table.throughput_lowered_ms = before.throughput_lowered_ms;
        table.throughput_decreases = before.throughput_decreases;
    }
    show_indexes(before, &mut table, &mut underway, is_billed_alike);
    (table, underway)
}

fn show_indexes(
    before: &TableRecord,
    table: &mut TableRecord,
    underway: &mut Underway,
    is_billed_alike: bool,
) {
    // An index without entries may be gone already, and a new one filled.
    for (place, old) in before.indexes.iter().enumerate() {
        if table.index(old.name()).is_none() {
            let going = IndexRecord { status: IndexStatus::Deleting, ..old.clone() };
            table.indexes.insert(place.min(table.indexes.len()), going);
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
        if !is_billed_alike {
            continue;
        }
        let maxima = dropped(old.definition.on_demand, new.on_demand);
        underway.dropped_of_indexes.insert(new.index.name.clone(), maxima);
        index.definition.throughput = old.definition.throughput;
        index.throughput_raised_ms = old.throughput_raised_ms;
        index.throughput_lowered_ms = old.throughput_lowered_ms;
        index.throughput_decreases = old.throughput_decreases;
        if new.warm != old.definition.warm {
            index.definition.warm = old.definition.warm;
            underway.warm_indexes.insert(new.index.name);
        }
    }
}
