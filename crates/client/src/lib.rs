//! Client-side access to a cluster, shared by the router, the operator commands, the console and the drills.
//!
//! # Invariants
//!
//! - A request is sent at most once, and the caller learns whether it may have been received.
//! - A secret is never printed.
//!
//! Tested beside the code, over sockets on free ports.

mod access_key;
pub mod aws_credentials;
pub mod aws_endpoint;
mod aws_profile;
pub mod cluster_file;
pub mod dynamo;
pub mod http;
pub mod json;
pub mod name_cache;
pub mod open_files;
pub mod operator_file;
pub mod operator_key;
pub mod prometheus;
pub mod proxy;
pub mod readable;
mod route;
mod secret;
pub mod signals;
pub mod stderr;
pub mod tcp;
pub mod tls;

pub use access_key::{
    ADMIN_CALLS, AccessKey, SERVICE, SigningScope, region_from_environment, variable,
};
pub use secret::Secret;

/// The system time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
