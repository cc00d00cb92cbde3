//! The state that the operations on regions share.

use crate::control_groups::open::ControlGroups;
use crate::nodes::membership::Membership;
use meridian_replica::context::NodeContext;
use meridian_replication::context::Replication;
use std::sync::Arc;

/// Executes the operations that change the set of regions.
pub struct RegionOperations {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) groups: Arc<ControlGroups>,
    pub(crate) replication: Arc<Replication>,
}

impl RegionOperations {
    pub fn new(membership: Arc<Membership>) -> Self {
        let groups = Arc::clone(&membership.groups);
        RegionOperations {
            node: Arc::clone(&groups.node),
            replication: Arc::clone(&groups.replication),
            groups,
            membership,
        }
    }
}
