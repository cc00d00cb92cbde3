//! A node: assembles the components, and serves clients, operators and peers.
//!
//! Each feature is a type that owns its state, most of them in crates of their own; [`Node`] only lists them.
//!
//! Tested by `tests/`, which starts whole clusters.

pub mod admin;
mod auth;
pub mod backend;
mod backup_regions;
mod encryption;
mod expiry;
mod faults;
pub mod handler;
mod indexes;
mod item_access;
mod metric_subjects;
mod node;
mod recovery;
mod router_heartbeats;
mod startup;
pub mod streams;
mod throughput;
mod vault_descriptions;

pub use auth::known_keys::KnownKeys;
pub use meridian_delivery::destination::{CallError, Destination, Endpoint};
pub use metric_subjects::has_metric_subject;
pub use node::Node;
pub use recovery::lost_peer::Takeover;
pub use recovery::offline::StoppedNode;
pub use startup::legacy::check_upgrade;
pub use startup::options::{ClientService, NodeOptions};
pub use startup::start_error::StartError;
