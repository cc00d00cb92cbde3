//! The openraft type configuration of every Meridian group, and the bytes it carries.

use crate::async_runtime::Runtime;
use bytes::Bytes;
use std::fmt;

/// The payload of a log entry: bytes that only the group's state machine understands.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The state machine's response to the proposer of an entry.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MachineResponse(pub Vec<u8>);

impl fmt::Display for MachineResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(
    /// One configuration for the partition, region and global groups: they differ in their state
    /// machines only. `leader_id_std` allows at most one leader per term, so a log id is a term and an
    /// index.
    pub Config:
        D = Payload,
        R = MachineResponse,
        NodeId = u64,
        Node = openraft::impls::EmptyNode,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// Distinguishes a real vote from a pre-vote, which changes no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoteKind {
    Binding,
    PreVote,
}

/// A log id: term and index.
pub type LogId = openraft::alias::LogIdOf<Config>;
/// A vote: term, candidate, and whether a quorum granted it.
pub type Vote = openraft::alias::VoteOf<Config>;
/// A log entry.
pub type Entry = openraft::alias::EntryOf<Config>;
/// A committed or effective membership with its log id.
pub type StoredMembership = openraft::alias::StoredMembershipOf<Config>;
/// The members of a group.
pub type Membership = openraft::Membership<u64, openraft::impls::EmptyNode>;
/// The leader id within a log id, which is only a term.
pub type CommittedLeader = openraft::alias::CommittedLeaderIdOf<Config>;
/// The last log id and the membership that a snapshot covers.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<Config>;

/// The state that openraft publishes after each step.
pub(crate) type Metrics = openraft::alias::WatchReceiverOf<Config, openraft::RaftMetrics<Config>>;
/// The vote, the role and the membership, which are published first.
pub(crate) type ServerMetrics =
    openraft::alias::WatchReceiverOf<Config, openraft::metrics::RaftServerMetrics<Config>>;

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeader::new(term), index)
}

/// The size of an entry's command; 0 for other entries.
pub(crate) fn command_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(Payload(bytes)) => bytes.len(),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
    }
}
