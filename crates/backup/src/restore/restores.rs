//! The dependencies of restores and comparisons.

use crate::archive::Archive;
use meridian_replica::partitions::table_keys::TableKeys;
use std::sync::Arc;

/// Restores tables from the archive or a vault, and compares them with their sources.
pub struct Restores {
    pub archive: Arc<Archive>,
    pub table_keys: Arc<TableKeys>,
}
