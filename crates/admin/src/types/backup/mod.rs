//! Archives, backups and restores.

mod archive;
mod backups;
mod recovery_history;
mod restore_jobs;
mod rewinds;
mod vault_recovery;

pub use archive::*;
pub use backups::*;
pub use recovery_history::*;
pub use restore_jobs::*;
pub use rewinds::*;
pub use vault_recovery::*;
