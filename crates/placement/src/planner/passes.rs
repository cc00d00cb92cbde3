//! Executes the planner's steps on the leaders of the control groups.
//!
//! # Invariants
//!
//! - Only the leader of a control group plans for it. Steps are idempotent, so a deposed leader
//!   may repeat one.
//! - A learner leaves its group before it leaves the record, and both happen in one term of the region group. Its
//!   node then deletes the replica, so no change of voters may still promote it; see `promotion`.

use crate::planner::steps::step_here;
use crate::planner::{confirm, floor};
use crate::sleep::remote_wakes::wake_everywhere;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::planner::plan_joins;
use meridian_control::planner::{
    Limits, Observed, Stalls, Step, Usage, UsageHistory, View, global_members,
    leaderless_partitions_to_repair, member_step, plan, plan_tables, region_members,
    unsettled_partitions,
};
use meridian_control::region::{Command as RegionCommand, RegionNode, RegionState};
use meridian_replica::context::NodeContext;
use meridian_replica::health::observe::{
    RegionObservation, Scope, observe, observe_region, planner_limits, silent_ms, to_observed,
};
use meridian_replica::identity::incarnations;
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, GroupChange, GroupStep, decode, encode,
};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Planning interval while tables are being created or deleted.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// Planning interval shortly after a step of a move, when the next one is likely to be due.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
/// Planning interval otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The increase of the interval for each partition of the region while nothing moves, because a pass queries and
/// compares all of them.
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(500);
/// Planning for this many partitions takes about a millisecond, and runs on the current thread.
const PARTITIONS_IN_PLACE_MAX: usize = 500;
/// How long a step may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a pass waits for the steps of strong partitions, so that trouble between regions delays no other table.
const STRONG_STEPS_TIMEOUT: Duration = Duration::from_millis(500);

/// Plans for the region group and the partitions.
pub struct Planner {
    node: Arc<NodeContext>,
    last: FullSurvey,
    history: History,
}

impl Planner {
    pub fn new(node: Arc<NodeContext>) -> Self {
        Planner { node, last: FullSurvey::default(), history: History::new() }
    }
}

#[async_trait]
impl RegionTask for Planner {
    /// The planner adds the members of the region group, without which no node finishes joining.
    fn needs_global_state(&self) -> bool {
        false
    }

    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let state = self.node.control.region_state();
        if self.last.is_due(&state) {
            let is_moving = plan_region(&self.node, &state, Some(&mut self.history)).await;
            self.last = FullSurvey { at: Some(rt::now()), nodes: state.nodes().clone(), is_moving };
        } else {
            plan_region(&self.node, &state, None).await;
            // Each partition of a changing table can cause a tick, so without a pause the surveys would be quadratic.
            rt::sleep(survey_cost(unsettled_partitions(&state).count()).min(IDLE_INTERVAL)).await;
        }
        let state = self.node.control.region_state();
        Ok(Some(if is_pending(&state) {
            BUSY_INTERVAL
        } else if self.history.stepped.is_some_and(|at| at.elapsed() < IDLE_INTERVAL) {
            IDLE_INTERVAL.min(STEP_INTERVAL + survey_cost(state.partitions().len()))
        } else {
            IDLE_INTERVAL
        }))
    }
}

/// Plans for the global group whenever this node leads it. Runs until the node stops.
pub async fn run_global(node: Arc<NodeContext>, report: Arc<TaskReporter>) {
    // A new node registers with its region just after it has been added to the cluster.
    let mut region = node.control.watch_region();
    loop {
        if !report.is_suspended() {
            plan_global(&node).await;
        }
        if let Ok(Err(_)) = rt::timeout(IDLE_INTERVAL, region.changed()).await {
            return;
        }
    }
}

/// What the leader of the region group keeps between surveys of all partitions.
struct History {
    began: rt::Instant,
    stalls: Stalls,
    usage: UsageHistory,
    /// When a move last took a step.
    stepped: Option<rt::Instant>,
}

impl History {
    fn new() -> Self {
        History {
            began: rt::now(),
            stalls: Stalls::default(),
            usage: UsageHistory::default(),
            stepped: None,
        }
    }

    /// Completes a view of all partitions with the history of the earlier views.
    fn update(&mut self, node: &NodeContext, view: &mut View<'_>) {
        let now_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.usage.update(view, now_ms);
        for (partition, target) in self.stalls.update(view, now_ms) {
            tracing::warn!(
                table = node.table_name_of(partition),
                partition = partition.0,
                node = target.0,
                "a new replica makes no progress and will be retried, on another node if possible; see that node's log"
            );
        }
    }
}

/// A survey of all partitions. Other surveys cover only tables that are being created or changed.
#[derive(Default)]
struct FullSurvey {
    at: Option<rt::Instant>,
    nodes: BTreeMap<NodeId, RegionNode>,
    /// Whether replicas or leaderships were about to move.
    is_moving: bool,
}

impl FullSurvey {
    /// Whether the next full survey is due.
    fn is_due(&self, state: &RegionState) -> bool {
        let Some(at) = self.at else { return true };
        let min_age = interval(state.partitions().len(), self.is_moving);
        at.elapsed() >= min_age
            || *state.nodes() != self.nodes
            || self.is_moving && !is_pending(state)
    }
}

/// Interval between surveys of all partitions.
fn interval(partitions: usize, is_moving: bool) -> Duration {
    IDLE_INTERVAL + survey_cost(if is_moving { 0 } else { partitions })
}

fn survey_cost(partitions: usize) -> Duration {
    INTERVAL_PER_PARTITION * u32::try_from(partitions).unwrap_or(u32::MAX)
}

fn is_pending(state: &RegionState) -> bool {
    state.tables().values().any(|table| table.has_pending_change() || state.is_disposable(table))
}

/// The groups of the tables that are being created or changed, and the region group.
fn unsettled_scope(state: &RegionState) -> Scope {
    let partitions = unsettled_partitions(state);
    Scope::Some(partitions.map(GroupId::Partition).chain([GroupId::Region]).collect())
}

/// Keeps the planning for a large region off the threads that serve requests and Raft.
async fn run_in_place_if_small<T>(partitions: usize, work: impl FnOnce() -> T) -> T {
    if partitions > PARTITIONS_IN_PLACE_MAX { rt::long_work::run(work).await } else { work() }
}

/// Returns true if any surveyed replica or leadership is about to move. Plans for all partitions if it is given the
/// history, and otherwise only for the tables that are being created or changed.
async fn plan_region(
    node: &Arc<NodeContext>,
    state: &RegionState,
    mut history: Option<&mut History>,
) -> bool {
    let is_full_survey = history.is_some();
    if state.region().is_none() {
        return false;
    }
    let seen =
        observe_region(node, &if is_full_survey { Scope::All } else { unsettled_scope(state) })
            .await;
    let unconfirmed = node.unconfirmed_members(state, &seen);
    let RegionObservation { groups: observed, mut held_back, spare_bytes, .. } = seen;
    let evicted_only = &node.performance.evicted_nodes() - &held_back;
    held_back.extend(&evicted_only);
    let mut groups: BTreeMap<PartitionId, Observed> = BTreeMap::new();
    let mut own = None;
    for (group, (_, report)) in observed {
        match group {
            GroupId::Partition(id) => drop(groups.insert(id, report)),
            GroupId::Region => own = Some(report),
            GroupId::Global(_) => {}
        }
    }
    let limits = planner_limits(node);
    let silent_ms = silent_ms(node);
    let stalled = BTreeSet::new();
    let usage = Usage::default();
    let mut view = View {
        state,
        silent_ms: silent_ms.clone(),
        held_back,
        evicted_only,
        unconfirmed,
        groups,
        stalled,
        usage,
        limits,
    };
    if is_full_survey {
        let is_missing =
            |id: NodeId| is_live(&silent_ms, id, &limits) && !spare_bytes.contains_key(&id);
        view.usage.is_partial =
            state.nodes().iter().any(|(id, known)| known.state.takes_replicas() && is_missing(*id));
        view.usage.free_bytes =
            spare_bytes.iter().filter_map(|(id, room)| Some((*id, (*room)?))).collect();
    }
    let decide = || match &mut history {
        Some(history) => {
            history.update(node, &mut view);
            plan(&view)
        }
        None => [plan_tables(&view), plan_joins(&view)].concat(),
    };
    let mut steps = run_in_place_if_small(state.partitions().len(), decide).await;
    let has_move = steps.iter().any(Step::is_move);
    let mut is_moving = has_move
        || is_full_survey
            && state.partitions().values().any(|one| !one.replicas.learners.is_empty());
    // Nodes close and remove the replicas that the catalog no longer lists.
    let disposable = state.tables().values().filter(|table| state.is_disposable(table));
    steps.extend(disposable.map(|t| Step::Propose(RegionCommand::TableGone { table: t.id })));
    if let Some(report) =
        own.filter(|report| are_all_registered(report, |id| state.nodes().contains_key(&id)))
    {
        let desired = region_members(state, &report.voters(), &silent_ms, &view.limits);
        let votes =
            |id| state.nodes().get(&id).is_none_or(|known| known.state.log_loss_id().is_none());
        let live = |id: NodeId| votes(id) && is_live(&silent_ms, id, &view.limits);
        steps.extend(member_step(GroupId::Region, &desired, &report, live));
    }
    if is_full_survey {
        is_moving |= wake_leaderless(node, &view).await;
    }
    let leaders = leaders_of(&view);
    let (strong, steps): (Vec<_>, Vec<_>) =
        steps.into_iter().partition(|step| step.partition().is_some_and(|id| state.is_strong(id)));
    let detached = Arc::clone(node);
    let known = leaders.clone();
    let strong = (!strong.is_empty()).then(|| {
        rt::spawn(async move {
            join_all(strong.into_iter().map(|step| execute_step(&detached, step, &known))).await;
        })
    });
    join_all(steps.into_iter().map(|step| execute_step(node, step, &leaders))).await;
    if let Some(strong) = strong {
        let _ = rt::timeout(STRONG_STEPS_TIMEOUT, strong).await;
    }
    if let Some(history) = history.filter(|_| has_move) {
        history.stepped = Some(rt::now());
    }
    is_moving
}

/// Wakes the remaining replicas of the sleeping groups that need a new replica but have lost their leader, so that they
/// elect one. No node reports such a group otherwise. Returns whether there is such a group.
async fn wake_leaderless(node: &NodeContext, view: &View<'_>) -> bool {
    let leaderless = Vec::from_iter(leaderless_partitions_to_repair(view));
    wake_everywhere(node, &leaderless).await;
    !leaderless.is_empty()
}

/// True if every member has registered. Initial members belong to the group before they register,
/// and must not be removed for that reason. A removed node stays in the directory.
fn are_all_registered(report: &Observed, knows: impl Fn(NodeId) -> bool) -> bool {
    report.configs.iter().flatten().chain(&report.learners).all(|id| knows(*id))
}

fn is_live(silent_ms: &BTreeMap<NodeId, u64>, id: NodeId, limits: &Limits) -> bool {
    silent_ms.get(&id).is_some_and(|ms| *ms <= limits.live_ms_max)
}

fn leaders_of(view: &View<'_>) -> BTreeMap<GroupId, NodeId> {
    view.groups.iter().map(|(id, report)| (GroupId::Partition(*id), report.leader)).collect()
}

async fn plan_global(node: &Arc<NodeContext>) {
    let Some(group) = node.hosting.global() else { return };
    let Some(report) = observe(group.id(), &group.status()) else { return };
    let report = to_observed(node.id(), report);
    let state = node.control.global_state();
    let silent_ms = silent_ms(node);
    if state.is_predecessor() || !are_all_registered(&report, |id| state.nodes().contains_key(&id))
    {
        return;
    }
    // A superseded process must not count towards the majority that removes its node.
    if incarnations::follow(node.peers.identity(), &state).is_err() {
        return;
    }
    let limits = planner_limits(node);
    let desired = global_members(&state, &report.voters(), &silent_ms, &limits);
    let votes = |id| state.nodes().get(&id).is_none_or(|known| known.state.log_loss_id().is_none());
    let live = |id: NodeId| votes(id) && is_live(&silent_ms, id, &limits);
    if let Some(step) = member_step(group.id(), &desired, &report, live) {
        execute_step(node, step, &BTreeMap::from([(group.id(), node.id())])).await;
    }
}

/// The voters of the global group as this node knows them, and whether they are the desired voters.
pub fn global_voters(node: &NodeContext) -> (BTreeSet<NodeId>, bool) {
    let Some(status) = node.hosting.global().map(|group| group.status()) else {
        return (BTreeSet::new(), false);
    };
    let voters: BTreeSet<NodeId> = status.voters.iter().copied().collect();
    let state = node.control.global_state();
    let desired = global_members(&state, &voters, &silent_ms(node), &planner_limits(node));
    let is_settled = status.is_membership_applied && status.configs.len() == 1;
    let is_done = is_settled && !state.is_predecessor() && desired.voters == voters;
    (voters, is_done)
}

pub async fn execute_step(node: &NodeContext, step: Step, leaders: &BTreeMap<GroupId, NodeId>) {
    let mut expected = None;
    let (group, change) = match step {
        Step::Propose(command) => return propose(node, &command, leaders).await,
        Step::AddLearner { group, node } => (group, GroupChange::AddLearner(node.0)),
        Step::ChangeVoters { group, before, voters, retain } => {
            expected = Some(before.iter().map(|node| node.0).collect());
            (group, GroupChange::ChangeVoters(voters.iter().map(|n| n.0).collect(), retain))
        }
        Step::RemoveLearner { group, node } => (group, GroupChange::RemoveLearner(node.0)),
        Step::TransferLeader { group, from: _, to } => (group, GroupChange::Transfer(to.0)),
    };
    let may_promote =
        matches!((group, &change), (GroupId::Partition(_), GroupChange::ChangeVoters(..)));
    if !change_group(node, group, change, expected, leaders).await && may_promote {
        // A failed promotion can have advanced the record's epoch, which would start the next pass without a backoff.
        rt::sleep(STEP_INTERVAL).await;
    }
}

async fn propose(node: &NodeContext, command: &RegionCommand, leaders: &BTreeMap<GroupId, NodeId>) {
    let term = node.region_term();
    let Some(withdrawn) = withdrawn_learners(&node.control.region_state(), command) else {
        return tracing::debug!(?command, "the record has changed since the command was planned");
    };
    if !confirm::is_current(node, command, leaders).await {
        return tracing::debug!(?command, "the leader has not confirmed its report");
    }
    if !floor::record_floor_before(node, command, leaders).await {
        return tracing::debug!(?command, "the partition's floor was not recorded");
    }
    let result = if withdrawn.is_empty() {
        node.control.region(command).await
    } else {
        let Some(term) = term else { return };
        for (group, learner) in withdrawn {
            if !change_group(node, group, GroupChange::RemoveLearner(learner.0), None, leaders)
                .await
            {
                return;
            }
        }
        node.control.propose_region_in_term(term, command).await
    };
    if let Ok(Err(refusal)) = result {
        tracing::debug!(%refusal, ?command, "a planned command was refused");
    }
}

/// The learners that a command removes from a partition's record; `None` if it was planned for another record.
fn withdrawn_learners(
    state: &RegionState,
    command: &RegionCommand,
) -> Option<Vec<(GroupId, NodeId)>> {
    let RegionCommand::PartitionReplicas { partition, expected_epoch, replicas } = command else {
        return Some(Vec::new());
    };
    let record = state.partitions().get(partition).filter(|it| it.epoch == *expected_epoch)?;
    let learners = record.replicas.learners.iter().map(|learner| learner.node);
    let withdrawn = learners.filter(|learner| !replicas.holds(*learner));
    Some(withdrawn.map(|learner| (GroupId::Partition(*partition), learner)).collect())
}

/// Returns true if the group's leader has made the change.
async fn change_group(
    node: &NodeContext,
    group: GroupId,
    change: GroupChange,
    before: Option<BTreeSet<u64>>,
    leaders: &BTreeMap<GroupId, NodeId>,
) -> bool {
    let table = match group {
        GroupId::Partition(partition) => node.table_name_of(partition),
        GroupId::Region | GroupId::Global(_) => None,
    };
    tracing::info!(%group, table, ?change, "changing a Raft group");
    let counter = match change {
        GroupChange::ChangeVoters(..) => Some("meridian_replica_moves_total"),
        GroupChange::Transfer(_) => Some("meridian_leader_transfers_total"),
        GroupChange::AddLearner(_) | GroupChange::RemoveLearner(_) => None,
    };
    let counter = counter.filter(|_| matches!(group, GroupId::Partition(_)));
    let leader = leaders.get(&group).copied().unwrap_or(node.id());
    let step = GroupStep { group: group.to_u64(), change, before };
    rt::intercept(rt::Point::Step(&step)).await;
    let done = if leader == node.id() {
        rt::timeout(STEP_TIMEOUT, step_here(node, leader, step))
            .await
            .map_err(|e| e.to_string())
            .and_then(|done| done)
    } else {
        let message = Bytes::from(encode(&ControlRequest::Step(step)));
        let called = node.peers.call(leader, Kind::Control, message, STEP_TIMEOUT).await;
        called.map_err(|e| e.to_string()).and_then(|b| decode(&b).map_err(|e| e.to_string()))
    };
    match done {
        Ok(ControlResponse::Done) => {
            counter.into_iter().for_each(|name| metrics::counter!(name).increment(1));
            return true;
        }
        Ok(other) => tracing::debug!(%group, ?other, "a planned step failed"),
        Err(error) => tracing::debug!(%group, why = %error, "a planned step failed"),
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{LogIndex, RegionId};
    use meridian_control::NodeAddresses;

    #[test]
    fn all_partitions_are_surveyed_during_a_move_or_after_an_interval() {
        let mut state = RegionState::new();
        let init = RegionCommand::InitRegion { region: RegionId::new(1), name: "a".to_owned() };
        state.apply(LogIndex(1), &init).unwrap();
        assert!(FullSurvey::default().is_due(&state), "there was none yet");
        let survey = |ago, is_moving| FullSurvey {
            at: rt::now().checked_sub(ago),
            nodes: BTreeMap::new(),
            is_moving,
        };
        let idle = survey(Duration::ZERO, false);
        assert!(!idle.is_due(&state));
        assert!(survey(Duration::ZERO, true).is_due(&state), "the next step follows at once");
        assert!(survey(interval(0, false), false).is_due(&state));
        assert_eq!((interval(0, false), interval(9_000, true)), (IDLE_INTERVAL, IDLE_INTERVAL));
        assert!(interval(10_000, false) > 5 * IDLE_INTERVAL, "it costs more than with a few");

        let addresses = NodeAddresses::default();
        let joins = RegionCommand::JoinNode { node: NodeId(1), zone: String::new(), addresses };
        state.apply(LogIndex(2), &joins).unwrap();
        assert!(idle.is_due(&state), "a node came");
    }
}
