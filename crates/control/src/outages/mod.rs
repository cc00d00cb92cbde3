//! The facts that the cluster stores about its own outages. `meridian_admin::outages` derives the figures from them.

mod history;
mod observation;
mod outage;

pub use history::{DRILL_OUTAGES_MAX, History, OUTAGES_MAX, ROWS_MAX, monitor_run_window_ms};
pub use observation::{Downtime, Impact, Observation};
pub use outage::{Copies, DrillMark, Outage, Return, Stranded, StrandedWrites};
