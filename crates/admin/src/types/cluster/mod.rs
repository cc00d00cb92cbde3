//! The cluster as a whole: its status, nodes, operations and identities.

mod identities;
mod membership;
mod operations;
mod performance;
mod status;
mod tasks;

pub use identities::*;
pub use membership::*;
pub use operations::*;
pub use performance::*;
pub use status::*;
pub use tasks::*;
