//! The router's connections to the nodes, and what it knows about the health and speed of each node.

pub(crate) mod admission;
pub(crate) mod ejection;
pub(crate) mod leaders;
pub(crate) mod liveness;
pub(crate) mod node;
pub(crate) mod node_admin;
pub(crate) mod slow_nodes;
pub(crate) mod warm_connections;
