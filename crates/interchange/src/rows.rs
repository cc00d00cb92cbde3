//! The rows of an imported object: items, or errors in their place.

use meridian_model::{Item, item_bytes};
use std::collections::BTreeMap;

/// The maximum length of a row. An item of 400 KB can take 27.5 MB: a number in a set can count as two bytes and yet
/// have 132 characters, because numbers are written without an exponent.
pub const ROW_BYTES_MAX: usize = 32 * 1024 * 1024;

pub type RowResult = Result<(Item, RowCondition), RowError>;

pub fn without_condition(item: Item) -> (Item, RowCondition) {
    (item, RowCondition::default())
}

pub fn row_too_long_message() -> String {
    format!("The row is longer than {ROW_BYTES_MAX} bytes")
}

/// What is wrong with a row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// The rest of the object cannot be read.
    #[error("{0}")]
    Malformed(String),
    /// This row is not a valid item, but the following rows can still be read.
    #[error("{0}")]
    Invalid(String),
}

impl RowError {
    /// Whether this error stops the reading of the object.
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
    /// The row's index in the object, from 0.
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
