//! Converts a parsed Ion value to the row of a bulk put.

use super::item;
use super::value::{Data, Value};
use crate::bulk_row::{BulkRow, Field};
use crate::rows::{RowError, RowResult};
use meridian_model::Item;
use std::collections::BTreeMap;

pub fn read(value: Value) -> RowResult {
    let fields = match value.data {
        Data::Struct(fields) => fields,
        Data::Invalid(reason) => return Err(RowError::Invalid(reason)),
        _ => return Err(RowError::Malformed("The value is not a struct".to_owned())),
    };
    let mut row = BulkRow::new();
    fields.into_iter().try_for_each(|(name, value)| row.set(&name, value.data))?;
    row.finish()
}

impl Field for Data {
    fn is_null(&self) -> bool {
        matches!(self, Data::Null)
    }

    fn into_text(self) -> Option<String> {
        if let Data::Text(text) = self { Some(text) } else { None }
    }

    fn into_texts(self) -> Option<BTreeMap<String, String>> {
        let Data::Struct(fields) = self else { return None };
        fields.into_iter().map(|(name, value)| Some((name, value.data.into_text()?))).collect()
    }

    fn into_item(self) -> Option<Result<Item, String>> {
        if let Data::Struct(fields) = self { Some(item::map(fields, 1)) } else { None }
    }
}
