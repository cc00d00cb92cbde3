//! The life cycle of regions: their status, failure, handovers and removal.

pub(super) mod handover;
pub(super) mod last_region;
pub(super) mod losses;
mod retirement;
pub(super) mod silence;
pub(super) mod status;
mod witnesses;
