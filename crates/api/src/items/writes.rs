//! What the operations that write one item share.

use std::sync::Arc;

use meridian_base::limits::ITEM_BYTES_MAX;
use meridian_control::region::TableRecord;
use meridian_control::table::TableDefinition;
use meridian_expression::{Condition, Update};
use meridian_model::{Item, Key, item_bytes, value_bytes};
use meridian_partition::{Action, Done, Refusal, Write, WriteOutcome};
use meridian_wire::shape::ATTRIBUTE_CHARACTERS_MAX;
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{
    backend as backend_error, expression, invalid, invalid_parameter, key as key_error,
};
use crate::indexes::index_definitions;

/// `ReturnValues`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReturnValues {
    /// NONE
    None,
    AllOld,
    UpdatedOld,
    AllNew,
    UpdatedNew,
}

impl ReturnValues {
    /// Takes the parameter out of a request.
    pub fn take(fields: &mut Fields) -> Self {
        match fields.take_text("ReturnValues").as_deref() {
            Some("ALL_OLD") => ReturnValues::AllOld,
            Some("UPDATED_OLD") => ReturnValues::UpdatedOld,
            Some("ALL_NEW") => ReturnValues::AllNew,
            Some("UPDATED_NEW") => ReturnValues::UpdatedNew,
            _ => ReturnValues::None,
        }
    }

    /// Takes the parameter of PutItem or DeleteItem; returns whether the old item is wanted.
    pub fn take_old(fields: &mut Fields) -> Result<bool, ApiError> {
        match ReturnValues::take(fields) {
            ReturnValues::None => Ok(false),
            ReturnValues::AllOld => Ok(true),
            ReturnValues::UpdatedOld | ReturnValues::AllNew | ReturnValues::UpdatedNew => {
                Err(invalid("ReturnValues can only be ALL_OLD or NONE"))
            }
        }
    }
}

/// Takes `ReturnValuesOnConditionCheckFailure`.
pub fn old_on_failure(fields: &mut Fields) -> bool {
    fields.take_text("ReturnValuesOnConditionCheckFailure").as_deref() == Some("ALL_OLD")
}

/// Refuses an item to put that is too large, or has a name that no request could write again.
pub fn check_put(item: &Item) -> Result<(), ApiError> {
    if item_bytes(item) > ITEM_BYTES_MAX {
        return Err(invalid("Item size has exceeded the maximum allowed size"));
    }
    if item.keys().any(|name| name.chars().count() > ATTRIBUTE_CHARACTERS_MAX) {
        return Err(invalid_parameter(format!(
            "The name of an attribute has more than {ATTRIBUTE_CHARACTERS_MAX} characters"
        )));
    }
    Ok(())
}

/// Validates an item and its condition against the schema of a table, and returns the item's key.
pub fn key_of_put(
    definition: &TableDefinition,
    item: &Item,
    condition: Option<&Condition>,
) -> Result<Key, ApiError> {
    let key = definition.key.key_of_item(item).map_err(key_error)?;
    if let Some(condition) = condition {
        condition.check_keys(&definition.key).map_err(expression)?;
    }
    index_definitions::check_item(definition, item)?;
    Ok(key)
}

/// Says what is wrong with an update of which a value alone is larger than any item: that is so
/// whether or not the value would be written, and before any condition.
pub fn check_update(action: &Action) -> Result<(), Refusal> {
    let (Action::Update(update) | Action::UpdateExisting(update)) = action else { return Ok(()) };
    if update.values().into_iter().any(|value| value_bytes(value) > ITEM_BYTES_MAX) {
        return Err(Refusal::UpdatedItemTooLarge);
    }
    Ok(())
}

/// What an update does: one that only takes away makes no item where there is none, one that does
/// nothing at all does.
pub fn update_action(update: Update) -> Action {
    if update.only_removes() { Action::UpdateExisting(update) } else { Action::Update(update) }
}

pub async fn write(
    backend: &dyn Backend,
    table: &Arc<TableRecord>,
    write: Write,
) -> Result<Done, ApiError> {
    write_with(backend, table, write, refused).await
}

pub fn refused(refusal: Refusal) -> ApiError {
    invalid(refusal.to_string())
}

/// Like [`write()`], with the caller's error for a refusal.
pub async fn write_with(
    backend: &dyn Backend,
    table: &Arc<TableRecord>,
    write: Write,
    refused: fn(Refusal) -> ApiError,
) -> Result<Done, ApiError> {
    check_update(&write.action).map_err(refused)?;
    match backend.write(table, write).await.map_err(backend_error)? {
        WriteOutcome::Done(done) => Ok(done),
        WriteOutcome::ConditionFailed { old, .. } => Err(ApiError::ConditionalCheckFailed(old)),
        WriteOutcome::Refused(refusal) => Err(refused(refusal)),
        WriteOutcome::Conflict => {
            Err(ApiError::TransactionConflict("Transaction is ongoing for the item".to_owned()))
        }
    }
}
