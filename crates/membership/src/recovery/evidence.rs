//! Decides whether a mark that a peer remembers is evidence of a rollback.
//!
//! Tested by `cluster_tests/recovery/rollback.rs` of `meridian-node`.

use crate::recovery::start_counter::StartCounter;
use meridian_base::NodeId;
use meridian_replica::identity::IdentityFile;
use meridian_runtime as rt;
use meridian_transport::{StartMark, Starts};
use std::sync::Arc;

/// Whether the directory must hold everything that its node has done. An empty one, or one whose log is known to be
/// lost, votes in no group that still counts on it.
pub fn must_be_complete(identity: &IdentityFile, starts: &StartCounter) -> bool {
    starts.own().is_some()
        && identity.log_made()
        && identity.cluster().is_some()
        && identity.loss().is_none()
}

/// Why the node must not vote.
pub fn of_rollback(identity: &IdentityFile, starts: &StartCounter) -> Option<String> {
    starts.evidence().filter(|_| must_be_complete(identity, starts))
}

/// Notes a missing mark as evidence. A directory that need not be complete overtakes the mark instead, so that it is
/// not taken for evidence later; that can fail.
pub fn compare(
    identity: &IdentityFile,
    starts: &StartCounter,
    peer: NodeId,
    mark: StartMark,
) -> Result<(), String> {
    if !starts.lacks(mark) && starts.evidence().is_none() {
        return Ok(());
    }
    if !must_be_complete(identity, starts) {
        return starts.renew(mark.counter);
    }
    starts.note_evidence(format!(
        "node {peer} remembers the start counter {}, which is missing from the directory's start \
         history",
        mark.counter
    ));
    Ok(())
}

/// Makes the comparison in the transport's handshakes.
pub struct HandshakeCheck {
    pub identity: Arc<IdentityFile>,
    pub starts: Arc<StartCounter>,
}

impl Starts for HandshakeCheck {
    fn remembered(&self, peer: NodeId) -> Option<StartMark> {
        let is_sent = !rt::is_planted(rt::Planted::StrongRegionalRollbackCheck);
        self.starts.remembered(peer.0).filter(|_| is_sent)
    }

    fn compare(&self, peer: NodeId, mark: StartMark) -> Result<(), String> {
        compare(&self.identity, &self.starts, peer, mark)
    }

    fn is_rolled_back(&self) -> bool {
        of_rollback(&self.identity, &self.starts).is_some()
    }
}
