//! Encryption at rest: the node's data keys, the key of each table, and the encryption of older files.

pub(crate) mod data_keys;
pub(crate) mod rewrite;
