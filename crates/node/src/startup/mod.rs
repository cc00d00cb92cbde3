//! Starting and stopping a node: its options, its stores, its background tasks, and the checks before it serves
//! clients.

pub(crate) mod background_tasks;
pub(crate) mod catch_up;
pub(crate) mod conversion;
pub(crate) mod freshness;
pub(crate) mod options;
pub(crate) mod readiness;
pub(crate) mod start;
pub(crate) mod start_counter;
pub(crate) mod start_error;
pub(crate) mod start_history;
pub(crate) mod stores;
