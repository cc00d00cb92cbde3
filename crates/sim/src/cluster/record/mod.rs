//! What a run records: events, the timeline, violations, and the changes that replicas applied.

pub mod changes;
pub mod coverage;
pub mod event;
pub mod journal;
pub mod log_capture;
pub mod phases;
pub mod strong_steps;
pub mod unreplicated;
pub mod waivers;
