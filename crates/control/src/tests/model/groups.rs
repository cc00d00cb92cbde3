//! The real state machines of the control groups, interned, and the removal of fences from their commands.

use super::sets::{Pool, pair};
use super::{Fence, NAME, REGIONS, Request};
use crate::feature_level::FeatureLevel;
use crate::global::tests::{Cluster, upsert};
use crate::global::{self, GlobalState, RegionStatus};
use crate::region::tests::Region;
use crate::region::{self, RegionState};
use crate::table::{GlobalSnapshot, ReplicaStatus};
use meridian_base::{LogIndex, RegionId, TableId};
use std::collections::BTreeMap;

/// The index of the global group among the groups.
pub(super) const GLOBAL: usize = 3;

/// A global record, or a catalog's copy of it, by region.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) struct Record {
    /// In a catalog, the table that serves, even if it is regional.
    pub table: Option<TableId>,
    pub status: [Option<ReplicaStatus>; 3],
    pub generation: [Option<u64>; 3],
}

impl Record {
    fn of(table: Option<TableId>, snapshot: Option<&GlobalSnapshot>) -> Record {
        Record {
            table,
            status: REGIONS.map(|name| snapshot?.replicas.get(name).copied()),
            generation: [1, 2, 3].map(|number| snapshot?.generations.get(&number).copied()),
        }
    }

    pub fn is_active(&self, region: usize) -> bool {
        matches!(self.status[region], Some(ReplicaStatus::Active))
    }

    pub fn is_creating(&self, region: usize) -> bool {
        matches!(self.status[region], Some(ReplicaStatus::Creating))
    }

    pub fn is_deleting(&self, region: usize) -> bool {
        matches!(self.status[region], Some(ReplicaStatus::Deleting))
    }

    pub fn stays(&self, region: usize) -> bool {
        self.is_active(region) || self.is_creating(region)
    }

    pub fn stays_elsewhere(&self, region: usize) -> bool {
        (0..3).any(|other| other != region && self.stays(other))
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct Global {
    /// Identifies the earlier records, so that paths on which a revision had different meanings are not merged.
    history: usize,
    /// How many there were.
    pub depth: u64,
    pub record: Record,
    pub serves: [bool; 3],
    pub is_retired: [bool; 3],
    pub state: GlobalState,
}

#[derive(Debug, PartialEq)]
pub(super) struct Catalog {
    pub record: Record,
    pub state: RegionState,
}

#[derive(Debug, PartialEq)]
pub(super) enum Command {
    Global(Box<global::Command>),
    /// For this incarnation of the region only.
    Region(Option<RegionId>, Box<region::Command>),
}

#[derive(Debug, PartialEq)]
pub(super) struct Proposal {
    /// `None` for the steps of leaders and operators.
    pub request: Option<Request>,
    pub command: Command,
    /// For a region, the table that the proposer saw there.
    pub table: Option<TableId>,
}

impl Proposal {
    pub fn revision(&self) -> Option<u64> {
        let Command::Region(_, command) = &self.command else { return None };
        let region::Command::AtRevision { revision, .. } = **command else { return None };
        Some(revision)
    }
}

#[derive(Default)]
pub(super) struct Groups {
    pub removed: Option<Fence>,
    pub globals: Pool<Global>,
    pub catalogs: Pool<Catalog>,
    pub proposals: Pool<Proposal>,
    histories: Pool<Option<(usize, String)>>,
    applied: BTreeMap<u64, Option<usize>>,
    moved: BTreeMap<(usize, usize, Option<usize>), usize>,
}

impl Groups {
    pub fn first_global(&mut self) -> usize {
        let mut cluster = Cluster::of(&REGIONS, 1);
        cluster.finalize(FeatureLevel::FLOOR);
        let history = self.histories.intern(None);
        self.add_global(cluster.state, history, 0)
    }

    pub fn first_catalog(&mut self, index: usize, incarnation: u16) -> usize {
        let mut group = Region { state: RegionState::new() };
        let region = RegionId { number: [1, 2, 3][index], incarnation };
        group.done(region::Command::InitRegion { region, name: REGIONS[index].to_owned() });
        group.join(1);
        self.add_catalog(group.state)
    }

    fn succeed(&mut self, before: &Global, state: GlobalState) -> usize {
        let facts = (before.state.tables(), &before.state.decided_shares);
        let history = self.histories.intern(Some((before.history, format!("{facts:?}"))));
        self.add_global(state, history, before.depth + 1)
    }

    fn add_global(&mut self, state: GlobalState, history: usize, depth: u64) -> usize {
        let table = state.tables().get(NAME);
        let record = Record::of(table.map(|it| it.table), table.map(|it| it.snapshot()).as_ref());
        let serves = REGIONS.map(|name| state.regions()[name].takes_traffic());
        let is_retired = REGIONS.map(|name| state.nodes_of(name).next().is_none());
        self.globals.intern(Global { history, depth, record, serves, is_retired, state })
    }

    fn add_catalog(&mut self, mut state: RegionState) -> usize {
        state.applied = LogIndex(0);
        let table = state.tables().get(NAME).filter(|it| it.serves());
        let record = Record::of(table.map(|it| it.id), table.and_then(|it| it.global.as_ref()));
        self.catalogs.intern(Catalog { record, state })
    }

    /// The next state of the proposal's group, unless it changes nothing.
    pub fn apply(&mut self, state: usize, proposal: usize) -> Option<usize> {
        if let Some(next) = self.applied.get(&pair(state, proposal)) {
            return *next;
        }
        let next = match &self.proposals[proposal].clone().command {
            Command::Global(command) => self.apply_global(state, command),
            Command::Region(region, _) if *region != self.catalogs[state].state.region() => None,
            Command::Region(_, command) => self.apply_region(state, command),
        };
        self.applied.insert(pair(state, proposal), next);
        next
    }

    fn apply_global(&mut self, id: usize, command: &global::Command) -> Option<usize> {
        let before = self.globals[id].clone();
        let mut cluster = Cluster { state: before.state.clone() };
        let stripped = self.strip_global(&before.state, command);
        cluster.answer(stripped.as_ref().unwrap_or(command)).ok()?;
        let normalized = GlobalState { applied: before.state.applied, ..cluster.state.clone() };
        (normalized != before.state).then(|| self.succeed(&before, cluster.state))
    }

    fn apply_region(&mut self, id: usize, command: &region::Command) -> Option<usize> {
        let mut group = Region { state: self.catalogs[id].state.clone() };
        let stripped = self.strip_region(&group.state, command);
        if let region::Done::Table(table) =
            group.answer(stripped.as_ref().unwrap_or(command)).ok()?
        {
            // Partitions start at once. A table that is being deleted refuses this.
            let _ = group.answer(&region::Command::TableActive { table });
        }
        Some(self.add_catalog(group.state)).filter(|next| *next != id)
    }

    fn strip_global(
        &self,
        state: &GlobalState,
        command: &global::Command,
    ) -> Option<global::Command> {
        use global::Command::{If, RemoveNode, ReplicaDrained, RetireRegion};
        let If { commands, .. } = command else { return None };
        let commands = match (self.removed?, &commands[0]) {
            (Fence::TableVersion, ReplicaDrained { region, .. })
                if !state.tables().get(NAME)?.drained.contains(region) =>
            {
                commands.clone()
            }
            (Fence::RegionEpoch, RetireRegion { region, .. })
                if state.regions()[region].status.is_active() =>
            {
                let nodes = state.nodes_of(region);
                nodes.map(|(node, _)| RemoveNode { node, replaced_by: None }).collect()
            }
            _ => return None,
        };
        Some(If { expected: Vec::new(), commands })
    }

    fn strip_region(
        &self,
        state: &RegionState,
        command: &region::Command,
    ) -> Option<region::Command> {
        use region::Command::{AtRevision, CreateTable, IfTable};
        let AtRevision { revision, command } = command else { return None };
        let command = match (self.removed?, &**command) {
            (Fence::TableId, IfTable { command, .. }) => command.clone(),
            (Fence::Revision, CreateTable { .. }) => command.clone(),
            _ => return None,
        };
        Some(AtRevision { revision: state.followed.max(*revision), command })
    }

    /// Marks a serving region Lost, in a new group if it is to begin with the state `kept`. Fails back or rebuilds a
    /// Lost one.
    pub fn move_region(&mut self, global: usize, region: usize, kept: Option<usize>) -> usize {
        if let Some(next) = self.moved.get(&(global, region, kept)) {
            return *next;
        }
        let before = self.globals[kept.unwrap_or(global)].clone();
        let name = REGIONS[region];
        let mut cluster = Cluster { state: before.state.clone() };
        if kept.is_some() {
            cluster.state = before.state.for_successor();
            cluster.done(cluster.state.refound_command(0));
            if self.removed == Some(Fence::Renewal)
                && let Some(table) = cluster.state.tables.get_mut(NAME)
            {
                table.generations.clone_from(&before.state.tables()[NAME].generations);
            }
        }
        if before.is_retired[region] {
            let expected_epoch = cluster.state.regions()[name].epoch;
            cluster.done(global::Command::RebuildRegion { region: name.into(), expected_epoch });
            cluster.done(upsert(cluster.state.next_node(), name));
        }
        if before.serves[region] {
            cluster.moved(name, RegionStatus::Lost).unwrap();
        } else {
            cluster.moved(name, RegionStatus::Recovering).unwrap();
            cluster.moved(name, RegionStatus::Active).unwrap();
        }
        let next = if kept.is_some() {
            let last = self.globals[global].clone();
            self.succeed(&last, cluster.state)
        } else {
            // The record is unchanged. Keeping its revision merges the paths that differ only in when this happened.
            cluster.state.applied = before.state.applied;
            self.add_global(cluster.state, before.history, before.depth)
        };
        self.moved.insert((global, region, kept), next);
        next
    }
}
