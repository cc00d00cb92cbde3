//! The legacy parameters that predate expressions, translated into the same trees.
//!
//! # Invariants
//!
//! - This module evaluates nothing. A legacy parameter becomes a predicate, update actions or key
//!   terms, which are sent to the leader like those of an expression.
//!
//! Tested by `tests/golden/legacy_*.txt`.

mod conditions;
mod updates;

pub use conditions::{key_in_filter_error, take_expected, take_filter, take_key_terms};
pub use updates::{refusal_error, take_updates};
