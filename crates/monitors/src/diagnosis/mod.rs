//! Statistics of a node's recent item requests, for `admin top` and the console.

pub mod hot_keys;
pub mod requests;
pub mod window;
