//! Relates feature levels to versions of the peer protocol.

use meridian_control::feature_level::FeatureLevel;
use meridian_replica::identity::IdentityFile;
use meridian_transport::{CURRENCY_REPORTS, FEATURE_LEVELS, HANDOVERS, Identity, TAKEOVERS};

/// Each level above the baseline with the first peer protocol that supports it, the highest first.
const PROTOCOLS: [(FeatureLevel, u32); 4] = [
    (FeatureLevel(5), CURRENCY_REPORTS),
    (FeatureLevel(4), TAKEOVERS),
    (FeatureLevel(3), HANDOVERS),
    (FeatureLevel(2), FEATURE_LEVELS),
];

/// The highest level that a node is known to support from its peer protocol alone.
pub fn level_of_protocol(protocol: u32) -> FeatureLevel {
    let supported = PROTOCOLS.into_iter().find(|(_, first)| protocol >= *first);
    supported.map_or(FeatureLevel::BASELINE, |(level, _)| level)
}

/// Applies the level that a node has stored to its new peer connections.
pub fn refuse_older_peers(identity: &Identity, file: &IdentityFile) {
    if let Some((_, protocol)) =
        PROTOCOLS.into_iter().find(|(level, _)| file.feature_level() >= *level)
    {
        identity.require_protocol(protocol);
    }
}
