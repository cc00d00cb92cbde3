//! Relates feature levels to versions of the peer protocol.

use meridian_control::feature_level::FeatureLevel;
use meridian_replica::identity::IdentityFile;
use meridian_transport::{Identity, PROTOCOL_OF_LEVEL_6};

pub(crate) const LEVEL_6: FeatureLevel = FeatureLevel(6);

/// Applies the level that a node has stored to its new peer connections.
pub fn refuse_older_peers(identity: &Identity, file: &IdentityFile) {
    if file.feature_level() >= LEVEL_6 {
        identity.require_protocol(PROTOCOL_OF_LEVEL_6);
    }
}
