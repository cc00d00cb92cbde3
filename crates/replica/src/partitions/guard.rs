//! The conditions that a client's request must still meet at the moment when its partition's leader evaluates it.

use crate::notices::NoticeStore;
use crate::partitions::handover_fence::FenceGuard;
use crate::refused::Refused;
use meridian_raft::rt;
use std::sync::Arc;

pub struct Guard {
    /// For a request with fencing tokens.
    pub fence: Option<FenceGuard>,
    /// For a write: the notices, and when it reached this node.
    pub queued: Option<(Arc<NoticeStore>, rt::Instant)>,
}

impl Guard {
    /// `leading` is the term in which the replica leads now.
    pub fn check(&self, leading: Option<u64>) -> Result<(), Refused> {
        if self.queued.as_ref().is_some_and(|(notices, arrived)| notices.may_be_overdue(*arrived)) {
            // The node that has the client's request knows its age, and retries it only if it is recent.
            return Err(Refused::Retry);
        }
        self.fence.as_ref().map_or(Ok(()), |fence| fence.check(leading))
    }
}
