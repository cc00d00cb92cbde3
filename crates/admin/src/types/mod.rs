//! The bodies of requests and responses. Their comments become the OpenAPI description.
//!
//! # Invariants
//!
//! - A field that a release has sent is never removed or renamed, and keeps its type.
//! - A field that some release does not send is an `Option` or has a default. Any other field is required, so that its
//!   absence is an error and does not read as healthy.
//! - Fields are declared in the order in which the command line prints them.

mod archive;
mod backups;
mod comparisons;
mod contents;
mod currency;
mod drills;
mod failover;
mod identities;
mod membership;
mod names;
mod objectives;
mod operations;
mod outage;
mod performance;
mod readiness;
mod readiness_evidence;
mod recovery_history;
mod regions;
mod restore_jobs;
mod rewinds;
mod router;
mod runs;
mod status;
mod table_findings;
mod table_routes;
mod tables;
mod tasks;
mod top;
mod triggers;
mod untimed_faults;
mod vault_recovery;

pub use archive::*;
pub use backups::*;
pub use comparisons::*;
pub use contents::*;
pub use currency::*;
pub use drills::*;
pub use failover::*;
pub use identities::*;
pub use membership::*;
pub use names::*;
pub use objectives::*;
pub use operations::*;
pub use outage::*;
pub use performance::*;
pub use readiness::*;
pub use readiness_evidence::*;
pub use recovery_history::*;
pub use regions::*;
pub use restore_jobs::*;
pub use rewinds::*;
pub use router::*;
pub use runs::*;
pub use status::*;
pub use table_findings::*;
pub use table_routes::*;
pub use tables::*;
pub use tasks::*;
pub use top::*;
pub use triggers::*;
pub use untimed_faults::*;
pub use vault_recovery::*;
