//! Maps a statement to the equivalent operation.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_expression::Condition;
use meridian_expression::partiql::{Returning, Statement};
use meridian_model::{AttributeValue, Key, KeyNames};
use meridian_partition::Write;
use meridian_wire::ApiError;

use super::columns::Columns;
use super::{select, writes};
use crate::backend::Backend;
use crate::errors::{WriteFault, expression_error};
use crate::items::reads::Bounds;
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

/// The backend calls that execute a statement.
#[derive(Debug)]
pub enum Plan {
    /// One item by its key.
    SingleItem(ItemRead),
    /// Pages of the items of key ranges.
    Pages(Pages),
    Write(ItemWrite),
}

/// A GetItem whose item is returned only if it satisfies the filter.
#[derive(Debug)]
pub struct ItemRead {
    pub table: Arc<TableRecord>,
    pub key: Key,
    pub filter: Option<Condition>,
    pub columns: Columns,
}

/// Query, one for each value of the partition key, or Scan.
#[derive(Debug)]
pub struct Pages {
    pub table: Arc<TableRecord>,
    /// The index to read, or `None` for the table.
    pub index: Option<String>,
    /// The values of the first partition key attribute that are read, or `None` for a full scan.
    pub leading_keys: Option<Vec<AttributeValue>>,
    /// The ranges of encoded keys, in the order in which they are read; at least one.
    pub ranges: Vec<Bounds>,
    /// Whether each range is one of several keys that the statement lists.
    pub has_listed_keys: bool,
    /// Whether each range is read in descending key order.
    pub reverse: bool,
    pub filter: Option<Condition>,
    pub columns: Columns,
}

/// PutItem, UpdateItem, DeleteItem, or the ConditionCheck of a transaction.
#[derive(Debug)]
pub struct ItemWrite {
    pub table: Arc<TableRecord>,
    pub write: Write,
    /// The `RETURNING` clause.
    pub returning: Option<Returning>,
    /// Whether this is an INSERT, whose condition fails if the item already exists.
    pub inserts: bool,
}

/// Finds the table of a statement, and plans it.
pub fn plan(
    backend: &dyn Backend,
    statement: Statement,
    old_on_failure: bool,
    fencing_tokens: Option<&Tokens>,
) -> Result<Plan, WriteFault> {
    let table = table_lookup::serving_table(backend, statement.table(), fencing_tokens)?;
    plan_on(table, statement, old_on_failure)
}

/// Plans a statement on its table.
pub fn plan_on(
    table: Arc<TableRecord>,
    statement: Statement,
    old_on_failure: bool,
) -> Result<Plan, WriteFault> {
    match statement {
        Statement::Select(statement) => Ok(select::plan(table, statement)?),
        Statement::Insert(statement) => writes::insert(table, statement).map(Plan::Write),
        Statement::Update(statement) => {
            writes::update(table, statement, old_on_failure).map(Plan::Write)
        }
        Statement::Delete(statement) => {
            writes::delete(table, statement, old_on_failure).map(Plan::Write)
        }
        Statement::Exists(statement) => {
            writes::exists(table, statement, old_on_failure).map(Plan::Write)
        }
    }
}

/// Refuses a condition with paths into key attributes.
pub fn check_condition(condition: &Condition, keys: &dyn KeyNames) -> Result<(), ApiError> {
    condition.check_keys(keys).map_err(expression_error)
}
