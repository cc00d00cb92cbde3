//! Moves the write regions of tables, and sets their read shares.
//!
//! # Invariants
//!
//! - A table is moving exactly while the operation whose id is its epoch runs.
//! - A write region changes only by a completed move, unless it is Lost, has lost its replica, or is Evacuated and the
//!   target of its evacuation takes over.
//! - A table's former write regions are distinct, and exclude its present one.
//! - A region does not begin to drain while it is the write region of a table that would be frozen.
//!
//! Tested by `table_move_tests.rs`.

use crate::global::failover::{self, RegionSummary};
use crate::global::operations::{Executor, Kind, Outcome, TableMove, Work};
use crate::global::{
    CommandResult, Done, GlobalState, GlobalTable, Refusal, RegionRecord, RegionStatus,
};
use crate::table::ReplicaStatus;
use crate::table_settings::table_route::{ReadShare, RetainedRoute, RouteRefusal};
use std::collections::BTreeSet;

impl GlobalState {
    /// The record of a table that can have a route, if `region` can take its requests.
    pub fn routable_table(
        &self,
        name: &str,
        region: Option<&str>,
    ) -> Result<&GlobalTable, RouteRefusal> {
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
    pub fn tables_written_in(&self, region: &str, target: &str) -> BTreeSet<String> {
        let tables = self.tables_of(target).filter(|(_, table, replica)| {
            table.write_region.is(region) && replica.status == ReplicaStatus::Active
        });
        tables.map(|(name, ..)| name.clone()).collect()
    }

    /// The tables that a failover or an evacuation has moved away from `region`, and that can return to it now.
    pub fn tables_displaced_from(&self, region: &str) -> Vec<String> {
        let tables = self.tables.iter().filter(|(name, table)| {
            table.former_write_regions.iter().any(|former| former == region)
                && self.routable_table(name, Some(region)).is_ok()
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
                    unproven.contains(*name) || !self.was_frozen_by_evacuation(table, name)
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
    pub fn evacuation_successor(
        &self,
        table: &GlobalTable,
        region: &str,
    ) -> Option<(&String, &RegionRecord)> {
        self.regions.get(region).filter(|it| it.status == RegionStatus::Evacuated)?;
        let target = |name: &str| self.regions.get(name)?.handover.evacuated_to.as_ref();
        let mut targets =
            std::iter::successors(target(region), |name| target(name)).take(self.regions.len());
        let successor_region =
            targets.find(|name| table.status_in(name) == Some(ReplicaStatus::Active))?;
        self.regions.get_key_value(successor_region).filter(|_| successor_region != region)
    }

    /// Restores the route that a table retained while it had one replica. No other region has written or forwarded yet,
    /// so the write region needs no proof.
    pub(in crate::global) fn restore_route(
        &mut self,
        name: &str,
        region: &str,
        route: RetainedRoute,
    ) -> CommandResult {
        let revision = self.revision();
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        // A concurrent request has created the record, with the same route.
        if table.replicas.keys().any(|other| other != region) {
            return Ok(Done::Changed);
        }
        table.rpo_limit = route.rpo_limit;
        if route.has_write_region {
            table.write_region.region = Some(region.to_owned());
            table.write_region.epoch = revision;
        }
        Ok(table.advance_version())
    }

    /// Whether the evacuation of a region froze a table, because its target had a complete replica before it began.
    pub fn was_frozen_by_evacuation(&self, table: &GlobalTable, region: &str) -> bool {
        let began = self.operation(region, Kind::Evacuate).map_or(0, |it| it.id);
        let successor_region =
            self.regions.get(region).and_then(|it| it.handover.evacuated_to.as_ref());
        let activated =
            successor_region.and_then(|successor_region| table.activations.get(successor_region));
        let successor_region =
            successor_region.and_then(|successor_region| self.regions.get(successor_region));
        let added = successor_region
            .and_then(|successor_region| table.generations.get(&successor_region.id.number));
        !table.write_region.is(region)
            && added.is_some()
            && added.max(activated).is_some_and(|it| *it <= began)
    }

    pub(in crate::global) fn begin_move(&mut self, work: &TableMove) -> Result<(), RouteRefusal> {
        for name in &work.tables {
            if self.routable_table(name, work.to.as_deref())?.write_region.is_moving {
                return Err(RouteRefusal::Moving { table: name.clone() });
            }
        }
        let epoch = self.revision();
        for name in &work.tables {
            if let Some(table) = self.tables.get_mut(name) {
                table.write_region.is_moving = true;
                table.write_region.epoch = epoch;
            }
        }
        Ok(())
    }

    pub(in crate::global) fn complete_move(
        &mut self,
        executor: Executor,
        at_ms: u64,
    ) -> CommandResult {
        let operation = self.running_operation_of(executor)?.clone();
        let Work::Move(work) = &operation.work else { return Err(Refusal::StaleOperation) };
        for name in &work.tables {
            if self.routable_table(name, work.to.as_deref())?.write_region.epoch != operation.id {
                return Err(RouteRefusal::NotGlobal { table: name.clone() }.into());
            }
        }
        let is_temporary = work.is_temporary && self.rules().has_former_write_regions;
        for name in &work.tables {
            if let Some(table) = self.tables.get_mut(name) {
                table.set_write_region(work.to.clone(), is_temporary);
            }
        }
        let operation = self.running_operation_of(executor)?;
        operation.is_proven = true;
        operation.ended = Some((at_ms, Outcome::Completed));
        Ok(Done::Changed)
    }

    pub(in crate::global) fn share_reads(
        &mut self,
        name: &str,
        share: Option<&ReadShare>,
    ) -> CommandResult {
        if share.is_some_and(|share| !(1..=100).contains(&share.percent)) {
            return Err(RouteRefusal::Percent.into());
        }
        self.routable_table(name, share.map(|share| share.region.as_str()))?;
        self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?.read_share = share.cloned();
        Ok(Done::Changed)
    }

    /// Restores the invariants of routes after any command.
    pub(in crate::global) fn reconcile_routes(&mut self) {
        let regions = self.region_summaries();
        let routed = self.tables.iter().filter(|(_, table)| table.has_route());
        let reconciled: Vec<_> =
            routed.filter_map(|(_, table)| self.with_reconciled_route(table, &regions)).collect();
        for table in reconciled {
            if let Some(record) = self.tables.by_id_mut(table.table) {
                *record = table;
            }
        }
    }

    /// The record with the invariants of its route restored; `None` if it needs no change.
    fn with_reconciled_route(
        &self,
        table: &GlobalTable,
        regions: &[RegionSummary<'_>],
    ) -> Option<GlobalTable> {
        let has_replica = |region: &str| table.status_in(region) == Some(ReplicaStatus::Active);
        let mut writer = table.write_region.clone();
        writer.is_moving &= self
            .operations
            .iter()
            .any(|it| it.id == writer.epoch && it.is_running() && matches!(it.work, Work::Move(_)));
        if let Some(current) = table.write_region.region.as_deref() {
            let awaits_promotion = self.rules().has_takeovers && table.is_partial();
            let next = failover::next_write_region(regions, current, has_replica, awaits_promotion);
            writer.region = next.map(str::to_owned);
        }
        // A table that is being moved keeps its epoch, because no request has been served in that epoch.
        if writer.region != table.write_region.region && !table.write_region.is_moving {
            writer.epoch = self.revision();
        }
        let read_share = table.read_share.clone().filter(|share| has_replica(&share.region));
        if writer == table.write_region && read_share == table.read_share {
            return None;
        }
        let mut reconciled = table.clone();
        if writer.region != table.write_region.region {
            reconciled
                .set_write_region(writer.region.clone(), self.rules().has_former_write_regions);
        }
        Some(GlobalTable { write_region: writer, read_share, ..reconciled })
    }

    /// The [`failover::successors`] of a table's write region, in order.
    pub fn successors(&self, table: &GlobalTable) -> Vec<String> {
        let has_replica = |region: &str| table.status_in(region) == Some(ReplicaStatus::Active);
        let names = failover::successors(&self.region_summaries(), has_replica);
        names.into_iter().map(str::to_owned).collect()
    }
}

impl GlobalTable {
    /// A temporary change appends the current write region to the former ones, and a return to a former one removes it
    /// and its successors from that list. Any other change is the operator's choice, and clears the list.
    pub(in crate::global) fn set_write_region(&mut self, to: Option<String>, is_temporary: bool) {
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

    /// Whether the table has a write region, a move in progress or a read share.
    pub fn has_route(&self) -> bool {
        self.write_region.region.is_some()
            || self.write_region.is_moving
            || self.read_share.is_some()
    }
}
