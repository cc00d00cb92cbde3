//! PartiQL statements: `SELECT`, `INSERT`, `UPDATE` and `DELETE` as DynamoDB accepts them.
//!
//! A statement is parsed into the same trees as expressions: paths, predicates and update actions. This module does not
//! know the table. The statement planner chooses the operation from the key schema.
//!
//! # Invariants
//!
//! - No text makes this module panic or recurse without bound.
//! - A `?` always represents a value, never a name or a part of a string.
//! - Conditions and updates pass the checks that expressions of a client pass.
//!
//! Source: AWS developer guide, "PartiQL for DynamoDB". Tested by `partiql/tests.rs`.

mod condition;
mod cursor;
mod error;
mod lexer;
mod literal;
mod path;
#[cfg(test)]
mod print;
mod statement;
#[cfg(test)]
mod tests;
mod update;

pub use error::{Malformed, StatementError};

use meridian_model::{AttributeValue, Item};

use crate::condition::Condition;
use crate::path::Path;

/// One statement, with its parameters substituted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Statement {
    /// `SELECT`
    Select(Select),
    /// `INSERT`
    Insert(Insert),
    /// `UPDATE`
    Update(Update),
    /// `DELETE`
    Delete(Delete),
    /// `EXISTS(SELECT ...)`, which is allowed only in transactions.
    Exists(Exists),
}

/// `SELECT columns FROM table.index WHERE condition ORDER BY order`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Select {
    /// The paths to return of each item; empty for the whole item (`*`).
    pub columns: Vec<Path>,
    pub table: String,
    pub index: Option<String>,
    /// The condition that items must satisfy.
    pub condition: Option<Condition>,
    pub order: Vec<Order>,
}

/// One attribute of `ORDER BY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The attribute as it is written.
    pub attribute: String,
    /// `DESC`
    pub descending: bool,
}

/// `INSERT INTO table VALUE item`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Insert {
    pub table: String,
    pub item: Item,
}

/// `UPDATE table SET ... REMOVE ... WHERE condition RETURNING returning`. The clauses may also follow the condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    pub table: String,
    pub update: crate::update::Update,
    /// Identifies the item, and may add conditions that it must satisfy.
    pub condition: Condition,
    /// The attributes to return.
    pub returning: Option<Returning>,
}

/// `DELETE FROM table WHERE condition RETURNING ALL OLD *`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    pub table: String,
    /// Identifies the item, and may add conditions that it must satisfy.
    pub condition: Condition,
    /// Whether to return the deleted item.
    pub returning_old: bool,
}

/// `EXISTS(SELECT * FROM table WHERE condition)`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exists {
    pub table: String,
    /// Identifies the item, and may add conditions that it must satisfy.
    pub condition: Condition,
}

/// The attributes that an `UPDATE` returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Returning {
    /// `ALL OLD *`
    AllOld,
    /// `MODIFIED OLD *`
    ModifiedOld,
    /// `ALL NEW *`
    AllNew,
    /// `MODIFIED NEW *`
    ModifiedNew,
}

impl Statement {
    /// Parses a statement; `parameters` replace its question marks, in order.
    pub fn parse(text: &str, parameters: &[AttributeValue]) -> Result<Self, StatementError> {
        statement::parse(text, parameters)
    }

    /// The name of the table.
    pub fn table(&self) -> &str {
        match self {
            Statement::Select(select) => &select.table,
            Statement::Insert(insert) => &insert.table,
            Statement::Update(update) => &update.table,
            Statement::Delete(delete) => &delete.table,
            Statement::Exists(exists) => &exists.table,
        }
    }

    /// Whether the statement is a read. `EXISTS` is not, because it belongs to write transactions.
    pub fn reads(&self) -> bool {
        match self {
            Statement::Select(_) => true,
            Statement::Insert(_)
            | Statement::Update(_)
            | Statement::Delete(_)
            | Statement::Exists(_) => false,
        }
    }
}
