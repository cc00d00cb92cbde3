//! The integration with openraft: the shared log's writer, groups and snapshots.
//!
//! # Invariants
//!
//! - Votes and entries are on disk before they are reported to openraft as durable.
//! - The log is purged only up to what the engine has made durable, so it can always rebuild the
//!   rest of the engine's state.
//! - Entries are opaque to this crate; only state machines interpret them.

mod async_runtime;
pub mod closed;
pub mod codec;
mod election_guard;
mod entry_cache;
mod error;
mod floor;
mod group;
mod group_log;
pub mod heartbeats;
mod lazy_wakeups;
pub mod log;
pub mod machine;
pub mod network;
mod purge;
mod read_lease;
pub mod rebuild;
pub mod snapshot;
pub mod sole_voter;
mod ticks;
mod timing;
pub mod types;
mod wide_area;

pub use error::{LogError, ReplicaError};
pub use floor::EntryId;
pub use group::voter_change::VoterChange;
pub use group::{
    Group, GroupOptions, GroupStatus, GroupWatch, OpenError, Proposal, ProposeError, Proposed,
};
pub use timing::Timing;
