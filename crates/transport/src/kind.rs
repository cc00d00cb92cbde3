//! Message kinds and call errors.

use thiserror::Error;

/// The kind of a payload. The crate that owns a kind encodes and decodes its payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Raft messages and, as a transfer, snapshots.
    Raft,
    /// Item requests passed on to the node of a partition's leader.
    Item,
    /// Changes of a table sent to another region.
    Replicate,
    /// Requests to the control groups: join, propose, read.
    Control,
}

impl Kind {
    /// Every kind, in wire order.
    pub const ALL: [Kind; 4] = [Kind::Raft, Kind::Item, Kind::Replicate, Kind::Control];

    /// The number on the wire. The number 5 was used earlier, and stays reserved.
    pub fn to_wire(self) -> u32 {
        match self {
            Kind::Raft => 1,
            Kind::Item => 2,
            Kind::Replicate => 3,
            Kind::Control => 4,
        }
    }

    /// Reads the number on the wire; `None` for a kind that this release does not know.
    pub fn from_wire(raw: u32) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.to_wire() == raw)
    }

    /// The value of the `kind` label of metrics.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Raft => "raft",
            Kind::Item => "item",
            Kind::Replicate => "replicate",
            Kind::Control => "control",
        }
    }
}

/// The reason why a call has no response.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CallError {
    /// The request never left this node, so it is safe to retry.
    #[error("not sent: no connection to the peer, or its queue is full")]
    NotSent,
    /// The request was sent, but timed out or its connection broke. It may have been executed.
    #[error("no response: the peer may or may not have received the call")]
    Unknown,
    /// The peer refused the request, or this node did because it exceeds the size limit.
    #[error("refused: {0}")]
    Refused(String),
}
