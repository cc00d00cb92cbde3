//! The records of long operations on regions and write regions, from which another node can resume them.
//!
//! # Invariants
//!
//! - A record begins in the log entry that makes the operation's first change.
//! - An evacuation or failback ends in the log entry that ends the region's Draining or Recovering status.
//! - Only the current executor can advance or fail an operation. Its other commands carry the region's epoch.
//!
//! Tested by `operation_tests.rs`.

use super::{CommandResult, Completion, Done, GlobalState, Refusal, RegionStatus};
use crate::node::NodeAddresses;
use crate::stored;
use crate::table::ReplicaStatus;
use meridian_base::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// For how long after a table operation has ended a repeated admin command reports that operation instead of starting
/// another.
pub(crate) const REPEATABLE_MS: u64 = 24 * 3_600_000;

/// The record of a long operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The revision at which the operation began.
    pub id: u64,
    pub region: String,
    pub work: Work,
    pub executor: Executor,
    pub started_ms: u64,
    /// Whether the operation moved traffic with a proven handover.
    pub is_proven: bool,
    /// The end time and the outcome.
    pub ended: Option<(u64, Outcome)>,
}

/// One execution of an operation on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Executor {
    pub node: u64,
    /// Chosen at random, so that an execution after a restart has a different tag.
    pub tag: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Evacuate,
    Failback,
    Add,
    Remove,
    Move,
}

/// The arguments and the phase of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    Evacuate(Evacuate),
    Failback(Failback),
    Add(Add),
    Remove(Removal),
    Move(TableMove),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableMove {
    pub tables: BTreeSet<String>,
    /// The new write region; `None` if every region is to write.
    pub to: Option<String>,
    /// Whether an evacuation moves the tables, so that they remember their write region.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

impl TableMove {
    /// The region under which the operation is recorded; empty if it has no target.
    pub fn subject(&self) -> &str {
        self.to.as_deref().unwrap_or_default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuate {
    pub target: String,
    pub keep_regional: bool,
    /// Set if the drain began although the target was behind a third region.
    pub warning: Option<String>,
    /// Whether an operator has asked to undo the drain.
    pub is_aborted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failback {
    pub force: bool,
    /// This failback lists the stranded writes that the other regions received after this time. It precedes the region's
    /// first outage since its previous failback.
    pub stranded_since_ms: u64,
    /// When the region became Lost or Evacuated, if it did.
    pub away_since_ms: Option<u64>,
}

/// The arguments and progress of adding or rebuilding a region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Add {
    pub is_rebuild: bool,
    /// The zone and addresses of each node that is to join.
    pub nodes: BTreeMap<u64, (String, NodeAddresses)>,
    pub founder: Option<Founder>,
    pub tables: Selection,
    /// Whether the region group is running, so that only the tables remain.
    pub has_joined: bool,
}

/// The only node and data directory that may bootstrap the region group of an incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub node: u64,
    pub directory: Option<u64>,
}

/// The tables of which a new region gets replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    None,
    All,
    /// The tables that the region had before its removal.
    Former,
    Named(Vec<String>),
}

/// The nodes and table replicas that are removed with a region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    #[serde(with = "stored::id_list")]
    pub nodes: Vec<NodeId>,
    /// The tables that other regions keep.
    pub tables: BTreeSet<String>,
    /// The tables that had no other replica.
    pub gone: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Completed,
    Cancelled,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationCommand {
    /// Refused while another operation of that kind runs on the region.
    Begin {
        region: String,
        work: Work,
        executor: Executor,
        at_ms: u64,
    },
    /// Changes the phase or the executor of the running operation of `from`.
    Update {
        from: Executor,
        to: Executor,
        work: Option<Work>,
    },
    End {
        executor: Executor,
        outcome: Outcome,
        at_ms: u64,
    },
}

impl Work {
    pub fn kind(&self) -> Kind {
        match self {
            Work::Evacuate(_) => Kind::Evacuate,
            Work::Failback(_) => Kind::Failback,
            Work::Add(_) => Kind::Add,
            Work::Remove(_) => Kind::Remove,
            Work::Move(_) => Kind::Move,
        }
    }
}

impl Operation {
    pub fn is_running(&self) -> bool {
        self.ended.is_none()
    }

    pub fn is_completed(&self) -> bool {
        matches!(self.ended, Some((_, Outcome::Completed)))
    }

    /// The duration of the operation; 0 until it has ended.
    pub fn total_duration_ms(&self) -> u64 {
        self.ended.as_ref().map_or(0, |(at_ms, _)| at_ms.saturating_sub(self.started_ms))
    }

    fn is(&self, region: &str, kind: Kind) -> bool {
        self.region == region && self.work.kind() == kind
    }
}

impl GlobalState {
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The latest operation of a kind on a region.
    pub fn operation(&self, region: &str, kind: Kind) -> Option<&Operation> {
        self.operations.iter().find(|it| it.is(region, kind))
    }

    pub fn running_operation(&self, region: &str, kind: Kind) -> Option<&Operation> {
        self.operation(region, kind).filter(|it| it.is_running())
    }

    pub fn last_addition(&self, region: &str) -> Option<&Add> {
        let Work::Add(addition) = &self.operation(region, Kind::Add)?.work else { return None };
        Some(addition)
    }

    /// Whether the latest addition of a region was a rebuild that has filled its tables.
    pub fn has_completed_rebuild(&self, region: &str) -> bool {
        self.operation(region, Kind::Add).is_some_and(Operation::is_completed)
            && self
                .last_addition(region)
                .is_some_and(|it| it.is_rebuild && it.tables != Selection::None)
            && self.tables_of(region).all(|(.., replica)| replica.status != ReplicaStatus::Creating)
    }

    /// The nodes and replicas of the latest removal of a region.
    pub fn last_removal(&self, region: &str) -> Option<&Removal> {
        let Work::Remove(removal) = &self.operation(region, Kind::Remove)?.work else {
            return None;
        };
        Some(removal)
    }

    /// The nodes and replicas that removing a region would remove now. After an incomplete rebuild, the result also
    /// lists the tables of the previous removal.
    pub fn planned_removal(&self, region: &str) -> Removal {
        let names = |are_lost: bool| {
            let chosen =
                self.tables_of(region).filter(|(_, it, _)| it.is_lost_with(region) == are_lost);
            chosen.map(|(name, ..)| name.clone()).collect::<BTreeSet<_>>()
        };
        let mut tables = names(false);
        let gone = names(true);
        if self.operation(region, Kind::Add).is_some_and(|it| !it.is_completed()) {
            tables.extend(self.last_removal(region).into_iter().flat_map(|it| &it.tables - &gone));
        }
        Removal { nodes: self.nodes_of(region).map(|(id, _)| id).collect(), tables, gone }
    }

    pub(super) fn change_operation(&mut self, command: &OperationCommand) -> CommandResult {
        match command {
            OperationCommand::Begin { region, work, executor, at_ms } => {
                if self.running_operation(region, work.kind()).is_some() {
                    return Err(Refusal::StaleOperation);
                }
                if let Work::Move(work) = work {
                    self.begin_move(work)?;
                }
                self.begin_operation(region, work.clone(), *executor, *at_ms);
            }
            OperationCommand::Update { from, to, work } => {
                let operation = self.running_operation_of(*from)?;
                operation.executor = *to;
                if let Some(work) = work {
                    operation.work.clone_from(work);
                }
            }
            OperationCommand::End { executor, outcome, at_ms } => {
                let operation = self.running_operation_of(*executor)?;
                operation.ended = Some((*at_ms, outcome.clone()));
                let fences =
                    operation.work.kind() == Kind::Failback && *outcome == Outcome::Cancelled;
                let name = operation.region.clone();
                if let Some(region) = self.regions.get_mut(&name).filter(|_| fences) {
                    // A new epoch fences the executor, which may be about to complete the handover.
                    region.epoch += 1;
                }
            }
        }
        Ok(Done::Changed)
    }

    fn begin_operation(&mut self, region: &str, work: Work, executor: Executor, started_ms: u64) {
        self.operations.retain(|it| !it.is(region, work.kind()));
        let id = self.revision();
        let region = region.to_owned();
        self.operations.push(Operation {
            id,
            region,
            work,
            executor,
            started_ms,
            is_proven: false,
            ended: None,
        });
    }

    pub(super) fn running_operation_of(
        &mut self,
        executor: Executor,
    ) -> Result<&mut Operation, Refusal> {
        let found =
            self.operations.iter_mut().find(|it| it.is_running() && it.executor == executor);
        found.ok_or(Refusal::StaleOperation)
    }

    /// Records the nodes and replicas that a retirement is about to remove, and deletes the region's earlier operations,
    /// which concern those nodes.
    pub(super) fn record_removal(&mut self, region: &str, at_ms: u64) {
        if self.nodes_of(region).next().is_none() {
            return;
        }
        let work = Work::Remove(self.planned_removal(region));
        self.operations.retain(|it| it.region != region);
        self.begin_operation(region, work, Executor::default(), at_ms);
        if let Some(removal) = self.operations.last_mut() {
            removal.ended = Some((at_ms, Outcome::Completed));
        }
    }

    /// Ends the operations that a region's change of status completes or makes obsolete.
    pub(super) fn end_affected_operations(
        &mut self,
        region: &str,
        from: &RegionStatus,
        to: &RegionStatus,
        at_ms: u64,
    ) {
        use RegionStatus::{Active, Draining, Evacuated, Recovering};
        for operation in
            self.operations.iter_mut().filter(|it| it.region == region && it.is_running())
        {
            let outcome = match (&operation.work, from, to) {
                (Work::Add(_) | Work::Remove(_), ..) => continue,
                (Work::Evacuate(_), _, Evacuated) | (Work::Failback(_), Recovering, Active) => {
                    Outcome::Completed
                }
                (Work::Evacuate(work), _, Active) if work.is_aborted => Outcome::Cancelled,
                (Work::Evacuate(_), Draining { .. }, Active) => Outcome::Failed(format!(
                    "the drain could not be completed and was undone, so {region} serves; the log of node {} has the cause",
                    operation.executor.node
                )),
                _ => Outcome::Failed(format!("{region} became {} meanwhile", to.name())),
            };
            operation.ended = Some((at_ms, outcome));
        }
    }

    /// Completes a failback, even if its executor has reported a failure because the outcome was unknown to it.
    pub(super) fn record_handover_outcome(&mut self, completion: &Completion) {
        let kind = if completion.is_failback { Kind::Failback } else { Kind::Evacuate };
        let Some(operation) = self.operations.iter_mut().find(|it| it.is(&completion.region, kind))
        else {
            return;
        };
        if completion.is_failback {
            operation.ended = Some((completion.at_ms, Outcome::Completed));
        }
        // A handover that a router requests ends no operation.
        if operation.ended.as_ref().is_some_and(|(at_ms, _)| *at_ms == completion.at_ms) {
            operation.is_proven = completion.proven.is_some();
        }
    }
}
