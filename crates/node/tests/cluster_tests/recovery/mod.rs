//! Tests of damaged data, full disks, log retention and readiness.

pub(crate) mod damage;
pub(crate) mod full_disk;
pub(crate) mod leftovers;
pub(crate) mod offline;
pub(crate) mod old_log;
mod open_files;
pub(crate) mod readiness;
pub(crate) mod rollback;
