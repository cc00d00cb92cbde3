//! Replicates changes between regions.
//!
//! The leader of a partition runs a [`source`], with one [`replicator`] for each other region that
//! has a replica of the table. If the region is new to the table, the [`replicator`] first copies
//! the partition's contents, and then follows the change log. Any node of the target region
//! [`receive`](mod@receive)s the changes and routes each to its local partition. [`progress`]
//! tracks what this node knows about both ends.
//!
//! # Invariants
//!
//! - Only a leader sends changes, and only those that originated in its own region.
//! - No change is committed before the token records of the transactions that it depends on.
//! - An acknowledgement is sent only once a quorum of every target partition has merged the changes.
//! - A closed timestamp is announced to a region only after the initial copy to it is complete. A region that has
//!   received one from every partition of a source has therefore finished its backfill from that source.
//!
//! Tested by `meridian-node`, which runs whole regions in one process.

mod announcements;
pub mod batch;
pub mod context;
pub mod currency;
pub mod earlier_writes;
pub mod errors;
pub mod executions;
pub mod failover;
pub mod global_tables;
pub mod housekeeping;
pub mod operations;
mod parked;
pub mod paused;
pub mod progress;
pub mod receive;
pub mod regions;
mod rejected_batches;
pub mod replication_status;
pub mod replicator;
mod rpo_peers;
pub mod sleep;
pub mod source;
pub mod watch;
