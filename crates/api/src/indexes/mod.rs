//! Secondary indexes: their definitions, their updates, and reads from them.

pub(crate) mod index_definitions;
pub(crate) mod index_source;
pub(crate) mod index_updates;
pub mod search_condition;
pub mod vector_definitions;
