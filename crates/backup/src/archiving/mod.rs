//! Writing a partition's point-in-time archive: base backups, log segments, verification and compaction.

pub mod archiver;
pub mod base_backup;
pub mod compaction;
mod description;
pub mod log;
pub mod maintenance;
pub mod readback;
