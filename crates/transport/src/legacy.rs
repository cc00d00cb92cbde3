//! Recognizes the peers whose release is too old for this node.
//!
//! Such a peer refuses the handshake before it states its own version, so the reason is the only evidence.
//!
//! Tested below and by `tests/handshake.rs`.

use meridian_base::NodeId;

/// How the refusal of release 0.1.0 ends. It negotiates no version.
const FIRST_RELEASE_REFUSAL: &str = ", this node speaks 1";

/// Whether a handshake failed with `problem` because the protocol versions of `peer` are too old.
pub(crate) fn is_outdated(peer: NodeId, problem: &str) -> bool {
    problem.contains(&format!("node {peer} has to be upgraded"))
        || problem.ends_with(FIRST_RELEASE_REFUSAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusals_of_all_releases_are_recognized() {
        let negotiated = "node 12 has to be upgraded: it speaks the peer protocol up to version 7";
        assert!(is_outdated(NodeId(12), negotiated));
        assert!(!is_outdated(NodeId(2), negotiated));
        assert!(is_outdated(NodeId(2), "the peer speaks peer protocol 8, this node speaks 1"));
        assert!(!is_outdated(NodeId(2), "the cluster secret is wrong or missing"));
    }
}
