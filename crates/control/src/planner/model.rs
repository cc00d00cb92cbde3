//! A model region that carries the planner's steps out, for tests.
//!
//! Groups are reduced to their members; a group has a leader while a majority of its voters is
//! live. Every step is checked before it is carried out.

use super::*;
use crate::region::tests::{Region, check_invariants, create};
use meridian_model::KeyRange;

/// Counts independently of the planner, so that an error in the planner's count is detected.
fn majority_lives(voters: &BTreeSet<NodeId>, is_live: impl Fn(NodeId) -> bool) -> bool {
    let (live, silent): (Vec<NodeId>, Vec<NodeId>) =
        voters.iter().partition(|node| is_live(**node));
    live.len() > silent.len()
}

/// A partition's group, or a control group.
#[derive(Debug, Clone)]
pub(super) struct Group {
    pub(super) leader: Option<NodeId>,
    pub(super) configs: Vec<BTreeSet<NodeId>>,
    pub(super) learners: BTreeSet<NodeId>,
    pub(super) behind: BTreeSet<NodeId>,
    /// Nodes that never catch up as learners of this group, with the progress that the leader reports of them.
    pub(super) stuck: BTreeMap<NodeId, Progress>,
    pub(super) bytes: Option<u64>,
    pub(super) requests_per_s: Option<u64>,
}

impl Group {
    pub(super) fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        let configs = vec![voters.into_iter().collect()];
        let (learners, behind, stuck, bytes, requests_per_s) = Default::default();
        Group { leader: None, configs, learners, behind, stuck, bytes, requests_per_s }
    }

    pub(super) fn voters(&self) -> &BTreeSet<NodeId> {
        self.configs.last().unwrap()
    }

    fn members(&self) -> BTreeSet<NodeId> {
        self.configs.iter().flatten().chain(&self.learners).copied().collect()
    }

    /// Elects a leader where there can be one, and lets the live learners catch up.
    pub(super) fn settle(&mut self, is_live: impl Fn(NodeId) -> bool) {
        let quorum = self.configs.iter().all(|config| majority_lives(config, &is_live));
        let keeps = self.leader.filter(|node| is_live(*node) && self.voters().contains(node));
        let elected = keeps.or_else(|| self.voters().iter().copied().find(|node| is_live(*node)));
        self.leader = elected.filter(|_| quorum);
        if self.leader.is_some() {
            self.behind.retain(|node| !is_live(*node) || self.stuck.contains_key(node));
        }
    }

    pub(super) fn observed(&self) -> Option<Observed> {
        let progress = |node: &NodeId| (*node, self.stuck.get(node).copied().unwrap_or_default());
        Some(Observed {
            span: None,
            progress: self.learners.iter().map(progress).collect(),
            bytes: self.bytes,
            requests_per_s: self.requests_per_s,
            leader: self.leader?,
            configs: self.configs.clone(),
            learners: self.learners.clone(),
            caught_up: self.members().difference(&self.behind).copied().collect(),
        })
    }

    /// Carries a step out as Raft would; `halfway` stops a change of voters in the joint phase.
    pub(super) fn carry_out(
        &mut self,
        step: &Step,
        is_live: impl Fn(NodeId) -> bool,
        halfway: bool,
    ) {
        match step {
            Step::AddLearner { node, .. } => {
                assert!(!self.members().contains(node), "{node} is a member already");
                self.learners.insert(*node);
                self.behind.insert(*node);
            }
            Step::RemoveLearner { node, .. } => {
                assert!(self.learners.remove(node), "{node} is no learner");
                self.behind.remove(node);
            }
            Step::TransferLeader { from, to, .. } => {
                assert_eq!(self.leader, Some(*from));
                assert!(self.voters().contains(to) && !self.behind.contains(to) && is_live(*to));
                self.leader = Some(*to);
            }
            Step::ChangeVoters { voters, retain, .. } => {
                self.change_voters(voters, *retain, &is_live, halfway);
            }
            Step::Propose(command) => panic!("{command:?} is not for a group"),
        }
    }

    fn change_voters(
        &mut self,
        voters: &BTreeSet<NodeId>,
        retain: bool,
        is_live: &impl Fn(NodeId) -> bool,
        halfway: bool,
    ) {
        let safe =
            self.configs.iter().chain([voters]).all(|config| majority_lives(config, is_live));
        assert!(safe, "a quorum is not live: {:?} to {voters:?}", self.configs);
        let new: Vec<NodeId> = voters.difference(self.voters()).copied().collect();
        assert!(new.iter().all(|n| self.learners.contains(n) && !self.behind.contains(n)));
        self.learners.retain(|node| !voters.contains(node));
        if halfway && self.configs.len() == 1 {
            self.configs.push(voters.clone());
            return;
        }
        let before = std::mem::replace(&mut self.configs, vec![voters.clone()]);
        let left = before.into_iter().flatten().filter(|node| !voters.contains(node));
        if retain {
            self.learners.extend(left);
        }
        self.leader = self.leader.filter(|node| voters.contains(node));
    }
}

/// A region with its groups.
pub(super) struct Model {
    pub(super) region: Region,
    pub(super) groups: BTreeMap<PartitionId, Group>,
    pub(super) silent_ms: BTreeMap<NodeId, u64>,
    pub(super) held_back: BTreeSet<NodeId>,
    pub(super) evicted: BTreeSet<NodeId>,
    pub(super) limits: Limits,
    /// The simulated time, which changes only if a test advances it.
    pub(super) now_ms: u64,
    /// The space that nodes have for replicas; unlimited where it is missing.
    pub(super) capacity_bytes: BTreeMap<NodeId, u64>,
    /// How many replicas and leaderships have moved.
    pub(super) moved: (usize, usize),
    stalls: Stalls,
    pub(super) history: UsageHistory,
}

pub(super) const LIVE: u64 = 0;
pub(super) const SILENT: u64 = 10_000;
pub(super) const DEAD: u64 = 1_000_000;

impl Model {
    pub(super) fn with_nodes(nodes: u64) -> Self {
        let region = Region::with_nodes(nodes);
        let silent_ms = (1..=nodes).map(|node| (NodeId(node), LIVE)).collect();
        let groups = BTreeMap::new();
        let held_back = BTreeSet::new();
        let (limits, capacity_bytes, moved, stalls, history) = Default::default();
        Model {
            region,
            groups,
            silent_ms,
            held_back,
            evicted: BTreeSet::new(),
            limits,
            now_ms: 0,
            capacity_bytes,
            moved,
            stalls,
            history,
        }
    }

    pub(super) fn view(&self) -> View<'_> {
        let observed = |(id, group): (&PartitionId, &Group)| Some((*id, group.observed()?));
        let room = |(node, all): (&NodeId, &u64)| (*node, all.saturating_sub(self.bytes_on(*node)));
        let free_bytes = self.capacity_bytes.iter().map(room).collect();
        View {
            usage: Usage { free_bytes, ..Usage::default() },
            state: &self.region.state,
            silent_ms: self.silent_ms.clone(),
            held_back: &self.held_back | &self.evicted,
            evicted_only: &self.evicted - &self.held_back,
            unconfirmed: BTreeSet::new(),
            groups: self.groups.iter().filter_map(observed).collect(),
            stalled: BTreeSet::new(),
            limits: self.limits,
        }
    }

    pub(super) fn bytes_on(&self, node: NodeId) -> u64 {
        let held = self.groups.values().filter(|group| group.voters().contains(&node));
        held.filter_map(|group| group.bytes).sum()
    }

    /// Creates a table if it can be placed.
    pub(super) fn create(&mut self, name: &str, parts: u32) -> Result<(), PlaceError> {
        let ranges = KeyRange::full().split_evenly(parts);
        let placed = place_table(&self.view(), &ranges)?;
        let _ = self.region.answer(&create(name, placed));
        self.settle();
        Ok(())
    }

    /// Starts the groups that the catalog lists, deletes the others, and elects leaders.
    pub(super) fn settle(&mut self) {
        let partitions = self.region.state.partitions();
        self.groups.retain(|id, _| partitions.contains_key(id));
        for (id, record) in partitions {
            let start = || {
                let first = record.first_leader;
                Group { leader: first, ..Group::of(record.replicas.voters.iter().copied()) }
            };
            self.groups.entry(*id).or_insert_with(start);
        }
        let silent_ms = &self.silent_ms;
        let is_live = |node| silent_ms.get(&node) == Some(&LIVE);
        self.groups.values_mut().for_each(|group| group.settle(is_live));
    }

    /// Plans once, and executes each step with the outcome that `next_outcome` returns. Returns the number of planned
    /// steps.
    pub(super) fn round(&mut self, mut next_outcome: impl FnMut() -> StepOutcome) -> usize {
        let mut stalls = std::mem::take(&mut self.stalls);
        let mut history = std::mem::take(&mut self.history);
        let mut view = self.view();
        stalls.update(&mut view, self.now_ms);
        history.update(&mut view, self.now_ms);
        let steps = plan(&view);
        self.stalls = stalls;
        self.history = history;
        self.check_one_each(&steps);
        for step in &steps {
            match next_outcome() {
                StepOutcome::Fails => {}
                outcome @ (StepOutcome::Works | StepOutcome::Halfway) => {
                    self.carry_out(step, outcome)
                }
            }
        }
        check_invariants(&self.region.state);
        self.settle();
        steps.len()
    }

    fn check_one_each(&self, steps: &[Step]) {
        let mut seen = BTreeSet::new();
        for step in steps {
            let partition = match step {
                Step::Propose(Command::PartitionReplicas { partition, .. }) => Some(*partition),
                Step::Propose(_) => None,
                Step::AddLearner { group, .. }
                | Step::ChangeVoters { group, .. }
                | Step::RemoveLearner { group, .. }
                | Step::TransferLeader { group, .. } => Some(PartitionId(group.to_u64())),
            };
            let Some(partition) = partition else { continue };
            assert!(seen.insert(partition), "two steps for {partition}: {steps:?}");
            assert!(self.groups[&partition].leader.is_some(), "a step without a leader: {step:?}");
        }
    }

    fn carry_out(&mut self, step: &Step, outcome: StepOutcome) {
        let silent_ms = &self.silent_ms;
        let is_live = |node| silent_ms.get(&node) == Some(&LIVE);
        match step {
            Step::Propose(command) => {
                self.region.done(command.clone());
            }
            Step::AddLearner { group, .. }
            | Step::ChangeVoters { group, .. }
            | Step::RemoveLearner { group, .. }
            | Step::TransferLeader { group, .. } => {
                let id = PartitionId(group.to_u64());
                let record = &self.region.state.partitions()[&id];
                if let Step::AddLearner { node, .. } = step {
                    assert!(record.replicas.holds(*node), "{node} was not told to make a replica");
                    self.moved.0 += 1;
                }
                self.moved.1 += usize::from(matches!(step, Step::TransferLeader { .. }));
                let group = self.groups.get_mut(&id).unwrap();
                group.carry_out(step, is_live, matches!(outcome, StepOutcome::Halfway));
            }
        }
    }

    /// Plans until nothing is left to do.
    pub(super) fn converge(&mut self) {
        self.settle();
        for _ in 0..200 {
            if self.round(|| StepOutcome::Works) == 0 {
                return;
            }
        }
        panic!("the planner never ends: {:?}", plan(&self.view()));
    }
}

/// The outcome of executing a step.
#[derive(Debug, Clone, Copy)]
pub(super) enum StepOutcome {
    Works,
    Fails,
    Halfway,
}
