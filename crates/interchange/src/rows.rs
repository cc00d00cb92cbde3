//! The rows of an imported object: items, or errors in their place.

use meridian_model::{Item, item_bytes};
use std::collections::BTreeMap;

/// Longest row, bytes. An item of 400 KB can have 27.5 MB: sets of numbers that count two bytes each and
/// have 132 characters, since numbers are written without an exponent.
pub const ROW_BYTES_MAX: usize = 32 * 1024 * 1024;

pub type RowResult = Result<(Item, RowCondition), RowError>;

pub fn unconditional(item: Item) -> (Item, RowCondition) {
    (item, RowCondition::default())
}

pub fn too_long() -> String {
    format!("The row is longer than {ROW_BYTES_MAX} bytes")
}

/// What is wrong with a row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// The object cannot be read from here on.
    #[error("{0}")]
    Malformed(String),
    /// This row is no item; the next one may be.
    #[error("{0}")]
    Invalid(String),
}

impl RowError {
    /// True when nothing of the object is read after it.
    pub fn ends_object(&self) -> bool {
        match self {
            RowError::Malformed(_) => true,
            RowError::Invalid(_) => false,
        }
    }
}

/// One row of an object.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    /// Its place among the object's rows, from 0.
    pub index: u64,
    pub item: Result<Item, RowError>,
    pub condition: RowCondition,
}

/// The uncompiled condition of a row. It is empty in an import.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RowCondition {
    pub expression: Option<String>,
    pub names: Option<BTreeMap<String, String>>,
    pub values: Option<Item>,
}

impl RowCondition {
    pub fn bytes(&self) -> usize {
        let names = self.names.iter().flatten().flat_map(|(placeholder, name)| [placeholder, name]);
        let text_bytes: usize = names.chain(&self.expression).map(String::len).sum();
        text_bytes + self.values.as_ref().map_or(0, item_bytes)
    }
}
