//! The point-in-time archive of a table: the names and encodings of its objects, and how the state
//! at a given time is reconstructed from them.
//!
//! A partition's archive consists of its change log, cut into segments, and periodic bases. A base
//! contains all items at one position of that log. The state at a given time is an earlier base
//! plus the changes since. After a split, the base may be that of an ancestor. This crate does no
//! I/O; keys, nonces and times are passed as arguments.
//!
//! # Invariants
//!
//! - An object decodes either to what was encoded or to an error. Modified bytes, and an object
//!   stored under another name, are rejected. External input never causes a panic.
//! - A plan covers every change up to the requested time, or planning fails.
//! - An object expires only if no time in the retention window needs it.
//! - No key is ever printed.
//!
//! Tested beside the code; `history.rs` archives random histories and restores every point in time
//! of each.

mod compaction;
mod error;
mod format;
mod keys;
mod lineage;
mod restore;

#[cfg(test)]
mod history;

pub use compaction::{compactable_runs, superseded_segments};
pub use error::ArchiveError;
pub use format::base_backup::{ArchivedItem, BaseBackupChunk, BaseBackupEnd};
pub use format::bundle::{BundleIndex, BundledSegment, bundle_head, bundle_index_range};
pub use format::manifest::{Manifest, Pin};
pub use format::meta::{ArchivedPartition, SleepingWatermarks, TableMeta, Watermark};
pub use format::names::{ObjectName, Prefix, Subject, partition_of};
pub use format::receipts::{Completeness, LAG_MS_MAX, Receipt, ReceiptLog};
pub use format::sealed::{PLAIN_BYTES_MAX, Sealed, open, seal};
pub use format::segment::{ArchivedChange, LogSegment};
pub use format::split::Split;
pub use keys::{DataKey, KeyId, MasterKey, NONCE_BYTES};
pub use lineage::{Coverage, Lineage};
pub use restore::fold::Fold;
pub use restore::key_history::{Difference, KeyHistory};
pub use restore::part::{PartitionListing, RestorePart};
pub use restore::pins::{base_min_to_supersede, is_pinned};
pub use restore::plan::{
    RestorePlan, bases_since_last_gap, expired_objects, expiry_marker, has_base_for, has_gap,
    newest_base_and_log_end,
};
pub use restore::run_merge::RunMerge;
pub use restore::undo::{Undo, UndoAction, UndoDecision};
