//! What restores and their comparisons work with.

use crate::archive::Archive;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::table_keys::TableKeys;
use std::ops::Deref;
use std::sync::Arc;

/// Restores tables from the archive or a vault, and compares them with their sources.
pub struct Restores {
    pub archive: Arc<Archive>,
    pub table_keys: Arc<TableKeys>,
}

impl Deref for Restores {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.archive
    }
}
