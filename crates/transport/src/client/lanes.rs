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

/// The largest Raft message that uses the urgent connection. It delays others by 1.3 ms at 100 Mbit/s.
const SMALL_BYTES_MAX: usize = 16 * 1024;
/// Item requests use the urgent connection only within these limits of size and pending calls, so at most 1 MiB of them
/// precedes a heartbeat.
const SHARED_BYTES_MAX: usize = 2 * 1024;
const SHARED_CALLS_MAX: usize = IN_FLIGHT_MAX / 8;

/// The class of traffic that a connection carries.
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
            let address = address.clone();
            let changes = Arc::clone(changes);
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

    /// Switches the links to an address, if it has changed.
    pub(crate) fn set_address(&self, address: &PeerAddress) {
        for link in [&self.urgent, &self.items, &self.bulk] {
            link.set_address(address.clone());
        }
    }

    pub(crate) fn address(&self) -> PeerAddress {
        self.urgent.address()
    }

    /// The state of the urgent link, which represents the peer.
    pub(crate) fn state(&self) -> LinkState {
        self.urgent.state()
    }

    /// The negotiated version of the peer protocol, if the peer is connected.
    pub(crate) fn protocol(&self) -> Option<u32> {
        self.urgent.protocol()
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.urgent.round_trip()
    }

    /// Calls the peer, and waits briefly for a connection if there is none.
    pub(crate) async fn call(
        &self,
        kind: Kind,
        payload: Payload,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        // Every call requires the urgent session, because that session detects a failed peer first.
        let deadline = Instant::now() + timeout;
        let urgent = self.urgent.session(deadline).await?;
        let bytes = payload.bytes.len();
        let may_share = payload.has_small_response && bytes <= SHARED_BYTES_MAX;
        let session = match Lane::of(kind, bytes) {
            Lane::Urgent => urgent,
            Lane::Items if may_share && urgent.pending_calls() < SHARED_CALLS_MAX => urgent,
            Lane::Items => self.items.session(deadline).await?,
            Lane::Bulk => self.bulk.session(deadline).await?,
        };
        session.call(kind, payload.bytes, deadline).await
    }
}
