//! Keeps a node whose data directory was rolled back from exchanging Raft messages.
//!
//! In every handshake, each side sends the last start mark that it remembers of the other, which compares the mark with
//! its own history. The reverse would not work, because a history can be outdated by the time it arrives.
//!
//! # Invariants
//!
//! - The comparison precedes the first message of a connection.
//! - A node that knows of its rollback accepts no frame on any connection that was dialled by node id. Calls by address
//!   carry no Raft messages, and remain possible so that the node can find out how to recover.
//!
//! Tested by `tests/starts.rs`.

use std::sync::Arc;

use meridian_base::NodeId;

use crate::{Identity, proto};

/// A point in the history of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartMark {
    pub counter: u64,
    /// The id of the start during which the counter had that value.
    pub start: Option<u64>,
}

/// What a node knows about its own starts and those of its peers.
pub trait Starts: Send + Sync {
    /// The latest mark that a peer has reported.
    fn last_start_mark(&self, peer: NodeId) -> Option<StartMark>;

    /// Checks the last start mark that a peer has of this node against this node's own history. An
    /// error ends the handshake.
    fn check_start_mark(&self, peer: NodeId, mark: StartMark) -> Result<(), String>;

    /// Whether this node has detected a rollback of its data directory. This is called for every
    /// frame.
    fn is_rolled_back(&self) -> bool;
}

impl Identity {
    /// Sets the start history. Call it once, before the first connection.
    pub fn set_starts(&self, starts: Arc<dyn Starts>) {
        self.starts.get_or_init(|| starts);
    }

    pub(crate) fn last_start_mark(&self, peer: NodeId) -> Option<proto::StartMark> {
        let StartMark { counter, start } = self.starts.get()?.last_start_mark(peer)?;
        Some(proto::StartMark { counter, start })
    }

    pub(crate) fn check_start_mark(
        &self,
        peer: NodeId,
        mark: proto::StartMark,
    ) -> Result<(), String> {
        let mark = StartMark { counter: mark.counter, start: mark.start };
        self.starts.get().map_or(Ok(()), |starts| starts.check_start_mark(peer, mark))
    }

    pub(crate) fn check_rollback(&self) -> Result<(), String> {
        if self.starts.get().is_some_and(|starts| starts.is_rolled_back()) {
            return Err(format!("the data directory of node {} was rolled back", self.node()));
        }
        Ok(())
    }
}
