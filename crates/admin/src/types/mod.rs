//! The bodies of requests and responses. Their comments become the OpenAPI description.
//!
//! # Invariants
//!
//! - A field that a release has sent is never removed or renamed, and keeps its type.
//! - A field that some release does not send is an `Option` or has a default. Any other field is required, so that its
//!   absence is an error and does not read as healthy.
//! - Fields are declared in the order in which the command line prints them.

mod backup;
mod cluster;
mod data;
mod multi_region;
mod names;
mod resilience;
mod verdicts;

pub use backup::*;
pub use cluster::*;
pub use data::*;
pub use multi_region::*;
pub use names::*;
pub use resilience::*;
pub use verdicts::*;
