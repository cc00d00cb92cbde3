//! Tables, their contents and their triggers.

mod comparisons;
mod contents;
mod table_findings;
mod tables;
mod top;
mod triggers;

pub use comparisons::*;
pub use contents::*;
pub use table_findings::*;
pub use tables::*;
pub use top::*;
pub use triggers::*;
