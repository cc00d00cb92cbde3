//! ConsumedCapacity: computes and reports what a request costs.
//!
//! # Invariants
//!
//! - Items are rounded individually, and a Query or Scan page as a whole; a missing item still
//!   costs one unit.
//! - Conditions, filters and projections do not reduce the cost.
//!
//! Source: AWS developer guide, "DynamoDB read and write operations". Tested below.

use std::collections::BTreeMap;

use meridian_control::region::TableRecord;
use meridian_model::IndexedVectors;
use meridian_partition::{Done, GetOutcome, Page, WriteOutcome};
use meridian_wire::Fields;
use meridian_wire::json::{Array, Object};

use crate::backend::Consistency;

const READ_UNIT_BYTES: usize = 4096;
pub const WRITE_UNIT_BYTES: usize = 1024;

/// `ReturnConsumedCapacity`: the level of detail at which a response reports consumed capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReturnCapacity {
    /// NONE
    None,
    Total,
    Indexes,
}

impl ReturnCapacity {
    /// Takes the parameter out of a request.
    pub fn take(fields: &mut Fields) -> Self {
        match fields.take_text("ReturnConsumedCapacity").as_deref() {
            Some("TOTAL") => ReturnCapacity::Total,
            Some("INDEXES") => ReturnCapacity::Indexes,
            _ => ReturnCapacity::None,
        }
    }

    /// The units of reading an item. They are zero if they are not reported, which avoids decoding its vectors.
    pub fn item_units(
        self,
        table: &TableRecord,
        found: &GetOutcome,
        consistency: Consistency,
    ) -> f64 {
        if self == ReturnCapacity::None { 0.0 } else { item_read_units(table, found, consistency) }
    }

    /// The vector attributes whose sizes a page must measure to report its capacity.
    pub fn vectors(self, table: &TableRecord) -> IndexedVectors {
        if self == ReturnCapacity::None {
            IndexedVectors::default()
        } else {
            table.indexed_vectors()
        }
    }

    /// Writes `ConsumedCapacity` for a response about one table.
    pub fn write(self, response: &mut Object<'_>, table: &str, units: &Consumed) {
        if self != ReturnCapacity::None {
            self.write_one(response.key("ConsumedCapacity"), table, units);
        }
    }

    /// Writes `ConsumedCapacity` for a response about several tables.
    pub fn write_list(self, response: &mut Object<'_>, tables: &[(String, Consumed)]) {
        if self == ReturnCapacity::None {
            return;
        }
        let mut list = Array::open(response.key("ConsumedCapacity"));
        for (table, units) in tables {
            self.write_one(list.element(), table, units);
        }
        list.close();
    }

    /// Writes `ConsumedCapacity` for a transaction, which also reports each value as read or write units.
    pub fn write_transaction_list(
        self,
        response: &mut Object<'_>,
        tables: &[(String, Consumed)],
        kind: Units,
    ) {
        if self == ReturnCapacity::None {
            return;
        }
        let mut list = Array::open(response.key("ConsumedCapacity"));
        for (table, units) in tables {
            self.write_of(list.element(), table, units, Some(kind));
        }
        list.close();
    }

    fn write_one(self, out: &mut Vec<u8>, table: &str, units: &Consumed) {
        self.write_of(out, table, units, None);
    }

    fn write_of(self, out: &mut Vec<u8>, table: &str, units: &Consumed, kind: Option<Units>) {
        let mut object = Object::open(out);
        let indexes = units.local.values().chain(units.global.values()).sum::<f64>();
        let all = units.table + indexes;
        object.decimal("CapacityUnits", all);
        if self == ReturnCapacity::Indexes {
            write_indexes(&mut object, "GlobalSecondaryIndexes", &units.global, kind);
            write_indexes(&mut object, "LocalSecondaryIndexes", &units.local, kind);
        }
        write_typed_units(&mut object, Units::Read, all, kind);
        if self == ReturnCapacity::Indexes {
            write_capacity(&mut object, "Table", units.table, kind);
        }
        object.text("TableName", table);
        if self == ReturnCapacity::Indexes && !units.vector.is_empty() {
            let mut indexes = Object::open(object.key("VectorIndexes"));
            for (name, bytes) in &units.vector {
                let mut index = Object::open(indexes.key(name));
                index.decimal("VectorWriteRequestBytes", *bytes);
                index.close();
            }
            indexes.close();
        }
        write_typed_units(&mut object, Units::Write, all, kind);
        object.close();
    }
}

/// The kind of capacity units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Units {
    /// `ReadCapacityUnits`
    Read,
    /// `WriteCapacityUnits`
    Write,
}

fn write_typed_units(object: &mut Object<'_>, which: Units, units: f64, kind: Option<Units>) {
    if kind == Some(which) {
        let name = match which {
            Units::Read => "ReadCapacityUnits",
            Units::Write => "WriteCapacityUnits",
        };
        object.decimal(name, units);
    }
}

fn write_indexes(
    object: &mut Object<'_>,
    name: &str,
    units: &BTreeMap<String, f64>,
    kind: Option<Units>,
) {
    if units.is_empty() {
        return;
    }
    let mut indexes = Object::open(object.key(name));
    for (name, units) in units {
        write_capacity(&mut indexes, name, *units, kind);
    }
    indexes.close();
}

fn write_capacity(object: &mut Object<'_>, name: &str, units: f64, kind: Option<Units>) {
    let mut part = Object::open(object.key(name));
    part.decimal("CapacityUnits", units);
    write_typed_units(&mut part, Units::Read, units, kind);
    write_typed_units(&mut part, Units::Write, units, kind);
    part.close();
}

/// The capacity that a request consumed on the table and on each index.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Consumed {
    /// Units of the table.
    pub table: f64,
    /// Units of local indexes, by name.
    pub local: BTreeMap<String, f64>,
    /// Units of global indexes, by name.
    pub global: BTreeMap<String, f64>,
    /// `VectorWriteRequestBytes` of vector indexes, by name. A transaction does not double them.
    pub vector: BTreeMap<String, f64>,
}

impl Consumed {
    /// The capacity consumed by an applied write.
    pub fn of_write(table: &TableRecord, done: &Done) -> Self {
        let local = table.definition.local_indexes.iter().map(|index| index.name.clone());
        let local = local.zip(done.local_units.iter().copied());
        let global = |is_vector: bool| {
            nonzero_units(done.global_units.iter().filter_map(|(id, units)| {
                let index = &table.indexes.iter().find(|index| index.id == *id)?.definition.index;
                (index.is_vector() == is_vector).then(|| (index.name.clone(), *units))
            }))
        };
        Consumed {
            table: write_units(done.old_bytes, done.new_bytes),
            local: nonzero_units(local),
            global: global(false),
            vector: global(true),
        }
    }

    /// The capacity consumed by a write with any outcome. A failed condition or a conflict costs one unit.
    pub fn of_outcome(table: &TableRecord, outcome: &WriteOutcome) -> Self {
        match outcome {
            WriteOutcome::Done(done) => Consumed::of_write(table, done),
            WriteOutcome::ConditionFailed { .. } | WriteOutcome::Conflict => Consumed::from(1.0),
            WriteOutcome::Refused(_) => Consumed::default(),
        }
    }

    /// The cost of a page of a table, a local index included, or of a global index.
    pub fn of_page(global: Option<&str>, page: &Page, consistency: Consistency) -> Self {
        let units = read_units(page.capacity_bytes(), consistency);
        match global {
            None => Consumed::from(units + block_units(page.fetched, consistency)),
            Some(name) => {
                let global = BTreeMap::from([(name.to_owned(), units)]);
                Consumed { global, ..Consumed::default() }
            }
        }
    }

    /// Multiplies the units of the table and of its local and global indexes.
    pub fn scale(&mut self, factor: f64) {
        self.table *= factor;
        let indexes = self.local.values_mut().chain(self.global.values_mut());
        indexes.for_each(|units| *units *= factor);
    }

    pub fn add(&mut self, other: Consumed) {
        self.table += other.table;
        let by_index = [
            (&mut self.local, other.local),
            (&mut self.global, other.global),
            (&mut self.vector, other.vector),
        ];
        for (own, other) in by_index {
            for (name, units) in other {
                *own.entry(name).or_default() += units;
            }
        }
    }
}

/// The indexes that consumed capacity.
fn nonzero_units(units: impl Iterator<Item = (String, u32)>) -> BTreeMap<String, f64> {
    units.filter(|(_, units)| *units > 0).map(|(name, units)| (name, f64::from(units))).collect()
}

impl From<f64> for Consumed {
    fn from(table: f64) -> Self {
        Consumed { table, ..Consumed::default() }
    }
}

/// Returns the units of a single read of `bytes`.
pub fn read_units(bytes: usize, consistency: Consistency) -> f64 {
    for_consistency(rounded_units(bytes, READ_UNIT_BYTES), consistency)
}

/// Returns the units of reading one item of a table.
pub fn item_read_units(table: &TableRecord, found: &GetOutcome, consistency: Consistency) -> f64 {
    let vectors = table.indexed_vectors();
    // An item that cannot be decoded fails the request when its response is written.
    let item = found
        .item
        .as_ref()
        .filter(|_| !vectors.is_empty())
        .and_then(|it| it.clone().into_item().ok());
    let bytes = item.map_or(found.bytes, |item| vectors.capacity_bytes(&item, found.bytes));
    read_units(bytes, consistency)
}

/// Returns the units of writing one item, based on the larger of its old and new sizes.
fn write_units(old_bytes: usize, new_bytes: usize) -> f64 {
    rounded_units(old_bytes.max(new_bytes), WRITE_UNIT_BYTES)
}

/// Returns the units of reading a number of 4 KB blocks.
pub fn block_units(blocks: u32, consistency: Consistency) -> f64 {
    for_consistency(f64::from(blocks), consistency)
}

fn for_consistency(strong_units: f64, consistency: Consistency) -> f64 {
    match consistency {
        Consistency::Strong => strong_units,
        Consistency::Eventual => strong_units / 2.0,
    }
}

fn rounded_units(bytes: usize, unit: usize) -> f64 {
    let units = u32::try_from(bytes.div_ceil(unit).max(1)).unwrap_or(u32::MAX);
    f64::from(units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_rounded_up() {
        for (bytes, strong) in [(0, 1.0), (1, 1.0), (4096, 1.0), (4097, 2.0), (409_600, 100.0)] {
            assert_eq!(read_units(bytes, Consistency::Strong), strong);
            assert_eq!(read_units(bytes, Consistency::Eventual), strong / 2.0);
        }
        for (old, new, units) in [(0, 0, 1.0), (0, 1024, 1.0), (1025, 10, 2.0), (10, 4097, 5.0)] {
            assert_eq!(write_units(old, new), units);
        }
    }
}
