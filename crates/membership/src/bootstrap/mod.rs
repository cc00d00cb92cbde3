//! Bootstraps a new cluster.

mod init;
mod joining;
pub mod record;
