//! The HTTP listeners for clients and operators, with their metrics, traces and audit log.
//!
//! # Invariants
//!
//! - HTTP ends here: no lower crate refers to a status code, a header or a client socket.
//! - A request that panics gets a 500 response and does not end the process.
//! - Every wait for a client has a timeout, and the total memory of all requests is bounded.
//!
//! Tested beside the code over real sockets on free ports.

pub mod admin;
pub mod audit;
pub mod certificate_watch;
pub mod credentials;
mod dynamo;
pub mod faults;
pub mod http;
pub mod listener;
pub mod load_shedding;
pub mod metering;
pub mod origin;
pub mod panics;
pub mod process;
pub mod responses;
pub mod shutdown_notice;
pub mod traces;
pub mod write_expiry;

pub use dynamo::ApiHandler;
