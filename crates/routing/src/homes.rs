//! Ranks the regions that could serve a table which the serving region lacks, or is still backfilling.
//!
//! # Invariants
//!
//! - The ranking depends only on the regions' records and health, so routers and nodes agree without a quorum.
//! - Routers and backfilling replicas use the same ranking, so adding a replica in the serving region moves no traffic.

use meridian_control::table::ReplicaStatus;
use std::collections::BTreeSet;

pub use meridian_control::global::failover::HomeRank;

/// A replica that might serve a table while another is being backfilled.
#[derive(Debug, Clone, Copy)]
pub struct SourceCandidate<'a> {
    pub region: &'a str,
    pub status: ReplicaStatus,
    pub is_region_lost: bool,
    pub rank: HomeRank,
}

/// The regions to which a replica that is being backfilled may forward, the preferred one first.
///
/// A replica that is being removed stays the source until it is gone, because it forwards requests only after the next
/// source has all its writes.
pub fn backfill_sources<'a>(candidates: impl Iterator<Item = SourceCandidate<'a>>) -> Vec<&'a str> {
    let complete = candidates.filter(|it| {
        matches!(it.status, ReplicaStatus::Active | ReplicaStatus::Deleting) && !it.is_region_lost
    });
    let ranked = BTreeSet::from_iter(complete.map(|it| (it.rank, it.region)));
    ranked.into_iter().map(|(_, region)| region).collect()
}
