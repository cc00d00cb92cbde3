//! Reconstructing the state at a point in time from base backups and log segments.

pub(crate) mod fold;
pub(crate) mod key_history;
pub(crate) mod part;
pub(crate) mod pins;
pub(crate) mod plan;
pub(crate) mod read_order;
pub(crate) mod run_merge;
pub(crate) mod undo;
