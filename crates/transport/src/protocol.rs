//! Which version of the peer protocol a connection uses, and payloads that depend on it.
//!
//! In the handshake a node states which protocol versions it supports, and the connection uses the
//! newest common one. Release 0.1.0 supports only version 1: it accepts only a `protocol` of 1, and
//! its proofs cover only the fields that it knows. `protocol` is therefore the oldest version that
//! the sender supports, and the newest is carried in the nonce after a prefix. If it had its own field, an attacker in
//! the middle could strip it in both directions, and each side would mistake the other for 0.1.0.
//!
//! # Invariants
//!
//! - An attacker without the secret cannot downgrade two nodes to an older version, because every
//!   proof covers the nonces, even in release 0.1.0.
//! - A connection has its own version. A session and the transfers of the same peer may differ, as
//!   the peer may have been replaced by another release in between.
//!
//! Tested below and by `tests/handshake.rs`.

use bytes::{BufMut, Bytes, BytesMut};
use meridian_runtime as rt;

/// Length of a nonce.
pub(crate) const NONCE_BYTES: usize = 32;
/// The prefix of a nonce that carries a version. A nonce from release 0.1.0 is random, and has this
/// prefix with a probability of 1 in 2^64.
const VERSION_PREFIX: &[u8; 8] = b"speaks<=";
/// The length of a nonce's random part.
const RANDOM_BYTES: usize = NONCE_BYTES - VERSION_PREFIX.len() - size_of::<u32>();

/// From this version on nodes close idle replicas.
pub const SLEEPING_PARTITIONS: u32 = 2;
/// From this version on nodes know the identities that the global group keeps.
pub const IDENTITIES: u32 = 2;
/// From this version on nodes know that the global group may have been replaced by another.
pub const GLOBAL_GROUP_REPLACED: u32 = 2;
/// From this version on a partition can sleep even if other regions or the archive consume its change log.
pub const LIVENESS_ROUNDS: u32 = 3;
/// From this version on nodes support feature level 2, and report which level they support.
pub const FEATURE_LEVELS: u32 = 4;
/// From this version on nodes batch the heartbeats and closed timestamps of their partitions.
pub const NODE_BATCHES: u32 = 4;
/// From this version on nodes exchange health reports.
pub const HEALTH_REPORTS: u32 = 5;
/// From this version on nodes support feature level 3.
pub const HANDOVERS: u32 = 5;
/// From this version on item requests carry a trace context, and their responses the time that they took.
pub const REQUEST_TIMING: u32 = 5;
/// From this version on a node can ask only about the groups that it shares with a peer.
pub const SHARED_OBSERVATIONS: u32 = 5;
/// From this version on nodes support feature level 4.
pub const TAKEOVERS: u32 = 6;
/// From this version on an idle connection can suspend its keepalives.
pub(crate) const DORMANT_SESSIONS: u32 = 6;
/// From this version on nodes support feature level 5, and report whether their region is current.
pub const CURRENCY_REPORTS: u32 = 7;

/// The versions of `proto/peer.proto` that a node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Protocols {
    pub(crate) oldest: u32,
    pub(crate) newest: u32,
}

impl Protocols {
    /// The versions that this release supports. All include the messages of version 1; the
    /// constants above describe the additions.
    pub(crate) const SUPPORTED: Protocols = Protocols { oldest: 1, newest: CURRENCY_REPORTS };

    /// Reads the versions that a peer advertises in its handshake.
    pub(crate) fn advertised(protocol: u32, nonce: &[u8]) -> Protocols {
        let advertised = nonce.strip_prefix(VERSION_PREFIX).and_then(|rest| rest.first_chunk());
        Protocols {
            oldest: protocol,
            newest: advertised.map_or(protocol, |bytes| u32::from_be_bytes(*bytes)),
        }
    }

    /// Creates a nonce that carries the newest supported version.
    pub(crate) fn nonce(self) -> Bytes {
        let mut nonce = BytesMut::with_capacity(NONCE_BYTES);
        nonce.put_slice(VERSION_PREFIX);
        nonce.put_u32(self.newest);
        let mut random = [0; RANDOM_BYTES];
        rt::fill_random(&mut random);
        nonce.put_slice(&random);
        nonce.freeze()
    }

    /// The newest version that both sides support.
    pub(crate) fn negotiate(self, other: Protocols) -> Option<u32> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

/// The payload of a call: bytes, or a function that encodes them for the connection's version of the peer protocol.
pub trait Payload: Send {
    /// Encodes the payload for a version of the peer protocol.
    fn encode(self, protocol: u32) -> Bytes;

    /// The encoded size if it is known in advance, and otherwise 0.
    fn known_bytes(&self) -> usize {
        0
    }

    /// Whether the response is known to be small.
    fn has_small_response(&self) -> bool {
        false
    }
}

/// An item request. If it and its response are small, it shares the frames of the Raft messages.
pub struct ItemPayload {
    pub bytes: Bytes,
    pub has_small_response: bool,
}

impl Payload for ItemPayload {
    fn encode(self, _protocol: u32) -> Bytes {
        self.bytes
    }

    fn known_bytes(&self) -> usize {
        self.bytes.len()
    }

    fn has_small_response(&self) -> bool {
        self.has_small_response
    }
}

impl Payload for Bytes {
    fn encode(self, _protocol: u32) -> Bytes {
        self
    }

    fn known_bytes(&self) -> usize {
        self.len()
    }
}

impl<F: FnOnce(u32) -> Bytes + Send> Payload for F {
    fn encode(self, protocol: u32) -> Bytes {
        self(protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_that_both_speak_is_agreed() {
        let cases = [
            ((1, 1), (1, 1), Some(1)),
            ((1, 1), (1, 3), Some(1)),
            ((1, 4), (2, 3), Some(3)),
            ((1, 2), (3, 4), None),
        ];
        for (one, two, agreed) in cases {
            let [one, two] = [one, two].map(|(oldest, newest)| Protocols { oldest, newest });
            assert_eq!(one.negotiate(two), agreed, "{one:?} {two:?}");
            assert_eq!(two.negotiate(one), agreed, "{two:?} {one:?}");
        }
    }

    #[test]
    fn a_nonce_carries_the_newest_version_and_is_unique() {
        let protocols = Protocols { oldest: 2, newest: 70_000 };
        let nonce = protocols.nonce();
        assert_eq!(nonce.len(), NONCE_BYTES);
        assert_eq!(Protocols::advertised(2, &nonce), protocols);
        assert_ne!(protocols.nonce(), nonce);
        for unmarked in [&[7; NONCE_BYTES][..], VERSION_PREFIX, b""] {
            assert_eq!(Protocols::advertised(1, unmarked), Protocols { oldest: 1, newest: 1 });
        }
    }
}
