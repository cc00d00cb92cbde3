//! Drills, injected faults, recovery objectives and readiness.

mod drills;
mod objectives;
mod protection;
mod readiness;
mod readiness_evidence;
mod runs;
mod untimed_faults;

pub use drills::*;
pub use objectives::*;
pub use protection::*;
pub use readiness::*;
pub use readiness_evidence::*;
pub use runs::*;
pub use untimed_faults::*;
