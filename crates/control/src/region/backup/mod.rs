//! The records of backups, restores, exports, imports, bulk puts and rewinds.

#[cfg(test)]
mod backup_tests;
pub(super) mod backups;
pub(super) mod bulk_puts;
mod job_changes;
pub(super) mod jobs;
#[cfg(test)]
mod jobs_tests;
pub(super) mod manifests;
pub(super) mod restore_jobs;
#[cfg(test)]
mod restore_tests;
pub(super) mod restores;
pub(super) mod rewinds;
pub(super) mod runs;
pub(super) mod test_history;
