//! What the loads of a table's partitions share on a node.

use crate::objects::Objects;
use meridian_archive::RestorePart;
use std::sync::Arc;
use tokio::sync::OnceCell;

pub(crate) struct LoadedSource {
    pub objects: Arc<Objects>,
    /// All partitions of the source. Finding them reads objects that grow with the table.
    pub parts: OnceCell<Vec<RestorePart>>,
}
