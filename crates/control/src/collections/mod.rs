//! Copy-on-write collections, which make the state of a control group cheap to copy and to compare.

pub mod shared;
pub mod shared_map;
pub mod table_map;
