//! Confirms that the identity key is lost before a reset replaces it.
//!
//! # Invariants
//!
//! - Every member must respond that it lacks the key, because a single node might merely have the wrong cluster secret.
//!
//! Tested by `cluster_tests/security/identities.rs`.

use crate::auth::identities::Authentication;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_base::NodeId;
use meridian_control::global::GlobalState;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_transport::Kind;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl Authentication {
    /// Whether this node can decrypt the cluster's access keys.
    pub(crate) fn has_identity_key(&self) -> bool {
        self.keys.open(self.context.control.global_state().identities()).is_ok()
    }

    /// Whether `node` can decrypt the cluster's access keys. Returns `None` if it does not respond.
    async fn has_identity_key_at(&self, node: NodeId) -> Option<bool> {
        if node == self.context.id() {
            return Some(self.has_identity_key());
        }
        let request = Bytes::from(encode(&ControlRequest::HasIdentityKey));
        let response =
            self.context.peers.call(node, Kind::Control, request, CALL_TIMEOUT).await.ok()?;
        match decode(&response) {
            Ok(ControlResponse::HasIdentityKey(has_key)) => Some(has_key),
            Ok(_) | Err(_) => None,
        }
    }

    pub(super) async fn confirm_key_loss(&self, state: &GlobalState) -> Result<(), AdminError> {
        let members: Vec<NodeId> = state.members().collect();
        let responses = join_all(members.iter().map(|node| self.has_identity_key_at(*node))).await;
        let first = |response: Option<bool>| {
            members
                .iter()
                .zip(&responses)
                .find(|(_, actual)| **actual == response)
                .map(|(node, _)| *node)
        };
        let reason = match (first(Some(true)), first(None)) {
            (Some(node), _) => format!(
                "node {node} can use the cluster's access keys; give its cluster secret to the nodes that \
                 cannot, or remove a key with `meridian admin key remove`"
            ),
            (None, Some(node)) => format!(
                "node {node} does not respond, and may still decrypt the access keys; start it, or run \
                 `meridian admin node remove {node}`"
            ),
            (None, None) => return Ok(()),
        };
        Err(AdminError::Refused(format!("nothing was reset, because {reason}")))
    }
}
