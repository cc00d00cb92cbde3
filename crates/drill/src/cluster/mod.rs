//! Access to the cluster under test: its admin endpoints and its processes.

pub mod admin;
pub(crate) mod any_node;
pub(crate) mod ingress;
pub mod playground;
pub mod process;
#[cfg(test)]
pub(crate) mod scripted;
pub mod url;
