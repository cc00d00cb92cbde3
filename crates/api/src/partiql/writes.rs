//! Plans `INSERT`, `UPDATE` and `DELETE`, and `EXISTS` of a transaction.
//!
//! # Invariants
//!
//! - The `WHERE` of a write has an equality for each key attribute; the rest of it is the write's
//!   condition.
//! - INSERT never replaces an item, UPDATE never creates one, and DELETE of a missing item
//!   succeeds.
//!
//! Tested by `partiql/tests.rs` and the golden transcripts.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_expression::partiql::{Delete, Exists, Insert, Returning, Update};
use meridian_expression::{Condition, Path, Predicate};
use meridian_model::{Key, KeySchema};
use meridian_partition::{Action, Returns, Write};

use super::plan::{ItemWrite, check_condition};
use super::terms::Terms;
use crate::errors::{WriteFault, expression_error, validation_error};
use crate::indexes::index_definitions;
use crate::items::writes::check_put;

/// Plans an INSERT as a put on the condition that the item does not exist.
pub fn insert(table: Arc<TableRecord>, statement: Insert) -> Result<ItemWrite, WriteFault> {
    let item = statement.item;
    check_put(&item)?;
    let schema = &table.definition.key;
    let key = schema.key_of_item(&item)?;
    index_definitions::check_item(&table.definition, &item)?;
    let condition = Some(Condition::new(Predicate::NotExists(partition_key(schema))));
    let write =
        Write { key, action: Action::Put(item.into()), condition, returns: Returns::default() };
    Ok(ItemWrite { table, write, returning: None, inserts: true })
}

/// Plans an UPDATE, which requires the item to exist.
pub fn update(
    table: Arc<TableRecord>,
    statement: Update,
    old_on_failure: bool,
) -> Result<ItemWrite, WriteFault> {
    let schema = &table.definition.key;
    let (key, rest) = split_key(&statement.condition, schema)?;
    statement.update.check_keys(schema).map_err(expression_error)?;
    let condition = exists_and(schema, rest);
    let returning = statement.returning;
    let returns = Returns {
        old: matches!(returning, Some(Returning::AllOld | Returning::ModifiedOld)),
        new: matches!(returning, Some(Returning::AllNew | Returning::ModifiedNew)),
        old_on_failure,
    };
    let write = Write { key, action: Action::Update(statement.update), condition, returns };
    Ok(ItemWrite { table, write, returning, inserts: false })
}

/// Plans a DELETE. A missing item satisfies any condition, and nothing is deleted.
pub fn delete(
    table: Arc<TableRecord>,
    statement: Delete,
    old_on_failure: bool,
) -> Result<ItemWrite, WriteFault> {
    let schema = &table.definition.key;
    let (key, rest) = split_key(&statement.condition, schema)?;
    let absent = || Predicate::NotExists(partition_key(schema));
    let condition = rest.map(|rest| Condition::new(Predicate::Or(vec![absent(), rest])));
    let returns = Returns { old: statement.returning_old, new: false, old_on_failure };
    let returning = statement.returning_old.then_some(Returning::AllOld);
    let write = Write { key, action: Action::Delete, condition, returns };
    Ok(ItemWrite { table, write, returning, inserts: false })
}

/// Plans an EXISTS as a condition check that requires the item to exist.
pub fn exists(
    table: Arc<TableRecord>,
    statement: Exists,
    old_on_failure: bool,
) -> Result<ItemWrite, WriteFault> {
    let schema = &table.definition.key;
    let (key, rest) = split_key(&statement.condition, schema)?;
    let condition = exists_and(schema, rest);
    let returns = Returns { old_on_failure, ..Returns::default() };
    let write = Write { key, action: Action::Check, condition, returns };
    Ok(ItemWrite { table, write, returning: None, inserts: false })
}

/// Splits a condition into the key of one item and the rest.
fn split_key(
    condition: &Condition,
    schema: &KeySchema,
) -> Result<(Key, Option<Predicate>), WriteFault> {
    check_condition(condition, schema)?;
    let mut terms = Terms::of(Some(condition));
    let key = terms.take_key(schema).ok_or_else(|| {
        validation_error("Where clause does not contain a mandatory equality on all key attributes")
    })?;
    let key = schema.parse_key(&key)?;
    Ok((key, terms.rest()))
}

/// The condition that the item exists and satisfies `rest`.
fn exists_and(schema: &KeySchema, rest: Option<Predicate>) -> Option<Condition> {
    let parts = std::iter::once(Predicate::Exists(partition_key(schema))).chain(rest).collect();
    Predicate::all(parts).map(Condition::new)
}

/// The path of the partition key. Every item has this attribute, so it serves to test whether the item exists.
fn partition_key(schema: &KeySchema) -> Path {
    Path::new(schema.partition.name.clone())
}
