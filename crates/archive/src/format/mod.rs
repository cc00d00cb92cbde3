//! The names and byte formats of the archive's objects.

pub(crate) mod base_backup;
pub(crate) mod body;
pub(crate) mod bundle;
pub(crate) mod manifest;
pub(crate) mod meta;
pub(crate) mod names;
pub(crate) mod receipts;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod sealed;
pub(crate) mod segment;
pub(crate) mod split;
