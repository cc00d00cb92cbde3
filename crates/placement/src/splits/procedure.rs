//! The steps of a split, which the parent's leader takes.
//!
//! # Invariants
//!
//! - A split is begun after its preparation, and is aborted only after a later cancellation has left the parent
//!   unsealed. No seal can then follow (`meridian_partition`'s `evaluator::split`).
//! - A split is finished only when both children have committed an entry, which makes each durable on a majority.
//!   Until then the parent keeps its Raft log.
//! - A strong partition is sealed only after every catalog of its table has recorded the children.

use super::errors::{Obstacle, StepError};
use super::strong;
use meridian_base::{GroupId, Incarnation, NodeId, PartitionId};
use meridian_control::region::{
    Command, Done, PartitionRecord, RegionState, Sealed, SplitCommand, SplitOutcome, Stage,
};
use meridian_delivery::progress::removal_command;
use meridian_partition::PartitionReplica;
use meridian_partition::split::boundary::{self, Boundary};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::sleep::closed_replicas::can_sleep;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

/// How long new transactions are refused while those in progress finish, before the split is aborted.
const SEAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The round trips between regions that a transaction may need in addition.
const SEAL_ROUND_TRIPS: u32 = 10;
/// How long one attempt waits for the children to elect their leaders.
const CHILDREN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub enum Cause {
    Size,
    /// Contains the key that halves the requests.
    Load(Vec<u8>),
    Throughput,
    Manual,
    /// A table has become strong, and needs partitions with cluster-wide ids.
    Conversion,
}

impl Cause {
    fn name(&self) -> &'static str {
        match self {
            Cause::Size => "size",
            Cause::Load(_) => "load",
            Cause::Throughput => "throughput",
            Cause::Manual => "manual",
            Cause::Conversion => "conversion",
        }
    }
}

/// The part of [`obstacle`] that any node can check.
pub fn catalog_obstacle(
    node: &NodeContext,
    state: &RegionState,
    record: &PartitionRecord,
) -> Option<Obstacle> {
    let global = node.control.global_state();
    let is_active =
        global.regions().get(&node.options.region).is_some_and(|own| own.status.is_active());
    if let Some(obstacle) = strong::obstacle(node, state, record) {
        Some(obstacle)
    } else if !state.table_by_id(record.table).is_some_and(|table| state.may_split(table)) {
        Some(Obstacle::TableBusy)
    } else if !is_active {
        Some(Obstacle::RegionNotActive)
    } else {
        None
    }
}

/// The reason why a partition cannot begin to split now, if there is one.
pub fn obstacle(
    node: &NodeContext,
    state: &RegionState,
    record: &PartitionRecord,
    hosted: &HostedPartition,
) -> Option<Obstacle> {
    let marks = hosted.replica.marks();
    let members = hosted.group.status();
    // The catalog of a strong partition lists only some voters, so `strong::survey` compares them.
    let is_moving = !record.replicas.learners.is_empty()
        || !members.is_membership_applied
        || members.configs.len() != 1
        || !members.learners.is_empty()
        || hosted.strong.is_none() && members.voters != record.replicas.voters;
    if record.stage != Stage::Active {
        Some(Obstacle::PartitionNotActive)
    } else if hosted.strong.is_some() != state.is_strong(record.id) {
        Some(Obstacle::RegionsNotReady)
    } else if let Some(obstacle) = catalog_obstacle(node, state, record) {
        Some(obstacle)
    } else if marks.freeze.is_some() {
        Some(Obstacle::RegionNotActive)
    } else if marks.is_being_copied() {
        Some(Obstacle::Copying)
    } else if is_moving {
        Some(Obstacle::ReplicaMoving)
    } else {
        None
    }
}

fn has_committed(node: &NodeContext, child: PartitionId) -> bool {
    node.hosting
        .partition(child)
        .is_some_and(|child| child.replica.header().incarnation > Incarnation(0))
}

/// Whether the members of a partition's group must stay as they are. A member that left the parent before it had
/// applied the seal could never open the children, whose quorum counts on it.
pub(crate) fn is_in_split(node: &NodeContext, id: PartitionId) -> bool {
    let is_sealed = node.hosting.marks(id).is_some_and(|marks| marks.seal.is_some());
    node.catalog()
        .partition(id)
        .is_some_and(|record| record.stage.is_in_split() || record.stage.is_active() && is_sealed)
}

/// Whether a group's log must be kept: a member that skipped the seal by a snapshot would lose its copy of the
/// items while the children may have no other.
pub fn retains_log(node: &NodeContext, group: GroupId) -> bool {
    let GroupId::Partition(id) = group else { return false };
    let is_finished =
        node.catalog().partition(id).is_none_or(|record| record.stage == Stage::Retired);
    let children = node.hosting.marks(id).and_then(|marks| Some(marks.seal.as_ref()?.children));
    !is_finished
        && children.is_some_and(|both| !both.into_iter().all(|child| has_committed(node, child)))
}

/// The reason why a split is not known to have finished.
#[derive(Debug, thiserror::Error)]
pub enum Unfinished {
    #[error(transparent)]
    NotSplit(StepError),
    /// The parent may be sealed, in which case its leader finishes the split later.
    #[error(transparent)]
    Unknown(StepError),
}

/// Combines the results of the steps. `children` are those of the parent's seal after both.
fn outcome(
    sealed: Result<Option<()>, StepError>,
    concluded: Result<(), StepError>,
    children: Option<[PartitionId; 2]>,
) -> Result<Option<[PartitionId; 2]>, Unfinished> {
    match (sealed, concluded) {
        (Ok(None), _) => Ok(None),
        (_, Err(error)) => Err(Unfinished::Unknown(error)),
        (Err(error), Ok(())) if children.is_none() => Err(Unfinished::NotSplit(error)),
        (_, Ok(())) => Ok(children),
    }
}

/// The splits that this node runs as the leader of their parents.
pub struct Splits {
    pub(crate) node: Arc<NodeContext>,
    splitting: Mutex<BTreeSet<PartitionId>>,
}

impl Splits {
    pub fn new(node: Arc<NodeContext>) -> Self {
        Splits { node, splitting: Mutex::default() }
    }

    /// The outcome of the splits of a partition that this node leads; `None` if it will never be sealed for one that has
    /// begun so far.
    pub async fn outcome_here(
        self: &Arc<Self>,
        id: PartitionId,
    ) -> Result<Option<SplitOutcome>, StepError> {
        let hosted = self.node.hosting.partition(id).ok_or(StepError::NoLeader)?;
        let splitter = Splitter::claim(self, &hosted).ok_or(Obstacle::InProgress)?;
        splitter.execute_internal(InternalRequest::CancelSplit).await?;
        splitter.await_outcome(Duration::ZERO).await
    }

    pub(super) async fn propose(&self, command: SplitCommand) -> Result<Done, StepError> {
        let done = self.node.control.region(&Command::Split(command)).await;
        let done = done.map_err(|error| StepError::Proposal(error.to_string()))?;
        done.map_err(|refusal| StepError::Proposal(refusal.to_string()))
    }
}

/// The exclusive right on this node to take steps of a partition's split.
pub struct Splitter {
    splits: Arc<Splits>,
    hosted: Arc<HostedPartition>,
}

impl Drop for Splitter {
    fn drop(&mut self) {
        self.splits
            .splitting
            .lock()
            .expect("the lock is not poisoned")
            .remove(&self.hosted.spec.partition);
    }
}

impl Splitter {
    pub fn claim(splits: &Arc<Splits>, hosted: &Arc<HostedPartition>) -> Option<Splitter> {
        let is_free = splits
            .splitting
            .lock()
            .expect("the lock is not poisoned")
            .insert(hosted.spec.partition);
        is_free.then(|| Splitter { splits: Arc::clone(splits), hosted: Arc::clone(hosted) })
    }

    /// Returns the children, or `None` if the partition has no boundary.
    pub async fn split(&self, cause: Cause) -> Result<Option<[PartitionId; 2]>, Unfinished> {
        self.splittable_record().map_err(Unfinished::NotSplit)?;
        if self.hosted.strong.is_some() {
            // An obstacle in another region would waste the scan.
            strong::survey(&self.splits.node, &self.hosted).await.map_err(Unfinished::NotSplit)?;
        }
        let memory_bytes_max = self.splits.node.options.engine_memory_bytes;
        self.execute_internal(InternalRequest::PrepareSplit { memory_bytes_max })
            .await
            .map_err(Unfinished::NotSplit)?;
        let name = cause.name();
        let table = self.splits.node.table_name(self.hosted.spec.table);
        rt::intercept(rt::Point::Progress("split prepared")).await;
        let sealed = self.seal(cause).await;
        rt::intercept(rt::Point::Progress("split sealed")).await;
        let concluded = self.conclude().await;
        let children = self.hosted.replica.marks().seal.as_ref().map(|seal| seal.children);
        let Some(children) = outcome(sealed, concluded, children)? else { return Ok(None) };
        let [left, right] = children.map(|child| child.0);
        tracing::info!(table, partition = %self.hosted.spec.partition, left, right, cause = name, "a partition was split");
        metrics::counter!("meridian_partition_splits_total", "table" => table, "cause" => name)
            .increment(1);
        Ok(Some(children))
    }

    /// The partition's record, if a split may begin.
    fn splittable_record(&self) -> Result<PartitionRecord, StepError> {
        let state = self.splits.node.control.region_state();
        let record =
            state.partitions().get(&self.hosted.spec.partition).ok_or(StepError::NoPartition)?;
        if let Some(obstacle) = obstacle(&self.splits.node, &state, record, &self.hosted) {
            return Err(obstacle.into());
        }
        Ok(PartitionRecord::clone(record))
    }

    /// Begins the split and seals the parent. Returns `None` if the partition has no boundary.
    async fn seal(&self, cause: Cause) -> Result<Option<()>, StepError> {
        let Some(boundary) = self.boundary(cause).await? else { return Ok(None) };
        let record = self.splittable_record()?;
        let children = match &self.hosted.strong {
            Some(_) => strong::begin(&self.splits.node, &self.hosted, &boundary.key).await?,
            None => self.begin(&record, boundary.key.clone()).await?,
        };
        rt::intercept(rt::Point::Progress("split begun")).await;
        let round_trip = self.hosted.strong.as_ref().map_or(Duration::ZERO, |it| it.round_trip);
        let deadline = rt::now() + SEAL_TIMEOUT + SEAL_ROUND_TRIPS * round_trip;
        loop {
            let began = rt::now();
            if self
                .execute_internal(InternalRequest::Seal(Box::new(boundary.clone()), children))
                .await?
            {
                self.hosted.replica.notify_tasks();
                let awaited = self.await_children(children, CHILDREN_TIMEOUT).await;
                metrics::histogram!("meridian_partition_split_pause_seconds")
                    .record(began.elapsed());
                return awaited.map(Some);
            }
            if rt::now() >= deadline {
                return Err(StepError::SealTimeout);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records the split of a regional partition in the catalog, and returns its children.
    async fn begin(
        &self,
        record: &PartitionRecord,
        key: Vec<u8>,
    ) -> Result<[PartitionId; 2], StepError> {
        let parent = record.id;
        let expected_epoch = record.epoch;
        let leader = self.splits.node.id();
        let begin =
            SplitCommand::Begin { parent, expected_epoch, key, leader, is_intermediate: false };
        let begun = self.splits.propose(begin).await?;
        let state = self.splits.node.control.region_state();
        let record =
            state.partitions().get(&parent).filter(|record| begun == Done::Epoch(record.epoch));
        Ok(record.and_then(|record| state.split_of(record)).ok_or(StepError::Aborted)?.children)
    }

    async fn boundary(&self, cause: Cause) -> Result<Option<Boundary>, StepError> {
        let hosted = Arc::clone(&self.hosted);
        let mut scanned = std::pin::pin!(rt::blocking(move || {
            let view = hosted.engine.view()?;
            let spec = &hosted.spec;
            let at = |key: Option<Vec<u8>>| {
                key.map_or(Ok(None), |key| boundary::at_key(view.as_ref(), spec, key))
            };
            match cause {
                Cause::Size => boundary::by_bytes(view.as_ref(), spec),
                Cause::Load(key) => at(Some(key)),
                Cause::Throughput => at(boundary::by_hash(&spec.range)),
                Cause::Manual | Cause::Conversion => match boundary::by_bytes(view.as_ref(), spec)?
                {
                    None => at(boundary::by_hash(&spec.range)),
                    found => Ok(found),
                },
            }
        }));
        loop {
            // Keep the partition awake, because falling asleep would end the preparation.
            self.hosted.record_request();
            if let Ok(found) = rt::timeout(Duration::from_secs(1), &mut scanned).await {
                return Ok(found?);
            }
        }
    }

    async fn await_children(
        &self,
        children: [PartitionId; 2],
        timeout: Duration,
    ) -> Result<(), StepError> {
        let deadline = rt::now() + timeout;
        while !children.into_iter().all(|child| has_committed(&self.splits.node, child)) {
            if rt::now() >= deadline {
                return Err(StepError::ChildrenWithoutLeaders);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Ends the preparation. Then finishes a split in progress, or aborts it.
    pub async fn conclude(&self) -> Result<(), StepError> {
        let parent = self.hosted.spec.partition;
        // Read the record before cancelling. The cancellation prevents the seal only of a split that had already begun,
        // so a later split must not be aborted here.
        let state = self.splits.node.control.region_state();
        self.execute_internal(InternalRequest::CancelSplit).await?;
        let record = state.partitions().get(&parent);
        let Some(record) = record.filter(|record| record.stage == Stage::Splitting) else {
            return Ok(());
        };
        let outcome = self.await_outcome(CHILDREN_TIMEOUT).await?;
        self.splits.propose(state.conclude_split(record, outcome)).await.map(drop)
    }

    /// Returns `None` if the parent is not sealed. The preparation must have been cancelled.
    async fn await_outcome(&self, timeout: Duration) -> Result<Option<SplitOutcome>, StepError> {
        let (header, marks) = self.hosted.replica.state();
        let mut seal = marks.seal.as_ref();
        rt::planted!(
            AbortAfterSeal,
            seal.take_if(|seal| !seal
                .children
                .into_iter()
                .all(|child| has_committed(&self.splits.node, child)))
        );
        let Some(seal) = seal else { return Ok(None) };
        self.await_children(seal.children, timeout).await?;
        let has_findings = header.conflicts > 0 || header.stranded > 0 || header.missed > 0;
        let sealed = Sealed { at_ms: seal.commit_ms, position: header.position.0, has_findings };
        Ok(Some(SplitOutcome { children: seal.children, sealed }))
    }

    /// Removes a retired parent whose retention has passed, once it has no consumer, decision or token record. A
    /// strong parent is only marked as drained, which any sealed replica may do.
    pub async fn remove_if_drained(&self) -> Result<(), StepError> {
        let is_drained = |replica: &PartitionReplica| {
            replica.marks().seal.is_some()
                && can_sleep(replica, &Default::default()).unwrap_or(false)
        };
        let mut may_remove = self.hosted.replica.inspect(is_drained).await;
        rt::planted!(EarlyParentRemoval, may_remove = true);
        if !may_remove {
            return Err(StepError::ParentNotDrained);
        }
        // A member that misses the seal loses its items, and needs snapshots of both children. To a follower, all
        // other members appear to lag.
        let status = self.hosted.group.status();
        let marks = self.hosted.replica.marks();
        let lags = |voter: &NodeId| {
            *voter != self.splits.node.id() && status.matched.get(voter).copied() < status.last
        };
        let sealed_ms = marks.seal.as_ref().map_or(0, |seal| seal.commit_ms);
        let is_recent = self.splits.node.options.clock.now_ms()
            < sealed_ms.saturating_add(self.splits.node.options.repair_delay_ms);
        if is_recent && status.voters.iter().any(lags) {
            return Err(StepError::MemberBehind);
        }
        self.splits.propose(removal_command(&self.splits.node, &self.hosted)).await.map(drop)
    }

    async fn execute_internal(&self, order: InternalRequest) -> Result<bool, StepError> {
        self.hosted
            .execute_internal(order)
            .await
            .map_err(|refused| StepError::InternalRequest(refused.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_that_may_still_finish_is_not_reported_as_failed() {
        let children = Some([PartitionId(2), PartitionId(3)]);
        let error = || StepError::ChildrenWithoutLeaders;
        for seal in [children, None] {
            assert!(matches!(
                outcome(Err(error()), Err(error()), seal),
                Err(Unfinished::Unknown(_))
            ));
        }
        assert!(matches!(
            outcome(Ok(Some(())), Err(error()), children),
            Err(Unfinished::Unknown(_))
        ));
        assert_eq!(outcome(Err(error()), Ok(()), children).unwrap(), children);
        assert!(matches!(outcome(Err(error()), Ok(()), None), Err(Unfinished::NotSplit(_))));
    }
}
