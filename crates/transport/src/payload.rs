//! The payload of a call.

use bytes::Bytes;

/// An encoded request. If an item request and its response are small, they share the frames of the Raft messages.
pub struct Payload {
    pub bytes: Bytes,
    /// Whether the response is known to be small.
    pub has_small_response: bool,
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Payload { bytes, has_small_response: false }
    }
}
