//! Chooses the region that serves a table while this region's replica is being backfilled.
//!
//! # Invariants
//!
//! - Without a failure, all nodes choose the region that routers chose before this region had the table.
//! - Nothing is forwarded below `Feature::Takeovers`, because no fence would stop it when the replica is complete.
//!
//! Tested by `cluster_tests/regions/backfills.rs` of `meridian-node`, and by the simulation's `cold-items`.

use super::Items;
use crate::network::is_alive;
use meridian_control::global::RegionStatus;
use meridian_control::region::TableRecord;
use meridian_control::table::ReplicaStatus;

impl Items {
    /// A replica that is being removed stays the source until it is gone, because it forwards with a proof.
    pub(super) fn backfill_source(&self, table: &TableRecord) -> Option<String> {
        let (global, catalog) = (self.control.global_state(), self.catalog());
        let replicas = &table.global.as_ref().filter(|_| global.has_takeovers())?.replicas;
        let complete = replicas.iter().filter(|(_, status)| {
            matches!(status, ReplicaStatus::Active | ReplicaStatus::Deleting)
        });
        let ranked = complete.filter_map(|(name, _)| {
            let region = global.regions().get(name).filter(|it| it.status != RegionStatus::Lost)?;
            global.nodes_of(name).find(|(node, _)| is_alive(&self.peers, *node))?;
            let was_left_for_here =
                region.handover.evacuated_to.as_deref() == Some(catalog.region_name());
            let is_in_service = region.status.takes_traffic() && !self.notices.is_abandoned(name);
            Some((!was_left_for_here, !is_in_service, region.id.number, name))
        });
        ranked.min().map(|(.., name)| name.clone())
    }
}
