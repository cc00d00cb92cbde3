//! PartiQL statements, planned onto the operations.
//!
//! A statement is parsed into trees without reference to a table, and then planned using the
//! table's key: one item by key, pages of key ranges, or one conditional write. A plan contains the
//! backend calls that the equivalent operation would make, so a statement can do nothing that an
//! operation could not. The plan of a write is one member of a transaction.
//!
//! # Invariants
//!
//! - Everything is checked before anything is read or written.
//! - A write names one item by its whole key.
//!
//! Tested by `partiql/tests.rs`, `tests/golden/partiql*.txt` and `api_tests/partiql.rs` of `meridian-node`.

mod columns;
mod one;
mod pages;
mod plan;
mod select;
mod terms;
#[cfg(test)]
mod tests;
mod token;
mod writes;

pub use one::{Outcome, SingleItem, run_single_item};
pub use pages::{Start, run_pages};
pub use plan::{ItemRead, ItemWrite, Plan, plan};
pub use token::{Fingerprint, token_mismatch_error};

use meridian_expression::partiql::{Statement, StatementError};
use meridian_model::AttributeValue;
use meridian_wire::{ApiError, Fields, Wording};

use crate::backend::Consistency;
use crate::errors::validation_error;
use crate::items::{reads, writes as item_writes};

/// An unparsed statement with its parameters.
#[derive(Debug)]
pub struct Request {
    pub text: String,
    /// The values of the `?` placeholders.
    pub parameters: Vec<AttributeValue>,
    pub consistency: Consistency,
    /// Whether a failed condition returns the item.
    pub old_on_failure: bool,
}

impl Request {
    /// Takes a statement and its options from a request.
    pub fn take(fields: &mut Fields) -> Result<Self, ApiError> {
        let parameters = fields.take_list("Parameters").unwrap_or_default();
        let parameters = parameters.into_iter().map(|node| node.into_value());
        // A transaction has no `ConsistentRead` member, and always reads strongly.
        let consistency = match fields.shape_has_member("ConsistentRead") {
            true => reads::take_consistency(fields),
            false => Consistency::Strong,
        };
        Ok(Request {
            consistency,
            text: fields.take_text("Statement").unwrap_or_default(),
            parameters: parameters
                .map(|value| value.validate(Wording::Current))
                .collect::<Result<_, _>>()?,
            old_on_failure: item_writes::take_old_on_failure(fields),
        })
    }

    /// Parses a statement outside a transaction.
    pub fn statement(&self) -> Result<Statement, ApiError> {
        match self.parse_in_transaction()? {
            Statement::Exists(_) => {
                let alone = "EXISTS outside a transaction".to_owned();
                Err(validation_error(StatementError::Unsupported(alone).to_string()))
            }
            statement => Ok(statement),
        }
    }

    /// Parses a statement of a transaction.
    pub fn parse_in_transaction(&self) -> Result<Statement, ApiError> {
        Statement::parse(&self.text, &self.parameters)
            .map_err(|error| validation_error(error.to_string()))
    }
}
