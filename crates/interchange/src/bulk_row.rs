//! The fields of a bulk put's row, in any input format.
//!
//! Tested by `source/condition_tests.rs`.

use crate::rows::{RowCondition, RowError, RowResult};
use meridian_model::Item;
use std::collections::BTreeMap;

const FIELDS: [&str; 4] =
    ["Item", "ConditionExpression", "ExpressionAttributeNames", "ExpressionAttributeValues"];

/// The value of a field in one format. The conversions return `None` for a value of another type.
pub trait Field {
    fn is_null(&self) -> bool;
    fn into_text(self) -> Option<String>;
    fn into_texts(self) -> Option<BTreeMap<String, String>>;
    fn into_item(self) -> Option<Result<Item, String>>;
}

/// The values of [`FIELDS`].
pub struct BulkRow<F>([Option<F>; 4]);

impl<F: Field> BulkRow<F> {
    pub fn new() -> Self {
        BulkRow([None, None, None, None])
    }

    /// Sets a field. An unknown field stops the reading of the object, because it may be a misspelled condition.
    pub fn set(&mut self, name: &str, value: F) -> Result<(), RowError> {
        let Some((_, slot)) = FIELDS.iter().zip(&mut self.0).find(|(known, _)| **known == name)
        else {
            return Err(RowError::Malformed(format!(
                "Unknown field {name:.255}; expected {}",
                FIELDS.join(", ")
            )));
        };
        match slot.replace(value) {
            Some(_) => Err(RowError::Malformed(format!("The field {name} occurs twice"))),
            None => Ok(()),
        }
    }

    pub fn finish(self) -> RowResult {
        let [item, expression, names, values] =
            self.0.map(|field| field.filter(|it| !it.is_null()));
        let invalid = |text: &str| RowError::Invalid(text.to_owned());
        let item = item
            .and_then(F::into_item)
            .ok_or_else(|| invalid("Item must be a map of attributes"))?;
        let expression =
            expression.map(|it| it.into_text().ok_or("ConditionExpression must be a string"));
        let names = names
            .map(|it| it.into_texts().ok_or("ExpressionAttributeNames must be a map of strings"));
        let values = values.map(|it| {
            let values =
                it.into_item().ok_or_else(|| invalid("ExpressionAttributeValues must be a map"))?;
            values.map_err(|reason| {
                RowError::Invalid(format!("Invalid ExpressionAttributeValues: {reason}"))
            })
        });
        let condition = RowCondition {
            expression: expression.transpose().map_err(invalid)?,
            names: names.transpose().map_err(invalid)?,
            values: values.transpose()?,
        };
        Ok((item.map_err(RowError::Invalid)?, condition))
    }
}
