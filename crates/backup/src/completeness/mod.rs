//! How complete a restore point of a global table is.
//!
//! The leader of each region group stores a receipt log in its archive ([`recorder`]). Restores choose a region by
//! these logs, and restores and exports record what they may lack (`points`). The status names such results
//! ([`results`]). A backup outside its table's write region waits for that region's writes ([`waits`]).

mod points;
pub mod recorder;
pub mod results;
pub mod waits;
