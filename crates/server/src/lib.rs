//! The HTTP server, admin API, metrics, configuration and router.
//!
//! # Invariants
//!
//! - HTTP ends here: no lower crate refers to a status code, a header or a client socket.
//! - A request that panics gets a 500 response and does not end the process.
//! - Every wait for a client has a timeout, and the total memory of all requests is bounded.
//!
//! Tested beside the code over real sockets on free ports.

pub mod admin;
pub mod answers;
pub mod audit;
pub mod certificate_watch;
pub mod config;
pub mod credentials;
mod dynamo;
pub mod faults;
pub mod http;
pub mod listener;
pub mod load_shedding;
pub mod logging;
pub mod metering;
pub mod origin;
pub mod panics;
pub mod process;
pub mod router;
pub mod shutdown_notice;
pub mod traces;
mod write_expiry;

pub use dynamo::ApiHandler;
