//! Leaving a region and returning to it: evacuation, the relay of a lost region's changes, failback, the handover
//! of returning traffic, and the move of single tables.

pub(crate) mod detection;
pub(crate) mod drain_proof;
mod drain_start;
pub mod evacuate;
pub mod failback;
pub(crate) mod fences;
pub mod handover;
pub(crate) mod handover_proof;
mod homes;
mod namesakes;
pub mod relay;
pub mod standby;
pub mod stranded;
mod stranded_count;
pub mod table_move;
pub(crate) mod takeover;
