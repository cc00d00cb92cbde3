//! What TLS establishes about the other end of a connection before the peer handshake.
//!
//! TLS has verified that a trusted authority signed the peer's certificate. The peer handshake
//! verifies that the certificate belongs to that particular node, because both sides can read its
//! refusals.
//!
//! # Invariants
//!
//! - If encryption is required, an unencrypted connection is refused in the peer handshake.
//!
//! Tested by `tests/encryption.rs`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Mutex;

use meridian_base::NodeId;
use meridian_client::tls::{Holder, Part};

use crate::PeerConfig;
use crate::poison::lock;

/// The maximum number of refused addresses that are remembered, so that each is logged only once.
const REFUSED_ADDRESSES_MAX: usize = 1000;

/// What the peer presented in the TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PeerCertificate {
    /// The connection is not encrypted.
    Unencrypted,
    /// A valid certificate, with the holder that it names, if any.
    Verified(Option<Holder>),
}

/// Returns the reason to refuse `peer`, given what its connection presented. Both sides read the
/// reason, so it refers to each node by name.
pub(crate) fn check(
    config: &PeerConfig,
    certificate: &PeerCertificate,
    peer: NodeId,
) -> Result<(), String> {
    let Some(encryption) = &config.encryption else { return Ok(()) };
    let holder = match certificate {
        PeerCertificate::Unencrypted if encryption.is_required => {
            let node = config.identity.node();
            return Err(format!(
                "node {node} requires TLS, and this connection is not encrypted: set `peers` \
                 under [tls] to \"optional\" on both nodes, and to \"required\" once all nodes \
                 have that setting"
            ));
        }
        PeerCertificate::Unencrypted => return Ok(()),
        PeerCertificate::Verified(holder) => holder,
    };
    let Some(holder) = holder else {
        return Err(format!("the certificate of node {peer} names no node"));
    };
    let ours = encryption.tls.holder();
    let is_same_cluster = ours.is_some_and(|ours| ours.cluster == holder.cluster);
    // A peer that does not know its id yet may be any node.
    let is_peers_node =
        matches!(holder.part, Part::Node(node) if peer == NodeId(0) || node == peer.0);
    if is_same_cluster && is_peers_node {
        return Ok(());
    }
    Err(format!("node {peer} presented a certificate for {holder}"))
}

/// Logs refused peers, each address once.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<BTreeSet<IpAddr>>);

impl Refusals {
    pub(crate) fn log(&self, remote: IpAddr, reason: &str) {
        let mut refused = lock(&self.0);
        if refused.len() < REFUSED_ADDRESSES_MAX && refused.insert(remote) {
            tracing::warn!(%remote, reason, "a peer was refused");
        }
    }
}
