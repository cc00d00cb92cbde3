//! Keeps the request rate of a node's archiving independent of the number of its partitions.
//!
//! Archivers offer their newest changes and their watermarks to a queue, and the node uploads them together as one
//! bundle (`sleep::watermarks`). Only at long, paced intervals does a partition store the same changes as a segment
//! of its own. Until then they are its *tail*, and the change log retains them.
//!
//! # Invariants
//!
//! - A watermark is uploaded no earlier than the segments that were offered before it or with it.
//! - Only readers depend on bundles. A new leader resumes from the partition's own objects and the change log.
//! - A bundle is deleted only when the own watermark of each of its partitions has passed it.
//!
//! Tested by `cluster_tests/backup/bundles.rs`.

pub(crate) mod cache;
pub(crate) mod pace;
pub(crate) mod queue;
pub mod sweeper;
