//! Ids, versions, clock values, limits and the traits that all layers share.
//!
//! # Invariants
//!
//! - This crate reads no clock, opens no file and awaits nothing. Times and ids are passed as
//!   arguments.
//! - Every id has its own type, with no implicit conversions between them.
//!
//! Tested beside the code and by every crate above.

pub mod batching;
pub mod change;
pub mod clock;
pub mod codec;
pub mod hex;
pub mod hlc;
pub mod ids;
mod job_token;
pub mod limits;
pub mod merge;
pub mod packed;
pub mod panics;

/// Makes an `async fn` return a boxed future, so that its own crate compiles it once. Otherwise every crate that awaits
/// it compiles it again, with everything that it awaits in turn.
pub use async_recursion::async_recursion as boxed;
pub use batching::BatchHistory;
pub use change::{Announcement, Cause, Change, Origin, Position};
pub use clock::{CLOCK_SKEW_MS_MAX, Clock, closable_ms, is_ahead_of_clock};
pub use hlc::{Hlc, Version, VersionVector};
pub use ids::{
    BackupId, GlobalGroupId, GroupId, Incarnation, LogIndex, NodeId, PartitionId, RegionId,
    Sequence, TableId,
};
pub use job_token::JobToken;
