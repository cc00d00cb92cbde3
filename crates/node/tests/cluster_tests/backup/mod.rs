//! Tests of the archive, backups, restores, exports and imports.

pub(crate) mod archive;
pub(crate) mod archive_handover;
pub(crate) mod backups;
mod bulk_loads;
pub(crate) mod bulk_puts;
pub(crate) mod bundles;
pub(crate) mod catalogue;
mod currency;
mod import_progress;
mod job_fences;
pub(crate) mod jobs;
mod manifests;
pub(crate) mod plans;
mod policies;
pub(crate) mod restore_jobs;
pub(crate) mod restore_progress;
mod rewinds;
pub(crate) mod sizing;
pub(crate) mod splits;
pub(crate) mod store_faults;
mod vault_descriptions;
pub(crate) mod vaults;
