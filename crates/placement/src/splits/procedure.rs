//! The steps of a split, which the parent's leader takes.
//!
//! # Invariants
//!
//! - A split is begun after its preparation, and is aborted only after a later cancellation has left the parent
//!   unsealed. No seal can then follow (`meridian_partition`'s `evaluator::split`).
//! - A split is finished only when both children have committed an entry, which makes each durable on a majority.
//!   Until then the parent keeps its Raft log.

use super::policy;
use meridian_base::{GroupId, Incarnation, NodeId, PartitionId};
use meridian_control::feature_level::Feature;
use meridian_control::region::{
    Command, Done, PartitionRecord, RegionState, Sealed, SplitCommand, Stage,
};
use meridian_delivery::progress::removal_of;
use meridian_partition::split::boundary::{self, Boundary};
use meridian_partition::{PartitionReplica, Seal};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::sleep::closed_replicas::can_sleep;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

/// How long new transactions are refused for those in progress to end, before the split is aborted.
const SEAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one attempt waits for the children to elect their leaders.
const CHILDREN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub enum Cause {
    Size,
    /// With the key that halves the requests.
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

const TABLE_BUSY: &str = "the table is being created, deleted, filled or backed up, or one of its indexes is being built";
const COPYING: &str = "the partition is being copied to another region or to a backup";
const MOVING: &str = "a replica of the partition is being moved";
const NOT_ACTIVE: &str = "the region is not Active, or its replica of the table is being removed";
const STRONG: &str = "the table is strongly consistent across regions";
const FOREIGN: &str = "another region converted the table, so its splits require feature level 4: upgrade every \
                       node, then run `meridian admin upgrade finalize`";
pub(super) const IN_PROGRESS: &str = "the partition is being split already";
pub(super) const INDIVISIBLE: &str =
    "the partition holds a single item or item collection that cannot be divided";

/// Whether a refusal ends by itself. Other nodes send it only as text.
pub(super) fn is_temporary(refusal: &str) -> bool {
    [TABLE_BUSY, COPYING, MOVING, IN_PROGRESS].iter().any(|reason| refusal.contains(reason))
}

/// The part of [`obstacle`] that any node can check.
pub fn catalog_obstacle(
    node: &NodeContext,
    state: &RegionState,
    record: &PartitionRecord,
) -> Option<&'static str> {
    let global = node.control.global_state();
    let is_active =
        global.regions().get(&node.options.region).is_some_and(|own| own.status.is_active());
    if state.is_fixed_by_conversion(record) {
        Some(STRONG)
    } else if record.id.assigned_by().is_some_and(|region| Some(region) != state.region())
        && !node.feature_level().allows(Feature::ForeignSplits)
    {
        Some(FOREIGN)
    } else if !state.table_by_id(record.table).is_some_and(|table| state.may_split(table)) {
        Some(TABLE_BUSY)
    } else {
        (!is_active).then_some(NOT_ACTIVE)
    }
}

/// Why a partition cannot begin to split now.
pub fn obstacle(
    node: &NodeContext,
    state: &RegionState,
    record: &PartitionRecord,
    hosted: &HostedPartition,
) -> Option<String> {
    if let Err(error) = node.feature_level().require(Feature::Splits) {
        return Some(error.to_string());
    }
    if record.id.is_cluster_wide()
        && let Err(error) = node.feature_level().require(Feature::ResizedConversions)
    {
        return Some(error.to_string());
    }
    let (marks, members) = (hosted.replica.marks(), hosted.group.status());
    let is_moving = !record.replicas.learners.is_empty()
        || !members.members_settled
        || members.configs.len() != 1
        || !members.learners.is_empty()
        || members.voters != record.replicas.voters;
    let why = if record.stage != Stage::Active {
        "the partition is being split, or has already been split"
    } else if hosted.strong.is_some() {
        STRONG
    } else if let Some(why) = catalog_obstacle(node, state, record) {
        why
    } else if marks.freeze.is_some() {
        NOT_ACTIVE
    } else if marks.is_being_copied() {
        COPYING
    } else if is_moving {
        MOVING
    } else {
        return None;
    };
    Some(why.to_owned())
}

fn has_committed(node: &NodeContext, child: PartitionId) -> bool {
    node.hosting
        .partition(child)
        .is_some_and(|child| child.replica.header().incarnation > Incarnation(0))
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

/// Why a split is not known to have finished.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfinished {
    #[error("{0}")]
    NotSplit(String),
    /// The parent may be sealed, in which case its leader finishes the split later.
    #[error("{0}")]
    Unknown(String),
}

/// Combines the results of the steps. `children` are those of the parent's seal after both.
fn outcome(
    sealed: Result<Option<()>, String>,
    concluded: Result<(), String>,
    children: Option<[PartitionId; 2]>,
) -> Result<Option<[PartitionId; 2]>, Unfinished> {
    match (sealed, concluded) {
        (Ok(None), _) => Ok(None),
        (_, Err(why)) => Err(Unfinished::Unknown(why)),
        (Err(why), Ok(())) if children.is_none() => Err(Unfinished::NotSplit(why)),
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
}

impl Deref for Splits {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

/// The exclusive right on this node to take steps of a partition's split.
pub struct Splitter {
    node: Arc<Splits>,
    hosted: Arc<HostedPartition>,
}

impl Drop for Splitter {
    fn drop(&mut self) {
        self.node.splitting.lock().expect("no holder panics").remove(&self.hosted.spec.partition);
    }
}

impl Splitter {
    pub fn claim(node: &Arc<Splits>, hosted: &Arc<HostedPartition>) -> Option<Splitter> {
        let is_free =
            node.splitting.lock().expect("no holder panics").insert(hosted.spec.partition);
        is_free.then(|| Splitter { node: Arc::clone(node), hosted: Arc::clone(hosted) })
    }

    /// Returns the children; none if the partition has no boundary.
    pub async fn split(&self, cause: Cause) -> Result<Option<[PartitionId; 2]>, Unfinished> {
        self.splittable().map_err(Unfinished::NotSplit)?;
        let memory_bytes_max = self.node.options.engine_memory_bytes;
        self.order(Order::PrepareSplit { memory_bytes_max }).await.map_err(Unfinished::NotSplit)?;
        let (name, table) = (cause.name(), self.node.table_name(self.hosted.spec.table));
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
    fn splittable(&self) -> Result<PartitionRecord, String> {
        let state = self.node.control.region_state();
        let record = state
            .partitions()
            .get(&self.hosted.spec.partition)
            .ok_or("the partition no longer exists")?;
        obstacle(&self.node, &state, record, &self.hosted)
            .map_or_else(|| Ok(PartitionRecord::clone(record)), Err)
    }

    /// Begins the split and seals the parent; none if the partition has no boundary.
    async fn seal(&self, cause: Cause) -> Result<Option<()>, String> {
        let Some(boundary) = self.boundary(cause).await? else { return Ok(None) };
        let record = self.splittable()?;
        let (parent, key, leader) = (record.id, boundary.key.clone(), self.node.id());
        let state = self.node.control.region_state();
        let (expected_epoch, is_intermediate) =
            (record.epoch, policy::is_intermediate(&self.node, &state, &record));
        let begin = SplitCommand::Begin { parent, expected_epoch, key, leader, is_intermediate };
        let begun = self.propose(begin).await?;
        let state = self.node.control.region_state();
        let record =
            state.partitions().get(&parent).filter(|record| begun == Done::Epoch(record.epoch));
        let children = record
            .and_then(|record| state.split_of(record))
            .ok_or("the split was aborted")?
            .children;
        rt::intercept(rt::Point::Progress("split begun")).await;
        let deadline = rt::now() + SEAL_TIMEOUT;
        loop {
            let began = rt::now();
            if self.order(Order::Seal(Box::new(boundary.clone()), children)).await? {
                self.hosted.notify_tasks();
                let awaited = self.await_children(children).await;
                metrics::histogram!("meridian_partition_split_pause_seconds")
                    .record(began.elapsed());
                return awaited.map(Some);
            }
            if rt::now() >= deadline {
                return Err("timed out waiting for transactions or parked changes".to_owned());
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    async fn boundary(&self, cause: Cause) -> Result<Option<Boundary>, String> {
        let hosted = Arc::clone(&self.hosted);
        let mut scanned = std::pin::pin!(rt::blocking(move || {
            let (view, spec) = (hosted.engine.view()?, &hosted.spec);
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
            // Sleep would end the preparation.
            self.hosted.used();
            if let Ok(found) = rt::timeout(Duration::from_secs(1), &mut scanned).await {
                return found.map_err(|error| error.to_string());
            }
        }
    }

    async fn await_children(&self, children: [PartitionId; 2]) -> Result<(), String> {
        let deadline = rt::now() + CHILDREN_TIMEOUT;
        while !children.into_iter().all(|child| has_committed(&self.node, child)) {
            if rt::now() >= deadline {
                return Err("the new partitions have no leaders yet".to_owned());
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Ends the preparation. Then finishes a split in progress, or aborts it.
    pub async fn conclude(&self) -> Result<(), String> {
        let parent = self.hosted.spec.partition;
        // Read first: the cancellation excludes only the splits that were begun before it.
        let record = self.node.control.region_state().partitions().get(&parent).cloned();
        self.order(Order::CancelSplit).await?;
        let Some(record) = record.filter(|record| record.stage == Stage::Splitting) else {
            return Ok(());
        };
        let ((header, marks), expected_epoch) = (self.hosted.replica.state(), record.epoch);
        let is_overlooked = |seal: &Seal| {
            rt::is_planted(rt::Planted::AbortAfterSeal)
                && !seal.children.into_iter().all(|child| has_committed(&self.node, child))
        };
        let Some(seal) = marks.seal.as_ref().filter(|seal| !is_overlooked(seal)) else {
            return self.propose(SplitCommand::Abort { parent, expected_epoch }).await.map(drop);
        };
        self.await_children(seal.children).await?;
        let has_findings = header.conflicts > 0 || header.stranded > 0 || header.missed > 0;
        let sealed = Sealed { at_ms: seal.commit_ms, position: header.position.0, has_findings };
        self.propose(SplitCommand::Finish { parent, expected_epoch, sealed }).await.map(drop)
    }

    /// Removes a retired parent whose retention has passed, once it has no consumer, decision or token record.
    pub async fn remove_if_drained(&self) -> Result<(), String> {
        let is_drained = |replica: &PartitionReplica| {
            replica.marks().seal.is_some()
                && can_sleep(replica, &Default::default()).unwrap_or(false)
        };
        if !self.hosted.replica.inspect(is_drained).await
            && !rt::is_planted(rt::Planted::EarlyParentRemoval)
        {
            return Err("the parent is not drained yet".to_owned());
        }
        // A member that misses the seal loses its items, and needs snapshots of both children.
        let (status, marks) = (self.hosted.group.status(), self.hosted.replica.marks());
        let lags = |voter: &NodeId| {
            *voter != self.node.id() && status.matched.get(voter).copied() < status.last
        };
        let sealed_ms = marks.seal.as_ref().map_or(0, |seal| seal.commit_ms);
        let is_recent = self.node.options.clock.now_ms()
            < sealed_ms.saturating_add(self.node.options.repair_delay_ms);
        if is_recent && status.voters.iter().any(lags) {
            return Err("a member has not received the seal yet".to_owned());
        }
        self.propose(removal_of(&self.node, &self.hosted)).await.map(drop)
    }

    async fn order(&self, order: Order) -> Result<bool, String> {
        self.hosted.order(order).await.map_err(|refused| refused.to_string())
    }

    async fn propose(&self, command: SplitCommand) -> Result<Done, String> {
        let done = self.node.control.region(&Command::Split(command)).await;
        done.map_err(|error| error.to_string())?.map_err(|refusal| refusal.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_that_may_still_finish_is_not_reported_as_failed() {
        let (children, why) = (Some([PartitionId(2), PartitionId(3)]), || "no leader".to_owned());
        for seal in [children, None] {
            assert_eq!(outcome(Err(why()), Err(why()), seal), Err(Unfinished::Unknown(why())));
        }
        assert_eq!(outcome(Ok(Some(())), Err(why()), children), Err(Unfinished::Unknown(why())));
        assert_eq!(outcome(Err(why()), Ok(()), children), Ok(children));
        assert_eq!(outcome(Err(why()), Ok(()), None), Err(Unfinished::NotSplit(why())));
    }
}
