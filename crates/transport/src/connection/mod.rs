//! One connection to a peer: dialling, accepting, TLS, and reading and writing frames.

pub(crate) mod accept;
pub(crate) mod dial;
pub(crate) mod encryption;
pub(crate) mod frame_reader;
pub(crate) mod incoming;
pub(crate) mod keepalive;
pub(crate) mod outbound;
pub(crate) mod outbox;
