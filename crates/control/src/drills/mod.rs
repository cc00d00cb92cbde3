//! What the global group stores about drills: the lease of the running one, and the history of runs.

pub mod history;
pub mod lease;
