//! Removes a region permanently.
//!
//! # Invariants
//!
//! - A region is removed only once the remaining regions all have every change that any of them
//!   received from it, unless the operator forces the removal.
//! - A region without which a strong table may never have a majority again is removed only by force.
//!
//! Tested by `cluster_tests/regions/region_members.rs` of `meridian-node`.

use crate::regions::state::RegionOperations;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{RegionRemoved, RegionState};
use meridian_control::global::operations::Removal;
use meridian_control::global::{Command, GlobalState, Refusal, RegionStatus};
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replication::failover::relay::absent_from_relay;
use meridian_replication::regions::record;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a removal waits until the surviving regions have the same changes of the lost region.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between comparisons of the survivors.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl RegionOperations {
    /// Removes the replicas and nodes of a lost region, or reports the result of its earlier removal.
    pub async fn region_remove(
        &self,
        region: &str,
        force: bool,
    ) -> Result<RegionRemoved, AdminError> {
        let global = self.groups.await_confirmed_global().await.map_err(unavailable_error)?;
        let previous =
            global.last_removal(region).filter(|_| global.nodes_of(region).next().is_none());
        let mut warnings = Vec::new();
        if previous.is_none() {
            let epoch = self.check_removal(&global, region, force).await?;
            self.retire(&global, region, epoch).await?;
            tracing::info!(region, "removed a lost region");
            if force {
                warnings = self.unrelayed_warnings(&global, region);
            }
            for warning in &warnings {
                tracing::warn!(region, warning, "a removal was forced while a region was absent");
            }
        }
        let endangered = global.strong_tables_endangered_by(region);
        warnings.extend(endangered.into_iter().map(lost_majority_warning));
        let Removal { nodes, tables, gone } =
            previous.cloned().unwrap_or_else(|| global.planned_removal(region));
        Ok(RegionRemoved {
            region: region.to_owned(),
            state: RegionState::Removed,
            nodes: nodes.iter().map(|node| node.0).collect(),
            tables: Vec::from_iter(tables),
            gone: Vec::from_iter(gone),
            warnings,
        })
    }

    /// Warnings about the regions that took no part in the relay of a region, which its removal ends.
    fn unrelayed_warnings(&self, global: &GlobalState, region: &str) -> Vec<String> {
        let mut absences = Vec::new();
        for other in self.replication.silent_survivors(global, region) {
            absences.push(format!("no node of {other} responds"));
        }
        if let Some(other) = absent_from_relay(global, region) {
            absences.push(format!("{other} is Lost too"));
        }
        let warning = |absence: String| {
            format!(
                "{absence}, so it may permanently lack writes of {region} that another region has, or have some that \
                 another lacks. Its failback does not notice that: if it returns with its data, compare the regions \
                 with `meridian verify`"
            )
        };
        absences.into_iter().map(warning).collect()
    }

    /// Returns the epoch at which the region may be removed.
    pub(super) async fn check_removal(
        &self,
        global: &GlobalState,
        region: &str,
        force: bool,
    ) -> Result<u64, AdminError> {
        let known = record(global, region)?;
        if !matches!(known.status, RegionStatus::Lost | RegionStatus::Recovering) {
            return Err(AdminError::Refused(format!(
                "{region} is {}: only a Lost region can be removed. Evacuate it, stop its nodes, \
                 and mark it Lost with `region fail {region}`",
                known.status.name()
            )));
        }
        if !force {
            check_strong_tables(global, region)?;
        }
        if !force && self.node.is_region_alive(region) {
            return Err(AdminError::Refused(format!(
                "{region} still responds: return it to service with `region failback {region}`, \
                 or stop its nodes; --force discards the writes that only it has"
            )));
        }
        if !force && let Some(other) = absent_from_relay(global, region) {
            return Err(AdminError::Refused(format!(
                "{other} is Lost too, and may lack the last writes of {region}: run `region failback {other}` \
                 first. If it will not return with its data, wait until `admin regions` shows that the survivors \
                 are equal, and run `region remove {other} --force`"
            )));
        }
        let mut epoch = known.epoch;
        if known.status == RegionStatus::Recovering {
            // The region's disks were lost during a failback. The survivors relay only the changes of a Lost region.
            epoch = self.replication.set_region_status(region, RegionStatus::Lost, epoch).await?;
        }
        if !force && !self.await_equal_survivors(global, region).await {
            return Err(self.unequal_survivors_error(global, region));
        }
        let tables: Vec<&str> =
            global.tables_of(region).map(|(name, _, _)| name.as_str()).collect();
        tracing::info!(region, tables = tables.join(","), "a lost region is being given up");
        Ok(epoch)
    }

    fn unequal_survivors_error(&self, global: &GlobalState, region: &str) -> AdminError {
        let silent = self.replication.silent_survivors(global, region);
        AdminError::Unavailable(match silent.first() {
            Some(other) => format!(
                "no node of {other} responds, so it cannot receive the writes of {region} that it \
                 lacks: start its nodes, and repeat the command. After a forced removal of \
                 {region}, it would lack them permanently. If {other} will not return with its \
                 data, mark it Lost with `region fail {other}`"
            ),
            None => format!(
                "the other regions are still relaying the writes of {region} to each other: try \
                 again in a few seconds, or once no replica of its tables is CREATING. If its \
                 clock was ahead, this lasts until the time of its last write. `admin regions` \
                 shows when they are equal, and `admin tasks` shows failing tasks. `region remove \
                 --force` does not wait, but a region can then lack those writes permanently"
            ),
        })
    }

    /// Retries briefly, because the survivors cannot be compared while a partition changes its leader. The
    /// conditions of the removal detect that `global` has become stale meanwhile.
    async fn await_equal_survivors(&self, global: &GlobalState, region: &str) -> bool {
        let began = rt::now();
        while !self.replication.survivors_have_same_changes(global, region).await {
            if began.elapsed() >= RELAY_TIMEOUT {
                return false;
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// The removal of a region, provided that its tables have the replicas for which the survivors were compared.
    pub(super) fn retirement_command(
        &self,
        global: &GlobalState,
        region: &str,
        epoch: u64,
    ) -> Command {
        let at_ms = self.node.options.clock.now_ms();
        Command::If {
            expected: global
                .tables_of(region)
                .map(|(name, ..)| global.table_version_precondition(name))
                .collect(),
            commands: vec![Command::RetireRegion {
                region: region.to_owned(),
                expected_epoch: epoch,
                at_ms,
            }],
        }
    }

    /// Removes the replicas and nodes of a region that is Lost at `epoch`.
    pub async fn retire(
        &self,
        global: &GlobalState,
        region: &str,
        epoch: u64,
    ) -> Result<(), AdminError> {
        match self.node.control.global(&self.retirement_command(global, region, epoch)).await {
            Ok(Err(Refusal::StaleVersion { .. })) => Err(tables_changed_error(region)),
            Ok(Err(Refusal::StaleEpoch { .. })) => Err(removal_stopped_error(region)),
            result => admin_result(result).map(drop),
        }
    }
}

/// A group changes its voters only with a majority of the old ones, so it could never replace a region that it needs.
fn check_strong_tables(global: &GlobalState, region: &str) -> Result<(), AdminError> {
    let needing =
        global.strong_tables().filter(|(_, table, _)| global.needs_voters_of(table.table, region));
    let names = Vec::from_iter(needing.map(|(name, _, _)| name.as_str()));
    if names.is_empty() {
        return Ok(());
    }
    Err(AdminError::Refused(format!(
        "these strong tables do not have all three of their regions, and may never accept a write again without \
         {region}: {}. Start its nodes and run `region failback {region}`. Then let the tables gain their third \
         region, or move them to another with `table revert`. If the data of {region} is lost, wait until `admin \
         regions` shows that the survivors are equal, and run `region remove {region} --force`",
        names.join(", ")
    )))
}

fn lost_majority_warning(table: &str) -> String {
    format!(
        "strong table {table} did not have all three of its regions, and may have lost its majority permanently. If it \
         accepts no writes, copy or restore it: see docs/operations/lost-region.md#strong-tables"
    )
}

fn removal_stopped_error(region: &str) -> AdminError {
    AdminError::Refused(format!(
        "the state of {region} changed during its removal, for example by a failback, and nothing was removed: \
         check `admin regions`, and repeat the command if the region is still to be removed"
    ))
}

pub(super) fn tables_changed_error(region: &str) -> AdminError {
    unavailable_error(format!(
        "nothing was removed, because a table of {region} changed meanwhile: repeat the command"
    ))
}
