//! Finds the leader of a partition, and retries a request that a replica refused with `NotLeader`.
//!
//! A retry follows the refusing replica's hint if there is one, and otherwise tries the next voter after a backoff.
//! Only requests that were certainly not applied are retried.

use super::{Attempt, BACKOFF_MAX, BACKOFF_MIN, Items, REQUEST_TIMEOUT};
use crate::messages::items::{ItemRequest, ItemResponse};
use crate::refused::ItemError;
use meridian_api::leader_hint::LeaderHint;
use meridian_base::{NodeId, PartitionId, TableId};
use meridian_control::region::{Catalog, PartitionRecord};
use meridian_routing::fencing::Tokens;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

impl Items {
    /// Sends a request to the leader of the partition that `find` returns. `arrived` is the time of the first attempt.
    pub(super) async fn send_to_leader(
        &self,
        find: impl Fn(&Catalog) -> Result<Arc<PartitionRecord>, ItemError>,
        request: &ItemRequest,
        arrived: rt::Instant,
        tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, ItemError> {
        let deadline = rt::now() + REQUEST_TIMEOUT;
        let mut backoff = BACKOFF_MIN;
        let mut attempts = 0;
        loop {
            let partition = find(&self.catalog())?;
            if request.is_client_write() && self.is_overdue(&partition, arrived) {
                metrics::counter!("meridian_notice_refusals_total").increment(1);
                return Err(ItemError::Unavailable);
            }
            let target = self.leader_of(&partition, attempts);
            let waited = if attempts == 0 { Duration::ZERO } else { arrived.elapsed() };
            match self.attempt(target, &partition, request, waited, tokens).await {
                Attempt::Responded(response) => return Ok(response),
                Attempt::Failed(error) => return Err(error),
                Attempt::Retry(hint) => {
                    let has_new_hint = self.record_hint(partition.id, target, hint);
                    if !has_new_hint || attempts % 4 == 3 {
                        rt::sleep(backoff).await;
                        backoff = (backoff * 2).min(BACKOFF_MAX);
                    }
                }
                Attempt::Moved => return Err(self.moved_error(partition.id)),
            }
            attempts += 1;
            if rt::now() >= deadline {
                return Err(ItemError::Unavailable);
            }
        }
    }

    fn is_overdue(&self, partition: &PartitionRecord, arrived: rt::Instant) -> bool {
        self.notices.is_overdue(arrived) && self.may_overwrite_newer_writes(partition.table)
    }

    /// Only the writes of a global table that is not strong can overwrite newer writes of another region.
    pub(super) fn may_overwrite_newer_writes(&self, table: TableId) -> bool {
        (self.catalog().table_by_id(table))
            .is_some_and(|table| table.global.is_some() && table.strong().is_none())
    }

    /// The probable leader of a partition of `table`, if that is another node of this region.
    pub fn leader_hint(&self, table: TableId, partition: PartitionId) -> Option<LeaderHint> {
        let catalog = self.catalog();
        let record = catalog.partition(partition).filter(|record| record.table == table)?;
        let leader = match catalog.state().is_strong(partition) {
            // `leader_of` names any local voter.
            true => self.hosting.partition(partition)?.group.leader(),
            false => Some(self.leader_of(record, 0)),
        };
        let leader = leader.filter(|id| *id != self.node && catalog.node(*id).is_some())?;
        let key_name = catalog.table_by_id(table)?.definition.key.partition.name.clone();
        Some(LeaderHint { leader, hashes: record.range.hashes()?, key_name })
    }

    /// The probable leader. Each failed attempt selects another replica.
    fn leader_of(&self, partition: &PartitionRecord, attempts: usize) -> NodeId {
        if partition.id.is_cluster_wide() && self.catalog().state().is_strong(partition.id) {
            return self.local_voter(partition, attempts);
        }
        // If the catalog lags behind a conversion, the leader may be in another region, which has its own stream.
        let is_in_region = |node: &NodeId| {
            !partition.id.is_cluster_wide() || self.catalog().state().nodes().contains_key(node)
        };
        if let Some(hosted) = self.hosting.partition(partition.id) {
            if hosted.group.leader_term().is_some() {
                return self.node;
            }
            let leader = hosted.group.leader().filter(is_in_region);
            if let Some(leader) = leader.filter(|l| *l != self.node && attempts < 4) {
                return leader;
            }
        }
        if let Some(sleeping) = self.hosting.sleeping_partition(partition.id)
            && let Some(leader) = sleeping.status.leader.filter(|_| attempts == 0)
        {
            return leader;
        }
        let hint = self.hints.lock().expect("the lock is not poisoned").get(&partition.id).copied();
        if let Some(leader) = hint.filter(is_in_region) {
            return leader;
        }
        let voters = &partition.replicas.voters;
        let first = partition.first_leader.and_then(|l| voters.iter().position(|v| *v == l));
        let index = first.unwrap_or(0) + attempts;
        voters.get(index % voters.len().max(1)).copied().unwrap_or(self.node)
    }

    /// Records the hint of a refusing replica. Returns true if the hint names another node than that replica's.
    fn record_hint(
        &self,
        partition: PartitionId,
        refusing_node: NodeId,
        hint: Option<NodeId>,
    ) -> bool {
        let mut hints = self.hints.lock().expect("the lock is not poisoned");
        match hint.filter(|leader| *leader != refusing_node) {
            Some(leader) => {
                hints.insert(partition, leader);
                true
            }
            None => {
                hints.remove(&partition);
                false
            }
        }
    }
}
