//! Copies of tables outside the cluster: the point-in-time archive, backups, exports and imports.
//!
//! For a table with recovery enabled, each partition's leader uploads its changes to an object
//! store ([`archiving::archiver`]). For a table that is being restored, each replica loads its data
//! from there ([`restore::loader`]). The leader of the region group runs exports and imports ([`jobs`]).
//!
//! # Invariants
//!
//! - Only a leader archives. Objects that a former leader still uploads have the same
//!   content.
//! - A slow or unavailable object store does not slow down writes, because changes wait in the
//!   change log.
//!
//! Tested beside the code, and with whole nodes by `meridian-node`.

mod abandoned;
pub mod archive;
pub mod archiving;
pub mod audit;
pub mod backups;
pub mod buckets;
pub mod bundles;
pub mod catalog;
pub mod completeness;
pub mod copy_attempts;
pub mod folder_store;
pub mod inventory;
pub mod jobs;
mod last_windows;
pub mod legacy;
pub mod objects;
pub mod plans;
pub mod restore;
pub mod sleep;
pub mod store;
pub mod supervisor;
pub mod vaults;
pub mod workspace;
