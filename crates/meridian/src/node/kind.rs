//! The kinds of node.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A single-node cluster that bootstraps itself.
    Dev,
    /// A node of a cluster that an operator bootstraps.
    Cluster,
}
