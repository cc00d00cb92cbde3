//! A node: assembles the components, serves clients and operators, and runs the background tasks.
//!
//! Replicas are implemented in `meridian-replica`, cross-region replication in
//! `meridian-replication`, and backups in `meridian-backup`.

mod admin;
mod auth;
mod backend;
mod backup_plans;
mod comparison;
mod delivery;
mod diagnosis;
mod encryption;
mod expiry;
mod faults;
mod handler;
mod indexes;
mod item_access;
mod membership;
mod monitors;
mod node;
mod operations;
mod placement;
mod recovery;
mod sleep;
mod splits;
mod startup;
mod stream_retention;
mod streams;
mod strong;
mod throughput;
mod transact;

// Tests that start whole clusters. They use private items, so they are compiled as modules of this crate.
#[cfg(test)]
#[path = "../tests/api_tests/mod.rs"]
mod api_tests;
#[cfg(test)]
#[path = "../tests/cluster_tests/mod.rs"]
mod cluster_tests;

pub use auth::known_keys::KnownKeys;
pub use delivery::destination::{CallError, Destination, Endpoint};
pub use node::Node;
pub use recovery::lost_peer::Takeover;
pub use recovery::offline::StoppedNode;
pub use startup::options::NodeOptions;
pub use startup::start_error::StartError;
