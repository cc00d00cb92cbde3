//! The connections to one peer, and the choice of connection for each call.
//!
//! # Invariants
//!
//! - While the urgent link to a peer is down, no other link to it is used.
//! - Votes and heartbeats never queue behind large messages, and item requests never queue behind
//!   changes or entries for a lagging node.
//!
//! Tested by `tests/links.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_base::NodeId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::client::link::Link;
use crate::config::IN_FLIGHT_MAX;
use crate::meter::Meter;
use crate::{CallError, Kind, LinkState, Payload, PeerAddress, PeerConfig};

/// Bytes up to which a Raft message is one that others may wait behind: 1.3 ms of 100 Mbit/s.
const SMALL_BYTES_MAX: usize = 16 * 1024;
/// Larger or further item requests leave the urgent connection to Raft. At most 1 MiB of them precedes a heartbeat.
const SHARED_BYTES_MAX: usize = 2 * 1024;
const SHARED_CALLS_MAX: usize = IN_FLIGHT_MAX / 8;

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Heartbeats, votes, small entries and small writes, and control messages. It also shows whether the peer is alive.
    Urgent,
    /// Item requests that are large, or whose responses may be.
    Items,
    /// Large entries, and changes for another region.
    Bulk,
}

impl Lane {
    fn of(kind: Kind, bytes: usize) -> Lane {
        match kind {
            Kind::Raft if bytes > SMALL_BYTES_MAX => Lane::Bulk,
            Kind::Raft | Kind::Control => Lane::Urgent,
            Kind::Item => Lane::Items,
            Kind::Replicate => Lane::Bulk,
        }
    }
}

/// The links to one peer.
pub(crate) struct Lanes {
    urgent: Link,
    items: Link,
    bulk: Link,
}

impl Lanes {
    /// Starts to dial a peer.
    pub(crate) fn start(
        to: NodeId,
        address: &PeerAddress,
        config: &PeerConfig,
        meter: &Meter,
        changes: &Arc<watch::Sender<u64>>,
    ) -> Lanes {
        let urgent_lost = Arc::new(Notify::new());
        let link = |lane| {
            let (address, changes) = (address.clone(), Arc::clone(changes));
            Link::start(
                to,
                lane,
                address,
                config.clone(),
                meter.clone(),
                changes,
                Arc::clone(&urgent_lost),
            )
        };
        Lanes { urgent: link(Lane::Urgent), items: link(Lane::Items), bulk: link(Lane::Bulk) }
    }

    /// Follows the peer to an address, if it is a new one.
    pub(crate) fn follow(&self, address: &PeerAddress) {
        for link in [&self.urgent, &self.items, &self.bulk] {
            link.follow(address.clone());
        }
    }

    /// Where the peer is.
    pub(crate) fn address(&self) -> PeerAddress {
        self.urgent.address()
    }

    /// How the peer is.
    pub(crate) fn state(&self) -> LinkState {
        self.urgent.state()
    }

    /// The version of the peer protocol that is spoken now.
    pub(crate) fn protocol(&self) -> Option<u32> {
        self.urgent.protocol()
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.urgent.round_trip()
    }

    /// Calls the peer; waits shortly for a connection.
    pub(crate) async fn call(
        &self,
        kind: Kind,
        payload: impl Payload,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        // A peer that is gone is missed there first.
        let deadline = Instant::now() + timeout;
        let urgent = self.urgent.session(deadline).await?;
        let bytes = payload.known_bytes();
        let may_share = payload.has_small_response() && bytes <= SHARED_BYTES_MAX;
        let session = match Lane::of(kind, bytes) {
            Lane::Urgent => urgent,
            Lane::Items if may_share && urgent.pending_calls() < SHARED_CALLS_MAX => urgent,
            Lane::Items => self.items.session(deadline).await?,
            Lane::Bulk => self.bulk.session(deadline).await?,
        };
        session.call(kind, payload, deadline).await
    }
}
