//! Client-side access to a cluster, shared by the router, the operator commands and the drills.
//!
//! # Invariants
//!
//! - A request is sent at most once, and the caller learns whether it may have been received.
//! - A secret is never printed.
//!
//! Tested beside the code, over sockets on free ports.

mod access_key;
pub mod cluster_file;
pub mod http;
pub mod name_cache;
pub mod open_files;
pub mod operator_file;
mod secret;
pub mod stderr;
pub mod tcp;
pub mod tls;

pub use access_key::{ADMIN_CALLS, AccessKey, SERVICE, region_of_environment, variable};
pub use secret::Secret;
