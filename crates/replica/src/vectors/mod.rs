//! Vector search on a node. See `docs/internals/vectors.md`.

pub mod builder;
pub mod fan_out;
