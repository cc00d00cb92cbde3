//! Which version of the peer protocol a connection uses.
//!
//! In the handshake a node states which protocol versions it supports, and the connection uses the
//! newest common one. `protocol` is the oldest version that the sender supports, and the newest is
//! carried in the nonce after a prefix.
//!
//! # Invariants
//!
//! - An attacker without the secret cannot downgrade two nodes to an older version, because every
//!   proof covers the nonces.
//! - A connection has its own version. A session and the transfers of the same peer may differ, as
//!   the peer may have been replaced by another release in between.
//!
//! Tested below and by `tests/handshake.rs`.

use bytes::{BufMut, Bytes, BytesMut};
use meridian_runtime as rt;

/// Length of a nonce.
pub(crate) const NONCE_BYTES: usize = 32;
/// The prefix of a nonce that carries a version.
const VERSION_PREFIX: &[u8; 8] = b"speaks<=";
/// The length of a nonce's random part.
const RANDOM_BYTES: usize = NONCE_BYTES - VERSION_PREFIX.len() - size_of::<u32>();

/// The version of release 0.6.0, which supports feature level 5.
const PROTOCOL_OF_LEVEL_5: u32 = 7;
/// From this version on nodes support feature level 6. Its messages are those of version 7.
pub const PROTOCOL_OF_LEVEL_6: u32 = 8;

/// The versions of `proto/peer.proto` that a node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Protocols {
    pub(crate) oldest: u32,
    pub(crate) newest: u32,
}

impl Protocols {
    /// The versions that this release supports.
    pub(crate) const SUPPORTED: Protocols =
        Protocols { oldest: PROTOCOL_OF_LEVEL_5, newest: PROTOCOL_OF_LEVEL_6 };

    /// Reads the versions that a peer advertises in its handshake. Without the prefix, it supports only `protocol`.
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
