//! Transfers the ownership of a table from its region to the global group, and back.
//!
//! # Invariants
//!
//! - Each attempt is decided once. A region therefore knows the outcome from any state that has decided it.

use crate::global::{Command, CommandResult, Done, GlobalState, Refusal};
use crate::stored;
use crate::table::ReplicaStatus;
use meridian_base::RegionId;
use serde::{Deserialize, Serialize};

/// A region's request to make one of its tables global or strong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRequest {
    /// Increases with each request of the region.
    pub attempt: u64,
    /// The commands that create the global record and its replicas. They are applied atomically.
    pub commands: Vec<Command>,
}

/// All pending requests of a region, in order. Deciding one therefore never skips an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shares {
    #[serde(with = "stored::id")]
    pub region: RegionId,
    /// The region's [followed](crate::region::RegionState::followed_revision) revision when the requests were read.
    pub followed: u64,
    pub requests: Vec<ShareRequest>,
}

impl GlobalState {
    /// The number of the region's last request to share a table that was granted or refused.
    pub fn last_decided_share(&self, region: &str) -> u64 {
        self.decided_shares.get(region).copied().unwrap_or(0)
    }

    /// Whether this global group assigned a revision. If not, an earlier group did, and this group may lack that
    /// group's last decisions.
    pub fn has_assigned_revision(&self, revision: u64) -> bool {
        revision > self.predecessors.revision
    }

    pub(in crate::global) fn share(&mut self, shares: &Shares) -> CommandResult {
        let region = self.region_numbered(shares.region.number);
        let region = region
            .filter(|(name, it)| it.id == shares.region && self.nodes_of(name).next().is_some());
        let region = region.ok_or(Refusal::RegionNotFound)?.0.clone();
        if !self.has_assigned_revision(shares.followed) {
            return Err(Refusal::StaleVersion { current: self.revision() });
        }
        for request in &shares.requests {
            if request.attempt > self.last_decided_share(&region) {
                self.decided_shares.insert(region.clone(), request.attempt);
                // A refusal is a decision too: the table stays regional.
                let _ = self.execute_if(&[], &request.commands);
            }
        }
        Ok(Done::Changed)
    }

    pub(in crate::global) fn return_table_to_region(
        &mut self,
        name: &str,
        keeper: &str,
    ) -> CommandResult {
        if self.is_backfilling(name, keeper) {
            return Err(Refusal::Partial);
        }
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        for (region, replica) in &table.replicas {
            let stays = matches!(replica.status, ReplicaStatus::Creating | ReplicaStatus::Active);
            if stays && region != keeper {
                return Err(Refusal::ReplicaInUse { status: replica.status });
            }
        }
        // Without the record, a region that is out of service would keep its replica as a regional table.
        table
            .replicas
            .retain(|region, it| region != keeper && it.status == ReplicaStatus::Deleting);
        if table.replicas.is_empty() {
            self.tables.remove(name);
        }
        Ok(Done::Changed)
    }
}
