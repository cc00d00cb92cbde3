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
    RequestError, expression_error, invalid_parameter_error, key_error, validation_error,
};
use crate::indexes::index_definitions;
use meridian_routing::fencing::Tokens;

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
                Err(validation_error("ReturnValues can only be ALL_OLD or NONE"))
            }
        }
    }
}

/// Takes `ReturnValuesOnConditionCheckFailure`.
pub fn take_old_on_failure(fields: &mut Fields) -> bool {
    fields.take_text("ReturnValuesOnConditionCheckFailure").as_deref() == Some("ALL_OLD")
}

/// Refuses an item that is too large, or has an attribute name that is too long for later requests to use.
pub fn check_put(item: &Item) -> Result<(), ApiError> {
    if item_bytes(item) > ITEM_BYTES_MAX {
        return Err(validation_error("Item size has exceeded the maximum allowed size"));
    }
    if item.keys().any(|name| name.chars().count() > ATTRIBUTE_CHARACTERS_MAX) {
        return Err(invalid_parameter_error(format!(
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
        condition.check_keys(&definition.key).map_err(expression_error)?;
    }
    index_definitions::check_item(definition, item)?;
    Ok(key)
}

/// Refuses an update with a value that exceeds the maximum item size. The check precedes the condition, and applies
/// even if the value would not be written.
pub fn check_update(action: &Action) -> Result<(), Refusal> {
    let (Action::Update(update) | Action::UpdateExisting(update)) = action else { return Ok(()) };
    if update.values().into_iter().any(|value| value_bytes(value) > ITEM_BYTES_MAX) {
        return Err(Refusal::UpdatedItemTooLarge);
    }
    Ok(())
}

/// Chooses the action for an update. An update that only removes attributes does not create a missing item, but an
/// empty update does.
pub fn update_action(update: Update) -> Action {
    if update.only_removes() { Action::UpdateExisting(update) } else { Action::Update(update) }
}

pub async fn write(
    backend: &dyn Backend,
    table: &Arc<TableRecord>,
    write: Write,
    fencing_tokens: Option<&Tokens>,
) -> Result<Done, RequestError> {
    write_with(backend, table, write, refusal_error, fencing_tokens).await
}

pub fn refusal_error(refusal: Refusal) -> ApiError {
    validation_error(refusal.to_string())
}

/// Like [`write()`], with the caller's error for a refusal.
pub async fn write_with(
    backend: &dyn Backend,
    table: &Arc<TableRecord>,
    write: Write,
    to_error: fn(Refusal) -> ApiError,
    fencing_tokens: Option<&Tokens>,
) -> Result<Done, RequestError> {
    check_update(&write.action).map_err(to_error)?;
    match backend.write(table, write, fencing_tokens).await? {
        WriteOutcome::Done(done) => Ok(done),
        WriteOutcome::ConditionFailed { old, .. } => {
            Err(ApiError::ConditionalCheckFailed(old).into())
        }
        WriteOutcome::Refused(refusal) => Err(to_error(refusal).into()),
        WriteOutcome::Conflict => {
            Err(ApiError::TransactionConflict("Transaction is ongoing for the item".to_owned())
                .into())
        }
    }
}
