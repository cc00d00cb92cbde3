//! The context that the parts of replication share.

use crate::regions::Regions;
use meridian_replica::context::NodeContext;
use std::sync::Arc;

/// This node's context and its view of the regions.
pub struct Replication {
    pub node: Arc<NodeContext>,
    pub regions: Arc<Regions>,
}
