//! Chooses the region that serves a table while this region's replica is being backfilled.
//!
//! # Invariants
//!
//! - Without a failure, all nodes choose the region that routers chose before this region had the table.
//! - A source that stops responding is replaced through the region's state, so all nodes change to the same one. They do
//!   not return when it responds again, because it may lack what its successor has served.
//! - Nothing is forwarded below `Feature::Takeovers`, because no fence would stop it when the replica is complete.
//!
//! Tested by `cluster_tests/regions/backfills.rs` of `meridian-node`, and by the simulation's `cold-items` and `takeover`.

use super::Items;
use crate::network::is_alive;
use meridian_control::global::RegionStatus;
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;
use std::collections::BTreeSet;

impl Items {
    pub(super) fn backfill_source(&self, table: &TableRecord) -> Option<String> {
        self.ranked_sources(table).into_iter().next().filter(|region| self.responds(region))
    }

    /// The next value of [`TableRecord::failed_sources`], if the source does not respond and another region does.
    pub fn failed_sources(&self, table: &TableRecord) -> Option<BTreeSet<String>> {
        let mut sources = self.ranked_sources(table);
        let next = sources.iter().position(|it| self.responds(it)).filter(|next| *next > 0)?;
        let successor = sources.remove(next);
        let failed = sources.into_iter().take(next).chain(table.failed_sources.iter().cloned());
        Some(failed.filter(|region| *region != successor).collect())
    }

    fn responds(&self, region: &str) -> bool {
        self.control.global_state().nodes_of(region).any(|(node, _)| is_alive(&self.peers, node))
    }

    /// A replica that is being removed stays the source until it is gone, because it forwards with a proof.
    fn ranked_sources(&self, table: &TableRecord) -> Vec<String> {
        let (global, catalog) = (self.control.global_state(), self.catalog());
        let replicas = table.global.iter().filter(|_| global.has_takeovers());
        let complete = replicas.flat_map(|it| &it.replicas).filter(|(_, status)| {
            matches!(status, ReplicaStatus::Active | ReplicaStatus::Deleting)
        });
        let ranked = complete.filter_map(|(name, _)| {
            let region = global.regions().get(name).filter(|it| it.status != RegionStatus::Lost)?;
            let was_left_for_here =
                region.handover.evacuated_to.as_deref() == Some(catalog.region_name());
            let is_in_service = region.takes_traffic() && !self.notices.is_abandoned(name);
            let has_failed = table.failed_sources.contains(name);
            Some((has_failed, !was_left_for_here, !is_in_service, region.id.number, name))
        });
        BTreeSet::from_iter(ranked).into_iter().map(|(.., name)| name.clone()).collect()
    }
}
