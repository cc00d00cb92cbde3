//! Applies committed commands to the global state: strong tables.
//!
//! # Invariants
//!
//! - The record of a strong table stays until every other region has deleted its copy or has been removed, so a
//!   region that was away always learns that the table left it.
//! - The tables of one conversion end it in the same entry, and are cancelled or reverted only as a whole until then.
//!
//! Tested by `planner/strong_tests.rs`.

use super::apply::shared_definition;
use crate::global::{CommandResult, Done, GlobalState, GlobalTable, Refusal, Replica};
use crate::stored;
use crate::strong::{
    Phase, REGIONS, STRONG_TABLES_MAX, Strong, StrongPartition, is_much_longer, voters_wanted,
};
use crate::table::{GlobalSnapshot, ReplicaStatus, TableDefinition};
use meridian_base::{NodeId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StrongChange {
    /// Creates the record: of a new conversion, or of one that a replaced global group has forgotten.
    Record {
        definition: Box<TableDefinition>,
        replicas: BTreeMap<String, ReplicaStatus>,
        strong: Box<Strong>,
    },
    /// The home region publishes the partitions that the others are to join.
    Partitions(Vec<StrongPartition>),
    /// The region has its voters in every partition of all tables of the conversion.
    Joined {
        region: String,
    },
    /// The region has another table of that name.
    Failed {
        region: String,
    },
    /// The conflicting table has been deleted, so the region tries to join again.
    Retry {
        region: String,
    },
    Advance(Phase),
    /// Begins a reversal. `together` becomes [`Strong::together`].
    Revert {
        keeper: String,
        #[serde(with = "stored::id_list")]
        together: Vec<TableId>,
    },
    /// Returns all tables of an unfinished conversion to their home region.
    Cancel,
    /// The keeper's catalog has cancelled a reversal, and begun this round.
    Resume {
        round: u32,
    },
    /// The longest round trip from the region has changed.
    RoundTrip {
        region: String,
        round_trip_ms: u64,
    },
    /// The region has deleted its copy.
    Left {
        region: String,
    },
}

impl GlobalState {
    /// The id of the strong table of this name whose replica `region` is creating.
    pub fn joining_table(&self, name: &str, region: &str) -> Option<TableId> {
        let table = self.tables.get(name).filter(|table| table.strong.is_some())?;
        (table.replicas.get(region)?.status == ReplicaStatus::Creating).then_some(table.table)
    }

    pub fn strong_tables(&self) -> impl Iterator<Item = (&String, &GlobalTable, &Strong)> {
        self.tables.iter().filter_map(|(name, table)| Some((name, table, table.strong.as_ref()?)))
    }

    /// The record of a strong table.
    pub fn strong_table(&self, id: TableId) -> Option<&GlobalTable> {
        self.tables.by_id(id).filter(|table| table.strong.is_some())
    }

    /// Whether a table is strong and may have no majority without the voters of a region, so that their removal could
    /// stop it permanently.
    pub fn needs_voters_of(&self, id: TableId, region: &str) -> bool {
        let Some(table) = self.strong_table(id) else { return false };
        let Some(strong) = &table.strong else { return false };
        let Some(own) = table.status_in(region) else { return false };
        let snapshot = table.snapshot();
        let mut others = snapshot.statuses().filter(|(other, _)| *other != region);
        match &strong.phase {
            Phase::Shared => {
                let has_voters =
                    own == ReplicaStatus::Active || strong.is_converting && strong.home == region;
                has_voters && others.any(|(_, status)| status != ReplicaStatus::Active)
            }
            Phase::Ending { keeper } => {
                keeper == region || others.any(|(other, _)| self.nodes_of(other).next().is_none())
            }
            Phase::Ended { .. } | Phase::Abandoned => false,
        }
    }

    /// The strong tables that may have no majority once a region is removed. The result is the same just before and just
    /// after the removal. [`Self::needs_voters_of`] cannot provide that, because it depends on the region's own status,
    /// which the removal resets.
    pub fn strong_tables_endangered_by(&self, region: &str) -> Vec<&str> {
        let is_endangered = |table: &GlobalTable, strong: &Strong| {
            let snapshot = table.snapshot();
            let mut others = snapshot.statuses().filter(|(other, _)| *other != region);
            let is_kept_elsewhere = match &strong.phase {
                Phase::Shared => strong.is_converting && strong.home != region,
                Phase::Ending { keeper } => keeper != region,
                Phase::Ended { .. } | Phase::Abandoned => return false,
            };
            if is_kept_elsewhere {
                others.any(|(other, _)| self.nodes_of(other).next().is_none())
            } else {
                others.any(|(_, status)| status != ReplicaStatus::Active)
            }
        };
        let tables = self.strong_tables().filter(|(_, table, strong)| {
            table.status_in(region).is_some() && is_endangered(table, strong)
        });
        tables.map(|(name, _, _)| name.as_str()).collect()
    }

    /// The voters that a region should have in each partition of a strong table. A node that takes no replicas, such
    /// as a drained one, is no counterweight to them.
    pub fn voters_wanted(&self, table: &GlobalSnapshot, region: &str) -> usize {
        let usable = |other: &str| {
            let taking = self.nodes_of(other).filter(|(_, node)| node.state.takes_replicas());
            // The last voter of a region stays.
            taking.count().max(usize::from(self.nodes_of(other).next().is_some()))
        };
        let stays = |other: &&str| table.strong.as_ref().is_some_and(|strong| strong.admits(other));
        let others = table.statuses().map(|(other, _)| other).filter(|other| *other != region);
        voters_wanted(self.nodes_of(region).count(), others.filter(stays).map(usable))
    }

    /// Whether every region of a strong table has nodes.
    pub fn has_all_regions(&self, table: &GlobalSnapshot) -> bool {
        table.statuses().all(|(region, _)| self.nodes_of(region).next().is_some())
    }

    /// As [`Self::voters_wanted`], for a partition that has `own` voters in the region. Until the third region has a
    /// voter, the smaller of the other two stays smaller, so that the partition survives its loss.
    pub fn voters_wanted_beside(
        &self,
        table: &GlobalSnapshot,
        region: &str,
        own: usize,
        foreign: &BTreeSet<NodeId>,
    ) -> usize {
        let wanted = self.voters_wanted(table, region);
        let is_shared = table.strong.as_ref().is_some_and(|strong| strong.phase == Phase::Shared);
        let nodes = foreign.iter().filter_map(|id| self.nodes().get(id));
        let regions = BTreeSet::from_iter(nodes.map(|node| &node.region));
        if is_shared && self.has_all_regions(table) && regions.len() == 1 && own < foreign.len() {
            // A first voter beside a single one is promoted together with the third region's.
            wanted.min((foreign.len() - 1).max(1))
        } else {
            wanted
        }
    }

    pub(in crate::global) fn change_strong(
        &mut self,
        name: &str,
        id: TableId,
        since_ms: u64,
        change: &StrongChange,
    ) -> CommandResult {
        let is_target = |table: &&GlobalTable| {
            table.table == id && table.strong.as_ref().is_some_and(|it| it.since_ms == since_ms)
        };
        let Some(mut table) = self.tables.get(name).filter(is_target).cloned() else {
            let StrongChange::Record { definition, replicas, strong } = change else {
                return Err(Refusal::TableNotFound);
            };
            let replica = |(region, status): (&String, &ReplicaStatus)| {
                (region.clone(), Replica { status: *status, since_ms })
            };
            let table = GlobalTable {
                write_region: Default::default(),
                former_write_regions: Vec::new(),
                read_share: None,
                table: id,
                definition: shared_definition(definition),
                replicas: replicas.iter().map(replica).collect(),
                former_replicas: BTreeSet::new(),
                generations: BTreeMap::new(),
                drained: BTreeSet::new(),
                unfilled: BTreeSet::new(),
                activations: Default::default(),
                version: 0,
                rpo_limit: None,
                strong: Some(Strong::clone(strong)),
            };
            self.check_new_strong(name, &table)?;
            return Ok(self.store_strong(name, table));
        };
        if let StrongChange::Revert { keeper, together } = change {
            self.check_reversal(&table, keeper, together)?;
        }
        let mut others = BTreeMap::new();
        if matches!(change, StrongChange::Joined { .. } | StrongChange::Cancel) {
            others = self.unfinished_conversion(&table);
            others.remove(name);
        }
        table.change_strong(change)?;
        others.values_mut().try_for_each(|other| other.change_strong(change))?;
        for (name, other) in others {
            self.store_strong(&name, other);
        }
        if let StrongChange::Left { region } = change {
            self.settings_copies.withdraw_offer(id, region, since_ms);
        }
        Ok(self.store_strong(name, table))
    }

    /// Refuses a reversal of a table that is still being converted, unless it has exactly the tables of that conversion.
    fn check_reversal(
        &self,
        table: &GlobalTable,
        keeper: &str,
        together: &[TableId],
    ) -> Result<(), Refusal> {
        let differs =
            |it: &Strong| it.is_converting && it.phase == Phase::Shared && it.together != together;
        if !table.strong.as_ref().is_some_and(differs) {
            return Ok(());
        }
        let tables = self.unfinished_conversion(table).into_keys().collect();
        Err(Refusal::UnfinishedConversion { tables, keeper: keeper.to_owned() })
    }

    /// All records of the table's conversion, by name; none once that has ended.
    fn unfinished_conversion(&self, table: &GlobalTable) -> BTreeMap<String, GlobalTable> {
        let Some(own) = table.strong.as_ref().filter(|strong| strong.is_converting) else {
            return BTreeMap::new();
        };
        let members = self.strong_tables().filter(|(_, other, strong)| {
            strong.since_ms == own.since_ms
                && (other.table == table.table || own.together.contains(&other.table))
        });
        members.map(|(name, other, _)| (name.clone(), other.clone())).collect()
    }

    fn check_new_strong(&self, name: &str, table: &GlobalTable) -> Result<(), Refusal> {
        if let Some(known) = self.tables.get(name).or_else(|| self.tables.by_id(table.table)) {
            return Err(Refusal::TableExists { table: known.table });
        }
        table.definition.check().map_err(Refusal::Definition)?;
        let snapshot = table.snapshot();
        let regions: BTreeSet<&str> = snapshot.statuses().map(|(region, _)| region).collect();
        if !regions.iter().all(|region| self.regions.contains_key(*region)) {
            return Err(Refusal::RegionNotFound);
        }
        table.replicas.keys().try_for_each(|region| self.check_not_witness(region))?;
        if regions.len() != REGIONS || snapshot.statuses().count() != REGIONS {
            return Err(Refusal::Strong);
        }
        let is_plain = table.definition.ttl.is_none() && table.definition.local_indexes.is_empty();
        if !is_plain && !self.rules().has_ordinary_strong_tables {
            return Err(Refusal::NotFinalized);
        }
        if self.strong_tables().count() >= STRONG_TABLES_MAX {
            return Err(Refusal::LimitExceeded);
        }
        Ok(())
    }

    /// Stores a record, or removes it once only the keeper is left. A region without nodes has no copy of the table.
    /// Such a region is dropped from a table whose conversion was undone, and rejoins any other table if it is rebuilt.
    fn store_strong(&mut self, name: &str, mut table: GlobalTable) -> Done {
        table.cancel_reversal_if(|keeper| self.nodes_of(keeper).next().is_none());
        let snapshot = table.snapshot();
        let Some(phase) = snapshot.strong.as_ref().map(|strong| &strong.phase) else {
            return Done::Changed;
        };
        for (region, status) in snapshot.statuses() {
            if self.nodes_of(region).next().is_some() {
                continue;
            }
            if phase.is_ended() {
                table.drop_region(region);
            } else if status == ReplicaStatus::Active {
                table.set_status(region, ReplicaStatus::Creating);
            }
        }
        let has_joined = snapshot.statuses().all(|(_, status)| status == ReplicaStatus::Active);
        if let Some(strong) = &mut table.strong {
            strong.is_converting &= !has_joined && self.nodes_of(&strong.home).next().is_some();
            strong.forget_finished_change();
        }
        let is_keeper = |(region, _)| Some(region) == phase.keeper();
        if phase.is_ended() && table.snapshot().statuses().all(is_keeper) {
            self.tables.remove(name);
            return Done::Changed;
        }
        if self.tables.get(name) == Some(&table) {
            return Done::Version(table.version);
        }
        let done = table.advance_version();
        self.tables.insert(name.to_owned(), table);
        done
    }

    /// Called when a region has lost a node, which may have been its last.
    pub(in crate::global) fn update_strong_tables_after_node_removal(&mut self, region: &str) {
        if self.nodes_of(region).next().is_none() {
            let all = self.strong_tables().map(|(name, table, _)| (name.clone(), table.clone()));
            for (name, table) in all.collect::<Vec<_>>() {
                self.store_strong(&name, table);
            }
        }
    }
}

impl GlobalTable {
    /// The status of a region's replica, or of its witness.
    pub fn status_in(&self, region: &str) -> Option<ReplicaStatus> {
        let witness = self.strong.as_ref().and_then(|strong| strong.witness.as_ref());
        let witness = witness.filter(|witness| witness.region == region).map(|it| it.status);
        witness.or_else(|| Some(self.replicas.get(region)?.status))
    }

    fn set_status(&mut self, region: &str, status: ReplicaStatus) {
        let witness = self.strong.as_mut().and_then(|strong| strong.witness.as_mut());
        if let Some(witness) = witness.filter(|witness| witness.region == region) {
            witness.status = status;
        } else if let Some(replica) = self.replicas.get_mut(region) {
            replica.status = status;
        }
    }

    /// Cancels a reversal whose keeper was removed, so that the remaining regions serve again. A Raft group that has
    /// already left those regions has no majority in them.
    fn cancel_reversal_if(&mut self, is_removed: impl Fn(&str) -> bool) {
        let before = self.snapshot();
        let is_stuck =
            |it: &&mut Strong| matches!(&it.phase, Phase::Ending { keeper } if is_removed(keeper));
        let Some(strong) = self.strong.as_mut().filter(is_stuck) else { return };
        strong.resume();
        before.statuses().for_each(|(region, _)| self.set_status(region, ReplicaStatus::Creating));
    }

    fn drop_region(&mut self, region: &str) {
        self.replicas.remove(region);
        self.definition.drop_replica(region);
        if let Some(strong) = &mut self.strong {
            strong.witness.take_if(|witness| witness.region == region);
        }
    }

    fn change_strong(&mut self, change: &StrongChange) -> Result<(), Refusal> {
        let before = self.snapshot();
        let strong = self.strong.as_mut().ok_or(Refusal::TableNotFound)?;
        match change {
            StrongChange::Record { .. } => {}
            StrongChange::Partitions(partitions) if strong.partitions.is_empty() => {
                strong.partitions.clone_from(partitions);
            }
            StrongChange::Partitions(_) => {}
            StrongChange::Joined { region } => self.end_creating(region, ReplicaStatus::Active),
            StrongChange::Failed { region } => {
                self.end_creating(region, ReplicaStatus::CreationFailed);
            }
            StrongChange::Retry { region } => {
                if self.status_in(region) == Some(ReplicaStatus::CreationFailed) {
                    self.set_status(region, ReplicaStatus::Creating);
                }
            }
            StrongChange::Advance(phase) => {
                let keeper = phase.keeper();
                let is_valid =
                    keeper.map_or(*phase == Phase::Abandoned, |it| self.replicas.contains_key(it));
                if !is_valid || !phase.follows(&strong.phase) {
                    return Err(Refusal::Strong);
                }
                strong.phase = phase.clone();
                for (region, _) in before.statuses() {
                    let stays = Some(region) == keeper;
                    let status =
                        if stays { ReplicaStatus::Active } else { ReplicaStatus::Deleting };
                    self.set_status(region, status);
                }
            }
            StrongChange::Revert { keeper, together } => {
                if strong.phase == Phase::Shared {
                    strong.together.clone_from(together);
                }
                let keeper = keeper.clone();
                return self.change_strong(&StrongChange::Advance(Phase::Ending { keeper }));
            }
            StrongChange::Cancel if !strong.is_converting => return Err(Refusal::Strong),
            StrongChange::Cancel if strong.phase == Phase::Shared => {
                let keeper = strong.home.clone();
                return self.change_strong(&StrongChange::Advance(Phase::Ending { keeper }));
            }
            StrongChange::Resume { round } if *round > strong.round => {
                self.cancel_reversal_if(|_| true);
                self.strong.iter_mut().for_each(|strong| strong.round = *round);
            }
            StrongChange::Cancel | StrongChange::Resume { .. } => {}
            StrongChange::RoundTrip { region, round_trip_ms } => {
                let of = |name: &str| {
                    if name == region { *round_trip_ms } else { strong.round_trip_ms_from(name) }
                };
                let all: BTreeMap<_, _> =
                    before.statuses().map(|(name, _)| (name.to_owned(), of(name))).collect();
                let now = strong.round_trip_ms;
                let longest = all.values().copied().fold(0, u64::max);
                if is_much_longer(longest, now) || is_much_longer(now, longest) {
                    strong.round_trip_ms = longest;
                }
                strong.round_trips_ms = all;
            }
            StrongChange::Left { region } if strong.phase.is_ended() && !strong.admits(region) => {
                self.drop_region(region);
            }
            StrongChange::Left { .. } => return Err(Refusal::Strong),
        }
        Ok(())
    }

    fn end_creating(&mut self, region: &str, status: ReplicaStatus) {
        if self.status_in(region) == Some(ReplicaStatus::Creating) {
            self.set_status(region, status);
        }
    }
}
