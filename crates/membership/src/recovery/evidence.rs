//! Decides whether a start mark that a peer has stored proves that this node's data directory was rolled back.
//!
//! Tested by `cluster_tests/recovery/rollback.rs` of `meridian-node`.

use crate::recovery::start_counter::StartCounter;
use meridian_base::NodeId;
use meridian_replica::identity::IdentityFile;
use meridian_runtime as rt;
use meridian_transport::{StartMark, Starts};
use std::sync::Arc;

/// Whether the directory must contain every vote and entry of its node. That does not apply to an empty directory, or
/// to one whose log is known to be lost, because it votes in no group that still relies on it.
pub fn must_be_complete(identity: &IdentityFile, starts: &StartCounter) -> bool {
    starts.own_mark().is_some()
        && identity.is_log_created()
        && identity.cluster().is_some()
        && identity.log_loss_id().is_none()
}

/// The evidence of a rollback, if it forbids the node to vote.
pub fn rollback_evidence(identity: &IdentityFile, starts: &StartCounter) -> Option<String> {
    starts.rollback_evidence().filter(|_| must_be_complete(identity, starts))
}

/// Records a peer's start mark that this directory lacks as evidence of a rollback. A directory that need not be
/// complete instead advances its counter beyond the mark, so that the mark is not mistaken for evidence later. Fails if
/// that counter cannot be stored.
pub fn compare(
    identity: &IdentityFile,
    starts: &StartCounter,
    peer: NodeId,
    mark: StartMark,
) -> Result<(), String> {
    if !starts.lacks_mark(mark) && starts.rollback_evidence().is_none() {
        return Ok(());
    }
    if !must_be_complete(identity, starts) {
        return starts.start_new_history(mark.counter);
    }
    starts.record_evidence(format!(
        "node {peer} remembers the start counter {}, which is missing from the directory's start \
         history",
        mark.counter
    ));
    Ok(())
}

/// Compares start marks during the transport's handshakes.
pub struct HandshakeCheck {
    pub identity: Arc<IdentityFile>,
    pub starts: Arc<StartCounter>,
}

impl Starts for HandshakeCheck {
    fn last_start_mark(&self, peer: NodeId) -> Option<StartMark> {
        rt::planted!(StrongRegionalRollbackCheck, return None);
        self.starts.last_mark_of(peer.0)
    }

    fn check_start_mark(&self, peer: NodeId, mark: StartMark) -> Result<(), String> {
        compare(&self.identity, &self.starts, peer, mark)
    }

    fn is_rolled_back(&self) -> bool {
        rollback_evidence(&self.identity, &self.starts).is_some()
    }
}
