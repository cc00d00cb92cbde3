//! Starting and stopping a node: its options, its stores, its background tasks, and the checks before it serves
//! clients.

mod background_tasks;
mod catch_up;
mod leader_tasks;
pub mod legacy;
pub mod options;
pub mod readiness;
mod start;
pub mod start_error;
pub mod stores;
