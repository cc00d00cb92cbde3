//! Moves the write regions of tables, and sets their read shares.
//!
//! # Invariants
//!
//! - A table is moving exactly while the operation whose id is its epoch runs.
//! - A write region changes only by a completed move, unless it is Lost, has lost its replica, or is Evacuated and its
//!   heir takes over.
//! - A table's former write regions are distinct, and exclude its present one.
//! - A region does not begin to drain while it is the write region of a table that would be frozen.
//!
//! Tested by `table_move_tests.rs`.

use super::operations::{Executor, Kind, Outcome, TableMove, Work};
use super::{CommandResult, Done, GlobalState, GlobalTable, Refusal, RegionRecord, RegionStatus};
use crate::feature_level::Feature;
use crate::table::ReplicaStatus;
use crate::table_route::{ReadShare, RetainedRoute, RouteRefusal};
use std::collections::BTreeSet;

impl GlobalState {
    /// The record of a table that can have a route, if `region` can take its requests.
    pub fn routable(&self, name: &str, region: Option<&str>) -> Result<&GlobalTable, RouteRefusal> {
        let table = name.to_owned();
        let Some(record) = self.tables.get(name) else {
            return Err(RouteRefusal::NotGlobal { table });
        };
        if record.strong.is_some() {
            return Err(RouteRefusal::Strong { table });
        }
        let Some(region) = region.map(str::to_owned) else { return Ok(record) };
        if !self.regions.get(&region).is_some_and(|it| it.status.is_active()) {
            return Err(RouteRefusal::NotActive { region });
        }
        if record.status_in(&region) != Some(ReplicaStatus::Active) {
            return Err(RouteRefusal::NoReplica { table, region });
        }
        Ok(record)
    }

    /// The tables that must get another write region before `region` is drained to `target`.
    pub fn written_in(&self, region: &str, target: &str) -> BTreeSet<String> {
        let tables = self.tables_of(target).filter(|(_, table, replica)| {
            table.write_region.is(region) && replica.status == ReplicaStatus::Active
        });
        tables.map(|(name, ..)| name.clone()).collect()
    }

    pub fn remembers_write_regions(&self) -> bool {
        self.feature_level.allows(Feature::FormerWriteRegions)
    }

    /// The tables that a failover or an evacuation has moved away from `region`, and that can return to it now.
    pub fn displaced_from(&self, region: &str) -> Vec<String> {
        let tables = self.tables.iter().filter(|(name, table)| {
            table.former_write_regions.iter().any(|former| former == region)
                && self.routable(name, Some(region)).is_ok()
        });
        tables.map(|(name, _)| name.clone()).collect()
    }

    /// The regions that must be fenced, and whose writes `target` must have, before it serves a table. An Evacuated
    /// region is frozen and has delivered its writes, unless it kept the table or `target` was out of service then.
    pub fn move_sources(&self, table: &GlobalTable, target: &str) -> BTreeSet<String> {
        let unproven = self.handover_sources(target);
        let sources = self.regions.iter().filter(|(name, region)| {
            let may_write = match region.status {
                RegionStatus::Lost => false,
                RegionStatus::Evacuated => {
                    unproven.contains(*name) || !self.was_frozen(table, name)
                }
                _ => true,
            };
            let has_replica = table.status_in(name).is_some_and(|status| {
                status != ReplicaStatus::CreationFailed && !table.drained.contains(*name)
            });
            may_write && has_replica
        });
        sources.map(|(name, _)| name.clone()).collect()
    }

    /// The region that serves a table for an Evacuated one: the first target along its evacuations that has a complete
    /// replica. Without one, the Evacuated region keeps the table.
    pub fn heir(&self, table: &GlobalTable, region: &str) -> Option<(&String, &RegionRecord)> {
        self.regions.get(region).filter(|it| it.status == RegionStatus::Evacuated)?;
        let target = |name: &str| self.regions.get(name)?.handover.evacuated_to.as_ref();
        let mut targets =
            std::iter::successors(target(region), |name| target(name)).take(self.regions.len());
        let heir = targets.find(|name| table.status_in(name) == Some(ReplicaStatus::Active))?;
        self.regions.get_key_value(heir).filter(|_| heir != region)
    }

    /// No other region has written or forwarded yet, so the write region needs no proof.
    pub(super) fn restore_route(
        &mut self,
        name: &str,
        region: &str,
        route: RetainedRoute,
    ) -> CommandResult {
        if !self.feature_level.allows(Feature::RetainedRoutes) {
            return Err(Refusal::NotFinalized);
        }
        let revision = self.revision();
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        // A concurrent request has created the record, with the same route.
        if table.replicas.keys().any(|other| other != region) {
            return Ok(Done::Changed);
        }
        table.rpo_limit = route.rpo_limit;
        if route.has_write_region {
            (table.write_region.region, table.write_region.epoch) =
                (Some(region.to_owned()), revision);
        }
        Ok(table.changed())
    }

    /// Whether the evacuation of a region froze a table, because its target had a complete replica before it began.
    pub fn was_frozen(&self, table: &GlobalTable, region: &str) -> bool {
        let began = self.operation(region, Kind::Evacuate).map_or(0, |it| it.id);
        let heir = self.regions.get(region).and_then(|it| it.handover.evacuated_to.as_ref());
        let activated = heir.and_then(|heir| table.activations.get(heir));
        let heir = heir.and_then(|heir| self.regions.get(heir));
        let added = heir.and_then(|heir| table.generations.get(&heir.id.number));
        !table.write_region.is(region)
            && added.is_some()
            && added.max(activated).is_some_and(|it| *it <= began)
    }

    pub(super) fn begin_move(&mut self, work: &TableMove) -> Result<(), RouteRefusal> {
        for name in &work.tables {
            if self.routable(name, work.to.as_deref())?.write_region.is_moving {
                return Err(RouteRefusal::Moving { table: name.clone() });
            }
        }
        let epoch = self.revision();
        for name in &work.tables {
            if let Some(table) = self.tables.get_mut(name) {
                (table.write_region.is_moving, table.write_region.epoch) = (true, epoch);
            }
        }
        Ok(())
    }

    pub(super) fn complete_move(&mut self, executor: Executor, at_ms: u64) -> CommandResult {
        let operation = self.executed_by(executor)?.clone();
        let Work::Move(work) = &operation.work else { return Err(Refusal::StaleOperation) };
        for name in &work.tables {
            if self.routable(name, work.to.as_deref())?.write_region.epoch != operation.id {
                return Err(RouteRefusal::NotGlobal { table: name.clone() }.into());
            }
        }
        let is_temporary = work.is_temporary && self.remembers_write_regions();
        for name in &work.tables {
            if let Some(table) = self.tables.get_mut(name) {
                table.set_write_region(work.to.clone(), is_temporary);
            }
        }
        let operation = self.executed_by(executor)?;
        (operation.is_proven, operation.ended) = (true, Some((at_ms, Outcome::Completed)));
        Ok(Done::Changed)
    }

    pub(super) fn share_reads(&mut self, name: &str, share: Option<&ReadShare>) -> CommandResult {
        if share.is_some_and(|share| !(1..=100).contains(&share.percent)) {
            return Err(RouteRefusal::Percent.into());
        }
        self.routable(name, share.map(|share| share.region.as_str()))?;
        self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?.read_share = share.cloned();
        Ok(Done::Changed)
    }

    /// Restores the invariants of routes after any command.
    pub(super) fn settle_routes(&mut self) {
        let routed = self.tables.iter().filter(|(_, table)| table.has_route());
        let settled: Vec<_> = routed.filter_map(|(_, table)| self.settled(table)).collect();
        for table in settled {
            if let Some(record) = self.tables.by_id_mut(table.table) {
                *record = table;
            }
        }
    }

    /// `None` if the record needs no change.
    fn settled(&self, table: &GlobalTable) -> Option<GlobalTable> {
        let has_replica = |region: &str| table.status_in(region) == Some(ReplicaStatus::Active);
        let mut writer = table.write_region.clone();
        writer.is_moving &= self
            .operations
            .iter()
            .any(|it| it.id == writer.epoch && it.is_running() && matches!(it.work, Work::Move(_)));
        if let Some(current) = table.write_region.region.as_deref() {
            let is_lost =
                self.regions.get(current).is_none_or(|it| it.status == RegionStatus::Lost);
            if is_lost || !has_replica(current) {
                // If no region can take over, the table waits for the Lost one.
                // A partial table keeps it too, so that its promotion names a successor.
                let waits = has_replica(current) || self.has_takeovers() && table.is_partial();
                let fallback = waits.then(|| current.to_owned());
                writer.region = self.successor(table).or(fallback);
            }
        }
        // During a move, no request has been served in its epoch.
        if writer.region != table.write_region.region && !table.write_region.is_moving {
            writer.epoch = self.revision();
        }
        let read_share = table.read_share.clone().filter(|share| has_replica(&share.region));
        if writer == table.write_region && read_share == table.read_share {
            return None;
        }
        let mut settled = table.clone();
        if writer.region != table.write_region.region {
            settled.set_write_region(writer.region.clone(), self.remembers_write_regions());
        }
        Some(GlobalTable { write_region: writer, read_share, ..settled })
    }

    fn successor(&self, table: &GlobalTable) -> Option<String> {
        self.successors(table).into_iter().next()
    }

    /// The regions that can replace a table's write region, in order: those that take traffic and have the whole table,
    /// preferring those that are not being drained.
    pub fn successors(&self, table: &GlobalTable) -> Vec<String> {
        let candidates = self.regions.iter().filter(|(name, region)| {
            region.takes_traffic() && table.status_in(name) == Some(ReplicaStatus::Active)
        });
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_by_key(|(_, it)| (!it.status.is_active(), it.id.number));
        candidates.into_iter().map(|(name, _)| name.clone()).collect()
    }
}

impl GlobalTable {
    /// A temporary change remembers the present write region, and a return to a former one forgets the later ones. Any
    /// other change is the operator's choice, which replaces them all.
    pub(super) fn set_write_region(&mut self, to: Option<String>, is_temporary: bool) {
        let former = &mut self.former_write_regions;
        if is_temporary && to.is_some() {
            former.extend(self.write_region.region.clone());
        } else if !former.iter().any(|it| Some(it) == to.as_ref()) {
            former.clear();
        }
        if let Some(returned) = former.iter().position(|it| Some(it) == to.as_ref()) {
            former.truncate(returned);
        }
        self.write_region.region = to;
    }

    /// Whether its requests are, or are about to be, served differently from those of other tables.
    pub fn has_route(&self) -> bool {
        self.write_region.region.is_some()
            || self.write_region.is_moving
            || self.read_share.is_some()
    }
}
