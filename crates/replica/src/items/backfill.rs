//! Chooses the region that serves a table while this region's replica is being backfilled.
//!
//! # Invariants
//!
//! - Without a failure, all nodes choose the region that routers chose before this region had the table.
//! - A source that stops responding is replaced through the region's state, so all nodes switch to the same new source.
//!   They do not switch back when the old source responds again, because it may lack writes that the new one has
//!   served.
//! - A region that the routers have left is recorded in the same way, because a node forgets their notices when it restarts.
//!   It becomes the source again only if the current source fails, or if it has been failed back and the routers leave
//!   the current source.
//! - A node that is still replaying the beginning of the global log chooses no source.
//!
//! Tested by `cluster_tests/regions/backfills.rs` of `meridian-node`, and by the simulation's `cold-items` and `takeover`.

use super::Items;
use crate::network::is_alive;
use meridian_control::global::RegionStatus;
use meridian_control::region::TableRecord;
use meridian_routing::homes::{HomeRank, SourceCandidate, backfill_sources};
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

    /// The next value of [`TableRecord::failed_sources`], if it lacks a region that the routers have left. If they
    /// have left the source for a recorded region that has been failed back, that region becomes the source again.
    pub fn abandoned_sources(&self, table: &TableRecord) -> Option<BTreeSet<String>> {
        let sources = self.ranked_sources(table);
        let mut source = sources.first()?;
        let mut failed = table.failed_sources.clone();
        let global = self.control.global_state();
        let takes_traffic =
            |region: &str| global.regions().get(region).is_some_and(|it| it.takes_traffic());
        let is_abandoned = |region: &str| self.notices.is_abandoned(region);
        // Without a failback, nothing shows that a recorded region has the writes that the source has served.
        let has_failed_back = |region: &str| {
            global.regions().get(region).is_some_and(|it| it.restored_ms > Some(table.created_ms))
        };
        let can_serve = |region: &str| {
            has_failed_back(region)
                && takes_traffic(region)
                && !is_abandoned(region)
                && self.responds(region)
        };
        if takes_traffic(source)
            && is_abandoned(source)
            && let Some(successor) = sources.iter().find(|region| can_serve(region))
        {
            failed.remove(successor);
            source = successor;
        }
        failed.extend(sources.iter().filter(|it| *it != source && is_abandoned(it)).cloned());
        (failed != table.failed_sources).then_some(failed)
    }

    fn responds(&self, region: &str) -> bool {
        self.control.global_state().nodes_of(region).any(|(node, _)| is_alive(&self.peers, node))
    }

    /// The possible sources, the preferred one first.
    fn ranked_sources(&self, table: &TableRecord) -> Vec<String> {
        let global = self.control.global_state();
        if !global.is_supported() {
            return Vec::new();
        }
        let catalog = self.catalog();
        let replicas = table.global.iter().flat_map(|it| &it.replicas);
        let candidates = replicas.filter_map(|(name, status)| {
            let region = global.regions().get(name)?;
            let rank = HomeRank {
                is_stale: table.failed_sources.contains(name),
                was_evacuated_here: region.handover.evacuated_to.as_deref()
                    == Some(catalog.region_name()),
                is_in_service: region.takes_traffic() && !self.notices.is_abandoned(name),
                number: Some(region.id.number.into()),
            };
            Some(SourceCandidate {
                region: name.as_str(),
                status: *status,
                is_region_lost: region.status == RegionStatus::Lost,
                rank,
            })
        });
        backfill_sources(candidates).into_iter().map(str::to_owned).collect()
    }
}
