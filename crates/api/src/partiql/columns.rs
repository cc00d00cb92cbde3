//! The columns that a `SELECT` returns.
//!
//! As in PartiQL, a column is named after the last step of its path: `a.b` is returned as `b`. A path that ends in a
//! list index is named after its position in the column list: `_1`, `_2`.
//!
//! Tested by `tests/golden/partiql_select.txt`.

use meridian_expression::{Path, Step};
use meridian_model::{Item, KeyNames};
use meridian_wire::ApiError;

use crate::errors::validation_error;

/// How many columns may contain one value, which bounds the size of a row.
const COPIES_MAX: usize = 4;

/// The named columns. An empty list selects all attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Columns(Vec<(String, Path)>);

impl Columns {
    /// Names the columns. Refuses duplicate names and paths into key attributes.
    pub fn new(paths: Vec<Path>, keys: &dyn KeyNames) -> Result<Self, ApiError> {
        let mut columns: Vec<(String, Path)> = Vec::with_capacity(paths.len());
        for (path, position) in paths.into_iter().zip(1..) {
            if !path.steps.is_empty() && keys.contains(&path.attribute) {
                return Err(validation_error(format!(
                    "Key attributes must be scalars; list random access '[]' and map lookup '.' \
                     are not allowed: Key: {}",
                    path.attribute
                )));
            }
            let name = name(&path, position);
            if columns.iter().any(|(known, _)| *known == name) {
                return Err(validation_error(format!(
                    "Two columns of the statement are named {name}"
                )));
            }
            columns.push((name, path));
        }
        for (_, path) in &columns {
            let covers = |other: &Path| {
                other.attribute == path.attribute && path.steps.starts_with(&other.steps)
            };
            if columns.iter().filter(|(_, other)| covers(other)).count() > COPIES_MAX {
                return Err(validation_error(format!(
                    "More than {COPIES_MAX} columns of the statement contain the document path {path}"
                )));
            }
        }
        Ok(Columns(columns))
    }

    /// The top-level attributes that the columns read. Empty for `SELECT *`.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(_, path)| &*path.attribute)
    }

    /// Projects an item onto the columns.
    pub fn project(&self, item: Item) -> Item {
        if self.0.is_empty() {
            return item;
        }
        let shown = self.0.iter().filter_map(|(name, path)| {
            path.resolve(&item).map(|value| (name.clone(), value.clone()))
        });
        shown.collect()
    }
}

fn name(path: &Path, position: usize) -> String {
    match path.steps.last() {
        None => path.attribute.to_string(),
        Some(Step::Key(key)) => key.to_string(),
        Some(Step::Index(_)) => format!("_{position}"),
    }
}
