//! Leaving a region and returning to it: evacuation, the relay of a lost region's changes, failback, and the handover
//! of returning traffic.

mod drain_start;
pub mod evacuate;
pub mod failback;
pub(crate) mod fences;
pub mod handover;
mod handover_proof;
pub mod relay;
mod stranded;
