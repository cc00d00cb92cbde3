//! The evidence on which verdicts rest: figures, the assessment of a table, application traffic and outage records.

mod assessment;
mod figure;
mod outage_records;
mod traffic;

pub use assessment::*;
pub use figure::*;
pub use outage_records::*;
pub use traffic::*;
