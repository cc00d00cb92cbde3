//! Rebuilds a replica from a snapshot of a peer.

pub mod arrivals;
pub mod snapshots;
