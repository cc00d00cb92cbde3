//! Vector search on a node. See `docs/internals/partition.md#vector-indexes`.

pub mod builder;
pub mod fan_out;
