//! DynamoDB expressions: grammar, checks and evaluation.
//!
//! The lexer and the parser turn an expression into a syntax tree. `compile` resolves its names and
//! values into an `ast` tree, which is then evaluated once per item. The trees can also be built
//! directly, as the legacy parameters and PartiQL statements do.
//!
//! # Invariants
//!
//! - No input from a client or a peer causes a panic or a stack overflow.
//! - Every error uses DynamoDB's message; all messages are defined in `error`.
//! - A placeholder is stored once, however often it is used.
//! - Evaluation reads nothing but the item and the compiled expression.
//!
//! Tested beside the code, with DynamoDB's messages one by one and with properties over generated
//! expressions.

pub mod ast;
mod compile;
mod condition;
#[cfg(test)]
mod cost_tests;
mod error;
mod grammar;
mod key_condition;
pub mod partiql;
mod path;
mod path_tree;
mod placeholders;
mod projection;
mod source;
#[cfg(test)]
mod testing;
mod update;

pub use ast::{Comparator, Operand, Predicate, SetOperand, SetValue, UpdateAction};
pub use condition::{Condition, Steps};
pub use error::{
    ExpressionError, ExpressionKind, KeyConditionError, KeyUseError, PlaceholderError, Problem,
    UpdateError,
};
pub use grammar::reserved::is_reserved;
pub use key_condition::{KeyCondition, KeyConditionTerms, SortCondition};
pub use path::{Path, Step};
pub use placeholders::Placeholders;
pub use projection::Projection;
pub use source::ExpressionSource;
pub use update::{Update, Updated};
