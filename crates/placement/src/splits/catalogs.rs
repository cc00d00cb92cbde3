//! Ends the splits of strong partitions in this region's catalog, and removes their parents. It runs on the leader of
//! the region group, so a region catches up by itself, whatever it has missed since a split began.
//!
//! # Invariants
//!
//! - A split is aborted only if the parent's leader, asked after the record was read, has found the parent unsealed.
//! - A parent is first removed when every region has marked it as drained, because the last region to need it would
//!   have no quorum.
//!
//! Tested by `cluster_tests/strong/splits.rs` of `meridian-node`, and by the cluster simulation.

use super::errors::StepError;
use super::procedure::Splits;
use super::strong::find_leader;
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::PartitionId;
use meridian_control::region::{
    PartitionRecord, RegionState, Split, SplitCommand, SplitOutcome, TableRecord,
};
use meridian_control::table::TableStatus;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_replication::global_tables::partition_maps::{MapResult, other_maps};
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of an unfinished split.
const SPLIT_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between checks of the retired parents.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the parent's leader may take to respond.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);

pub struct StrongSplits {
    splits: Arc<Splits>,
    removals_at: rt::Instant,
}

impl StrongSplits {
    pub fn new(splits: Arc<Splits>) -> Self {
        StrongSplits { splits, removals_at: rt::now() }
    }

    /// Takes the next step of each split of a table.
    async fn advance(&self, state: &RegionState, table: &TableRecord) {
        let Some(shared) = &table.global else { return };
        let others = other_maps(&self.splits.node, table.id, shared).await;
        for (parent, split) in Vec::from_iter(table.strong_splits()) {
            let Some(record) = state.partitions().get(&parent) else { continue };
            let done = match split.sealed {
                None => self.conclude(state, record, &others).await,
                Some(_) if state.ancestors(record).next().is_some() => continue,
                Some(_) => self.remove_if_released(record, split, &others).await,
            };
            if let Err(error) = done {
                tracing::debug!(partition = %parent, why = %error, "a step of a split will be retried");
            }
        }
    }

    async fn conclude(
        &self,
        state: &RegionState,
        record: &PartitionRecord,
        others: &[MapResult],
    ) -> Result<(), StepError> {
        // Once a region has finished, replicas move, and the parent's leader may no longer host the children.
        let finished =
            others.iter().flatten().flatten().find_map(|map| map.splits.get(&record.id)?.outcome());
        let outcome = match finished {
            Some(outcome) => Some(outcome),
            None => self.ask_leader(record.id).await?,
        };
        self.splits.propose(state.conclude_split(record, outcome)).await.map(drop)
    }

    async fn ask_leader(&self, parent: PartitionId) -> Result<Option<SplitOutcome>, StepError> {
        let node = &self.splits.node;
        let leader = find_leader(node, parent).await.ok_or(StepError::NoLeader)?;
        if leader == node.id() {
            let outcome = rt::timeout(OUTCOME_TIMEOUT, self.splits.outcome_here(parent)).await;
            return outcome.map_err(|_| StepError::NoLeader)?;
        }
        let request = Bytes::from(encode(&ControlRequest::SplitOutcome { partition: parent.0 }));
        let response = node.peers.call(leader, Kind::Control, request, OUTCOME_TIMEOUT).await;
        let response = response.map_err(|error| StepError::InternalRequest(error.to_string()))?;
        match decode(&response) {
            Ok(ControlResponse::SplitOutcome(outcome)) => Ok(outcome),
            _ => Err(StepError::NoLeader),
        }
    }

    async fn remove_if_released(
        &self,
        record: &PartitionRecord,
        split: &Split,
        others: &[MapResult],
    ) -> Result<(), StepError> {
        let parent = record.id;
        // A region without the table has no use for the parent. If it joins with it, it learns of the removal.
        let has_released = |other: &MapResult| match other {
            Ok(Some(map)) => map.splits.get(&parent).is_some_and(|split| split.drained.is_some()),
            Ok(None) => true,
            Err(_) => false,
        };
        let is_released = split.drained.is_some() && others.iter().all(has_released);
        if is_released || others.iter().flatten().flatten().any(|map| map.has_removed(record)) {
            let discards = split.drained.clone().unwrap_or_default();
            self.splits.propose(SplitCommand::RemoveWithDiscards { parent, discards }).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl RegionTask for StrongSplits {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let state = self.splits.node.control.region_state();
        let is_removal_due = rt::now() >= self.removals_at;
        if is_removal_due {
            self.removals_at = rt::now() + REMOVAL_INTERVAL;
        }
        let mut next = None;
        let tables = state.tables().values().filter(|table| {
            table.status != TableStatus::Deleting && table.strong_splits().next().is_some()
        });
        for table in Vec::from_iter(tables) {
            if table.strong_splits().any(|(_, split)| split.sealed.is_none()) {
                next = Some(SPLIT_INTERVAL);
            } else {
                next = next.or(Some(REMOVAL_INTERVAL));
                if !is_removal_due {
                    continue;
                }
            }
            self.advance(&state, table).await;
        }
        Ok(next)
    }
}
