//! The pages. `maud` escapes every value; the only markup from elsewhere is that of charts and runbooks.

pub mod backups;
mod charts;
pub mod drills;
pub mod events;
mod format;
pub mod history;
pub mod items;
pub mod layout;
mod listing;
pub mod nodes;
pub mod operations;
pub mod overview;
pub mod readiness;
pub mod replication;
pub mod requests;
pub mod review;
pub mod runbook;
pub mod sign_in;
pub mod tables;
mod widgets;
