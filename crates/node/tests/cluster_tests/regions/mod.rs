//! Tests of replication between regions, and of regions that are lost or added.

mod backfills;
pub(crate) mod currency;
pub(crate) mod delayed_steps;
mod drills;
pub(crate) mod handover;
mod homes;
pub(crate) mod housekeeping;
pub(crate) mod idempotency_tokens;
pub(crate) mod interrupted_transactions;
mod kept_tables;
mod last_region;
pub(crate) mod lost_quorum;
mod namesakes;
pub(crate) mod notices;
mod operations;
mod outages;
mod outdated_state;
mod readiness;
pub(crate) mod region_members;
pub(crate) mod rpo_limit;
pub(crate) mod silence;
mod succession;
pub(crate) mod survivors;
mod table_moves;
pub(crate) mod two_regions;
mod witnesses;
