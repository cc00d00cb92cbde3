//! Access to the cluster under test: its API, its admin endpoints and its processes.

pub mod admin;
pub mod client;
pub(crate) mod operator_key;
pub mod playground;
pub mod process;
#[cfg(test)]
pub(crate) mod scripted;
pub mod url;
