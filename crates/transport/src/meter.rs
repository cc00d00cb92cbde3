//! The metrics of transport.
//!
//! The recorder has to be installed before the first [`crate::Peers`] and the first server:
//! handles are looked up once.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::NodeId;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use crate::Kind;
use crate::proto::Message;

/// Counters of a node's messages.
#[derive(Clone)]
pub(crate) struct Meter(Arc<Handles>);

struct Handles {
    sent: PerKind,
    received: PerKind,
    round_trip: [Histogram; Kind::ALL.len()],
}

/// Messages and bytes by kind. The last element counts responses, under the label `answer`.
struct PerKind {
    messages: [Counter; Kind::ALL.len() + 1],
    bytes: [Counter; Kind::ALL.len() + 1],
}

impl PerKind {
    fn new(direction: &'static str) -> PerKind {
        let label =
            |kind_index: usize| Kind::ALL.get(kind_index).map_or("answer", |kind| kind.name());
        PerKind {
            messages: std::array::from_fn(
                |kind_index| counter!("meridian_transport_messages_total", "direction" => direction, "kind" => label(kind_index)),
            ),
            bytes: std::array::from_fn(
                |kind_index| counter!("meridian_transport_bytes_total", "direction" => direction, "kind" => label(kind_index)),
            ),
        }
    }

    /// Counts a frame's messages, with one counter update per kind rather than per message.
    fn count(&self, messages: &[Message]) {
        let mut counts = [(0u64, 0u64); Kind::ALL.len() + 1];
        for message in messages {
            let kind_index = Kind::from_wire(message.kind).map_or(Kind::ALL.len(), kind_index);
            counts[kind_index].0 += 1;
            counts[kind_index].1 += message.payload.len() as u64;
        }
        for (kind_index, (messages, bytes)) in counts.into_iter().enumerate() {
            if messages > 0 {
                self.messages[kind_index].increment(messages);
                self.bytes[kind_index].increment(bytes);
            }
        }
    }
}

fn kind_index(kind: Kind) -> usize {
    match kind {
        Kind::Raft => 0,
        Kind::Item => 1,
        Kind::Replicate => 2,
        Kind::Control => 3,
    }
}

impl Meter {
    /// Looks up the metric handles.
    pub(crate) fn new() -> Meter {
        Meter(Arc::new(Handles {
            sent: PerKind::new("sent"),
            received: PerKind::new("received"),
            round_trip: Kind::ALL.map(
                |kind| histogram!("meridian_transport_round_trip_seconds", "kind" => kind.name()),
            ),
        }))
    }

    /// Counts messages handed to the connection.
    pub(crate) fn sent(&self, messages: &[Message]) {
        self.0.sent.count(messages);
    }

    /// Counts received messages.
    pub(crate) fn received(&self, messages: &[Message]) {
        self.0.received.count(messages);
    }

    /// Records the time from a call to its response.
    pub(crate) fn round_trip(&self, kind: Kind, took: Duration) {
        self.0.round_trip[kind_index(kind)].record(took.as_secs_f64());
    }

    /// Counts the bytes of a transfer's chunk.
    pub(crate) fn chunk(&self, kind: Kind, direction: Direction, bytes: usize) {
        let per_kind = match direction {
            Direction::Sent => &self.0.sent,
            Direction::Received => &self.0.received,
        };
        per_kind.bytes[kind_index(kind)].increment(bytes as u64);
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Sent,
    Received,
}

/// The metrics of one peer.
pub(crate) struct PeerMeter {
    connected: Gauge,
    encrypted: Gauge,
    reconnects: Counter,
}

impl PeerMeter {
    /// Looks up the metric handles. A peer without an id has none of its own.
    pub(crate) fn new(peer: NodeId) -> PeerMeter {
        let peer = peer.to_string();
        PeerMeter {
            connected: gauge!("meridian_transport_connected", "peer" => peer.clone()),
            encrypted: gauge!("meridian_transport_encrypted", "peer" => peer.clone()),
            reconnects: counter!("meridian_transport_reconnects_total", "peer" => peer),
        }
    }

    /// Records whether the peer is connected.
    pub(crate) fn connected(&self, connected: bool) {
        self.connected.set(if connected { 1.0 } else { 0.0 });
    }

    /// Records whether the connection to the peer is encrypted.
    pub(crate) fn encrypted(&self, encrypted: bool) {
        self.encrypted.set(if encrypted { 1.0 } else { 0.0 });
    }

    /// Counts a connection that was not the first.
    pub(crate) fn reconnected(&self) {
        self.reconnects.increment(1);
    }
}

impl Drop for PeerMeter {
    /// Sets the gauges to NaN, because 0 would make a removed peer look disconnected.
    fn drop(&mut self) {
        self.connected.set(f64::NAN);
        self.encrypted.set(f64::NAN);
    }
}
