//! The properties that must hold in every run, one per file.

pub mod agree;
pub mod durable;
pub mod fence;
pub mod linear;
pub mod live;
pub mod versions;

use crate::partition::recorder::Record;

/// Checks the properties that need the complete history. The recorder detects diverging replicas during the run.
pub fn check(record: &mut Record) {
    agree::check(record);
    fence::check(record);
    versions::check(record);
    durable::check(record);
    linear::check(record);
}
