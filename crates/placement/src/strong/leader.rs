//! The leader task of a partition with a cluster-wide id. It transfers the leadership to the most suitable region,
//! maintains the members, and drops the consumers of regions that have left.

use super::members::{region_of, region_that_may_lose_its_voter};
use super::successor::{Suitability, better_regions};
use crate::splits::procedure::is_in_split;
use crate::strong::members::maintain_members;
use async_trait::async_trait;
use meridian_base::{NodeId, RegionId, TableId};
use meridian_control::region::{RegionState, origin_of};
use meridian_control::strong::Strong;
use meridian_partition::Consumer;
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::is_fit_to_lead;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::partitions::strong::StrongReplica;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// The period over which the regions' writes are compared.
const WINDOW: Duration = Duration::from_secs(5);
/// How long a transfer or a change of members may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

pub struct StrongLeader {
    node: Arc<NodeContext>,
    hosted: Arc<HostedPartition>,
    term: Option<u64>,
    window_ends_at: rt::Instant,
}

impl StrongLeader {
    pub fn new(node: &Arc<NodeContext>, hosted: &Arc<HostedPartition>) -> Self {
        let node = Arc::clone(node);
        let hosted = Arc::clone(hosted);
        StrongLeader { node, hosted, term: None, window_ends_at: rt::now() }
    }

    /// The writes by region, once at the end of each window of a term.
    fn writes(&mut self, replica: &StrongReplica, is_new_term: bool) -> BTreeMap<u16, u64> {
        if !is_new_term && rt::now() < self.window_ends_at {
            return BTreeMap::new();
        }
        self.window_ends_at = rt::now() + WINDOW;
        Some(replica.take_writes()).filter(|_| !is_new_term).unwrap_or_default()
    }

    /// A voter that should lead instead of this node.
    async fn successor(
        &self,
        replica: &StrongReplica,
        strong: &Strong,
        writes: &BTreeMap<u16, u64>,
    ) -> Option<NodeId> {
        let node = &self.node;
        let global = self.node.control.global_state();
        let avoided =
            region_that_may_lose_its_voter(&global, &self.hosted.group, self.hosted.spec.table);
        let regions = global.regions().iter().map(|(name, region)| {
            let suitability = match name.as_str() {
                name if strong.phase.keeper() == Some(name) => Suitability::Keeper,
                name if strong.is_witness(name) => Suitability::Witness,
                name if avoided == Some(name) => Suitability::OutOfService,
                _ if region.status.is_active() => Suitability::Active,
                _ => Suitability::OutOfService,
            };
            (region.id.number, suitability)
        });
        let state = node.control.region_state();
        let takes_replicas = |id: &NodeId| {
            global.nodes().get(id).is_some_and(|it| it.state.takes_replicas())
                && state.nodes().get(id).is_none_or(|it| it.state.takes_replicas())
        };
        let own = self.hosted.spec.region.number;
        let must_leave = !takes_replicas(&node.id());
        for region in better_regions(own, must_leave, &regions.collect(), writes) {
            let name = global.region_numbered(region)?.0.as_str();
            let mut voters = replica.caught_up_voters();
            voters.retain(|id| {
                *id != node.id() && takes_replicas(id) && region_of(&global, *id) == Some(name)
            });
            // Spreads the partitions of a table over the nodes of the region.
            let first = self.hosted.spec.partition.0 % (voters.len().max(1) as u64);
            voters.rotate_left(usize::try_from(first).unwrap_or(0));
            for voter in voters {
                if !node.performance.is_evicted(voter) && is_fit_to_lead(node, voter).await {
                    return Some(voter);
                }
            }
        }
        None
    }

    /// Whether the region that owns a consumer has been removed or rebuilt.
    fn is_gone(&self, owner: RegionId) -> bool {
        let global = self.node.control.global_state();
        global.region_numbered(owner.number).is_some_and(|(name, known)| {
            known.id > owner || known.id == owner && global.nodes_of(name).next().is_none()
        })
    }

    /// Drops the consumers of regions that have left, which would retain the change log forever.
    async fn drop_abandoned_consumers(&self) -> Result<(), String> {
        let hosted = &self.hosted;
        let id = self.hosted.spec.partition;
        for consumer in hosted.replica.marks().cursors.keys().copied() {
            let owner = match consumer {
                Consumer::Foreign(region, _) => region,
                Consumer::Index(index) => origin_of(TableId(index)),
                _ => continue,
            };
            if owner == hosted.spec.region {
                continue;
            }
            if hosted.strong.is_none() {
                let is_wanted = |state: &RegionState| state.is_strong(id);
                if !self.node.drop_consumer(hosted, consumer, is_wanted).await {
                    return Err("a consumer of another region is not dropped yet".to_owned());
                }
            } else if self.is_gone(owner) {
                let order =
                    hosted.replica.to_stored_request(InternalRequest::DropConsumer(consumer));
                hosted
                    .execute_internal_as_leader(order)
                    .await
                    .map_err(|refused| refused.to_string())?;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl LeaderTask for StrongLeader {
    fn name(&self) -> &'static str {
        "strong"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        let is_new_term = std::mem::replace(&mut self.term, term) != term;
        if term.is_none() {
            return Ok(None);
        }
        let hosted = Arc::clone(&self.hosted);
        let state = self.node.control.region_state();
        let Some((replica, strong)) =
            hosted.strong.as_ref().zip(state.strong_of(hosted.spec.partition))
        else {
            return self.drop_abandoned_consumers().await.map(|()| None);
        };
        if !replica.reaches_quorum() {
            return Ok(Some(INTERVAL));
        }
        let writes = self.writes(replica, is_new_term);
        if let Some(to) = self.successor(replica, strong, &writes).await {
            tracing::info!(group = %hosted.group.id(), to = to.0, "transferring the leadership of a strong partition");
            metrics::counter!("meridian_leader_transfers_total").increment(1);
            return hosted
                .group
                .hand_over_and_wait(to, STEP_TIMEOUT)
                .await
                .map_err(|e| e.to_string())
                .map(|()| Some(INTERVAL));
        }
        if is_in_split(&self.node, hosted.spec.partition) {
            return Ok(Some(INTERVAL));
        }
        let step = maintain_members(&self.node, &hosted.group, hosted.spec.table, strong);
        let maintained = rt::timeout(STEP_TIMEOUT, step).await;
        maintained.map_err(|late| late.to_string())?.map_err(|error| error.to_string())?;
        self.drop_abandoned_consumers().await?;
        Ok(Some(INTERVAL))
    }
}
