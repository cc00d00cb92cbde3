//! On-demand backups: writing and checking them, and deleting the objects that nothing needs any more.

pub mod backup_writer;
pub mod cleaner;
pub(crate) mod collection;
pub mod expirer;
mod manifest_writer;
pub mod manifests;
pub mod scrubber;
#[cfg(test)]
mod tests;
