//! Evacuation: moves the traffic away from a healthy region without losing an acknowledged write.
//!
//! # Invariants
//!
//! - A region is Evacuated only when all its partitions are frozen and every other Active region
//!   that has the table has acknowledged everything up to the freeze. With `keep_regional`, tables that the target
//!   lacks are exempt and stay in service until the target has a complete replica. A repeated command drains them too.
//! - A drain that is undone ends with a handover. It ends even without a proof, because Draining can block writes,
//!   but not while changes for the region are parked.

use crate::context::Replication;
use crate::executions::Execution;
use crate::failover::drain_proof::{
    Unproven, other_active_regions, prove_drain, prove_partition_drained, tables_frozen_late,
    unmovable_tables,
};
use crate::failover::handover::{
    Attempt, HandoverError, new_epoch, outcome_of, recorded_handover, report_unproven,
};
use crate::operations::take_over;
use crate::parked::ParkedChanges;
use crate::paused::ReplicationPause;
use crate::regions::record;
use crate::replication_status::RegionReplicationStatus;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Evacuation, PartitionProof, RegionState};
use meridian_base::{TableId, boxed};
use meridian_control::global::operations::{Evacuate, Kind, Operation, Outcome, Work};
use meridian_control::global::{Command, GlobalState, GlobalTable, RegionRecord, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long an evacuation may take before it is undone.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The additional timeout for each partition, because sleeping partitions are frozen a few at a time.
const TIMEOUT_PER_PARTITION: Duration = Duration::from_millis(100);
/// How long the region may take to catch up before the handover that undoes its drain.
const UNDO_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for parked changes during a drain.
const PARKED_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn timeout(partitions: usize) -> Duration {
    TIMEOUT + TIMEOUT_PER_PARTITION * u32::try_from(partitions).unwrap_or(u32::MAX)
}

/// Whether a drain of the region, or its undoing, would wait for these changes.
fn delays_drain(parked: &ParkedChanges, region: &str) -> bool {
    parked.involves(region) && !parked.involves_lost_region
}

fn delays_undo(parked: &ParkedChanges, region: &str) -> bool {
    parked.target == region && !parked.involves_lost_region
}

fn undo_refusal(region: &str, parked: &ParkedChanges) -> AdminError {
    AdminError::Refused(format!(
        "{region} stays Draining, because its return to service could lose updates: {parked}. To accept that loss, run \
         `region fail {region}`"
    ))
}

impl Replication {
    pub fn move_command(&self, region: &str, to: RegionStatus, expected_epoch: u64) -> Command {
        let at_ms = self.node.options.clock.now_ms();
        Command::SetRegionState { region: region.to_owned(), to, expected_epoch, at_ms }
    }

    /// Changes the status of a region, and returns its new epoch.
    pub async fn set_region_status(
        &self,
        region: &str,
        to: RegionStatus,
        expected_epoch: u64,
    ) -> Result<u64, AdminError> {
        let command = self.move_command(region, to, expected_epoch);
        Ok(new_epoch(admin_result(self.node.control.global(&command).await)?, expected_epoch))
    }

    /// A replication pause that prevents a region and the Active regions from catching up with each
    /// other.
    pub fn pause_blocking(&self, region: &str) -> Option<ReplicationPause> {
        let shared = other_active_regions(&self.node.control.global_state(), region);
        shared.into_iter().find_map(|(table, others)| {
            others.into_iter().find_map(|other| self.regions.pauses.pause_of(table, region, other))
        })
    }

    /// Drains a region. If it is already Draining, waits for that drain; if it is Evacuated, reports that evacuation.
    #[boxed]
    pub async fn evacuate(
        &self,
        region: &str,
        target: Option<String>,
        keep_regional: bool,
        force: bool,
    ) -> Result<Evacuation, AdminError> {
        // An outdated state can show an earlier evacuation as running, whose outcome would be reported as this one's.
        let quorum = self.confirmed_state().await;
        let global = self.node.control.global_state();
        let known = record(&global, region)?.clone();
        if let Err(error) = quorum {
            // A region that does not respond is the more useful explanation.
            if known.status.is_active() {
                let target = self.evacuation_target(&global, region, target)?;
                self.check_regions_respond(&global, region, &target)?;
            }
            return Err(error);
        }
        if let Some(operation @ Operation { work: Work::Evacuate(work), .. }) =
            global.operation(region, Kind::Evacuate)
            && target.as_ref().is_none_or(|target| *target == work.target)
            && (operation.is_running()
                || operation.is_completed() && known.status == RegionStatus::Evacuated)
        {
            return self.report_evacuation(&self.await_completion(operation).await?, work).await;
        }
        if let Some(pause) = self.pause_blocking(region) {
            return Err(AdminError::Refused(format!("{region} cannot be evacuated: {pause}")));
        }
        let began = rt::now();
        let execution = self.start_execution();
        let work = |target| Evacuate { target, keep_regional, warning: None, is_aborted: false };
        let mut moved_tables = Vec::new();
        let (epoch, work) = match &known.status {
            RegionStatus::Draining { target: current_target } => {
                if target.is_some_and(|wanted| wanted != *current_target) {
                    return Err(AdminError::Refused(format!(
                        "{region} is already being drained to {current_target}"
                    )));
                }
                (known.epoch, work(current_target.clone()))
            }
            RegionStatus::Active
            | RegionStatus::Evacuated
            | RegionStatus::Lost
            | RegionStatus::Recovering => {
                let target = self.evacuation_target(&global, region, target)?;
                self.check_regions_respond(&global, region, &target)?;
                self.check_movable(region, &target, keep_regional).await?;
                if let Err(parked) = self.await_parked(|it| delays_drain(it, region)).await {
                    return Err(AdminError::Refused(format!(
                        "{region} cannot be evacuated: {parked}"
                    )));
                }
                if known.status.is_active() && region != target {
                    if !force {
                        self.check_homes_stay(region, &target)?;
                    }
                    moved_tables.extend(
                        self.node.control.global_state().tables_written_in(region, &target),
                    );
                }
                if !moved_tables.is_empty() {
                    self.displace_tables(moved_tables.clone(), &target).await?;
                }
                let work = work(target);
                let (epoch, warning) =
                    self.start_drain(region, known.epoch, &work, &execution).await?;
                (epoch, Evacuate { warning, ..work })
            }
        };
        let begun = self.operation_of(&execution);
        let evacuation = match self.finish_evacuation(region, epoch, &work, &execution).await {
            Ok(evacuation) => evacuation,
            Err(failure) => {
                self.report_evacuation(&self.await_successor(begun, failure).await?, &work).await?
            }
        };
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(Evacuation { took_ms: Some(took_ms), moved_tables, ..evacuation })
    }

    /// Completes or undoes the drain of a region that is Draining at `epoch`.
    #[boxed]
    pub async fn finish_evacuation(
        &self,
        region: &str,
        epoch: u64,
        work: &Evacuate,
        execution: &Execution,
    ) -> Result<Evacuation, AdminError> {
        if work.is_aborted {
            execution.report("undoing the drain");
            return self.undo_drain(region, epoch).await;
        }
        let began = rt::now();
        let drain = Drain::of(region, epoch, work);
        let (proof, kept) = match self.await_evacuated(&drain, execution).await {
            Ok(evacuated) => evacuated,
            // The region's writes are blocked while it is Draining, so a failed drain is undone.
            Err(AdminError::Unavailable(error)) => {
                tracing::warn!(region, why = error, "an evacuation is being undone");
                execution.report("undoing the drain");
                let undone = self.undo_drain(region, epoch).await?;
                let warning = undone.warnings.first().map(|warning| format!("; {warning}"));
                return Err(unavailable_error(format!(
                    "{error}; the drain is undone, and {region} is in service{}",
                    warning.unwrap_or_default()
                )));
            }
            Err(error) => return Err(error),
        };
        debug_assert!(
            proof.iter().all(|partition| partition.frozen_at.is_some()),
            "a region is evacuated with a partition that is not frozen"
        );
        let epoch = self.set_region_status(region, RegionStatus::Evacuated, epoch).await?;
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::info!(region, took_ms, "a region is evacuated");
        Ok(Evacuation {
            proof: Some(proof),
            ..self.evacuation_report(region, epoch, work, &kept).await
        })
    }

    /// Describes an evacuation that another command completed. The proof is included if the region still provides it.
    async fn report_evacuation(
        &self,
        operation: &Operation,
        work: &Evacuate,
    ) -> Result<Evacuation, AdminError> {
        let region = operation.region.as_str();
        let moved_tables = self.move_kept_tables(region).await?;
        let began = rt::now();
        loop {
            let global = self.node.control.global_state();
            let confirmed = self.confirmed_status_of_region(region).await;
            let epoch = record(&global, region)?.epoch;
            let late = tables_frozen_late(&global, region);
            let is_known = confirmed.is_some() || !work.keep_regional && late.is_empty();
            let status = confirmed.unwrap_or_default();
            let drain = Drain::of(region, epoch - 1, work);
            let mut kept = unmovable_tables(&global, &status, region, &work.target);
            kept.retain(|table| !late.contains(table) && !status.deleting.contains(table));
            let earlier = status.partitions.values().copied().filter(|table| !late.contains(table));
            let missing = match prove_drain(
                &self.node,
                &status,
                &global,
                region,
                drain.epoch,
                &earlier.collect(),
            ) {
                _ if !is_known => format!("no quorum of {region} responds"),
                Err(missing) if !late.is_empty() => self.describe_unproven(region, missing).await,
                Ok(_) | Err(_) => {
                    let proof =
                        prove_drain(&self.node, &status, &global, region, drain.epoch, &kept).ok();
                    let evacuated =
                        self.evacuation_report(region, epoch, work, &Vec::from_iter(kept)).await;
                    let took_ms = Some(operation.total_duration_ms());
                    return Ok(Evacuation { proof, took_ms, moved_tables, ..evacuated });
                }
            };
            let pause = self.pause_blocking(region).map(|pause| pause.to_string());
            if pause.is_some()
                || !self.node.is_region_alive(region)
                || began.elapsed() >= timeout(status.partitions.len())
            {
                return Err(unavailable_error(format!(
                    "{region} is Evacuated, but may have writes to the tables that it kept which no other region has: \
                     {}. Keep its nodes running, and repeat the command",
                    pause.unwrap_or(missing)
                )));
            }
            rt::sleep(POLL_INTERVAL + status.extra_delay()).await;
        }
    }

    /// Moves the tables whose write region is Evacuated to the regions that replace it. A takeover normally
    /// has done that already.
    async fn move_kept_tables(&self, region: &str) -> Result<Vec<String>, AdminError> {
        let global = self.node.control.global_state();
        let mut moved = Vec::new();
        for (name, table, _) in global.tables_of(region) {
            if let Some((heir, _)) =
                global.evacuation_successor(table, region).filter(|_| table.write_region.is(region))
            {
                self.displace_tables(vec![name.clone()], heir).await?;
                moved.push(name.clone());
            }
        }
        Ok(moved)
    }

    async fn describe_unproven(&self, region: &str, missing: Unproven) -> String {
        match missing {
            Unproven::Reason(reason) => reason,
            Unproven::NoReplica(table) => {
                let name = self.table_names(region, &[table]).await.concat();
                format!("table {name} has no Active replica elsewhere")
            }
        }
    }

    async fn evacuation_report(
        &self,
        region: &str,
        epoch: u64,
        work: &Evacuate,
        kept: &[TableId],
    ) -> Evacuation {
        let target = &work.target;
        let mut warnings = Vec::from_iter(work.warning.clone());
        let kept = if kept.is_empty() { Vec::new() } else { self.table_names(region, kept).await };
        warnings.extend((!kept.is_empty()).then(|| {
            format!(
                "do not stop the nodes of {region}, which still serve the tables that {target} lacks: {}",
                kept.join(", ")
            )
        }));
        Evacuation {
            region: region.to_owned(),
            state: RegionState::Evacuated,
            epoch,
            kept_tables: Some(kept),
            warnings,
            loss_warnings: Some(Vec::from_iter(work.warning.clone())),
            ..Evacuation::default()
        }
    }

    #[boxed]
    pub async fn abort_evacuation(&self, region: &str) -> Result<Evacuation, AdminError> {
        let is_confirmed = self.confirm_global().await;
        let global = self.node.control.global_state();
        let known = record(&global, region)?;
        let last = global.operation(region, Kind::Evacuate);
        if let Some(aborted) =
            last.filter(|it| is_confirmed && it.ended == Some((known.since_ms, Outcome::Cancelled)))
        {
            return Ok(Evacuation {
                region: region.to_owned(),
                state: RegionState::from(&known.status),
                epoch: known.epoch,
                handover: Some(recorded_handover(aborted)),
                warnings: vec![format!(
                    "nothing was changed: the last drain of {region} is already undone"
                )],
                ..Evacuation::default()
            });
        }
        if !matches!(known.status, RegionStatus::Draining { .. }) {
            let mut refusal = format!("{region} is {}, not being drained", known.status.name());
            if !known.status.is_active() {
                refusal += &format!("; to return it to service, run `meridian failback {region}`");
            }
            return Err(AdminError::Refused(refusal));
        }
        let awaited = self.await_parked(|it| delays_undo(it, region)).await;
        awaited.map_err(|parked| undo_refusal(region, &parked))?;
        let epoch = known.epoch;
        let execution = self.start_execution();
        execution.report("undoing the drain");
        let mut commands =
            vec![Command::InterruptDrain { region: region.to_owned(), expected_epoch: epoch }];
        if let Some(operation @ Operation { work: Work::Evacuate(work), ended: None, .. }) = last {
            let aborted = Work::Evacuate(Evacuate { is_aborted: true, ..work.clone() });
            commands.push(take_over(operation, &execution, Some(aborted)));
        }
        let interrupt = Command::If { expected: Vec::new(), commands };
        let epoch = new_epoch(admin_result(self.node.control.global(&interrupt).await)?, epoch);
        self.undo_drain(region, epoch).await
    }

    /// Makes a Draining region Active, after stopping the requests that it forwards if that is possible.
    async fn undo_drain(&self, region: &str, epoch: u64) -> Result<Evacuation, AdminError> {
        let attempt =
            Attempt { region, epoch, is_failback: false, catch_up: UNDO_CATCH_UP_TIMEOUT };
        let handover = self.hand_over(&attempt).await;
        let (epoch, warning) = match handover {
            Ok(epoch) => (epoch, None),
            Err(HandoverError::Behind(reason) | HandoverError::Unproven(reason)) => {
                let parked = self.parked_changes().await;
                if let Some(parked) = parked.iter().find(|it| delays_undo(it, region)) {
                    return Err(undo_refusal(region, parked));
                }
                let warning = report_unproven(region, &reason);
                (self.set_region_status(region, RegionStatus::Active, epoch).await?, Some(warning))
            }
            Err(HandoverError::Failed(error)) => return Err(error),
        };
        Ok(Evacuation {
            region: region.to_owned(),
            state: RegionState::Active,
            epoch,
            handover: Some(outcome_of(warning.as_deref())),
            warnings: Vec::from_iter(warning),
            ..Evacuation::default()
        })
    }

    /// Chooses or validates the target. Routers use a region that they have abandoned only as the last resort, so they
    /// would go to a third region, which lacks the writes that were forwarded to the target.
    fn evacuation_target(
        &self,
        global: &GlobalState,
        region: &str,
        target: Option<String>,
    ) -> Result<String, AdminError> {
        let others = global.regions().iter().filter(|(name, _)| *name != region);
        let active = others.filter(|(_, known)| known.status.is_active() && !known.is_witness);
        // A region without these tables may be a witness whose role is not declared.
        let rank =
            |name, known: &RegionRecord| (!global.has_tables_of(name, region), known.id.number);
        let mut active: Vec<_> = active.map(|(name, known)| (rank(name, known), name)).collect();
        active.sort_unstable();
        let none = || AdminError::Refused(format!("no other data region than {region} is Active"));
        let is_named = target.is_some();
        let target = target.or_else(|| Some(active.first()?.1.clone())).ok_or_else(none)?;
        global.check_not_witness(&target).map_err(|it| AdminError::Refused(it.to_string()))?;
        if !record(global, &target)?.status.is_active()
            || !self.node.notices.has_notice_in_force(&target)
        {
            return Ok(target);
        }
        let has_tables = |other: &str| {
            let mut moved =
                global.tables_of(region).filter(|(_, table, _)| table.status_in(&target).is_some());
            moved.all(|(_, table, _)| table.status_in(other) == Some(ReplicaStatus::Active))
        };
        let mut others = active.into_iter().map(|(_, name)| name);
        match others
            .find(|other| !self.node.notices.has_notice_in_force(other) && has_tables(other))
        {
            Some(other) if !is_named => Ok(other.clone()),
            Some(other) => Err(AdminError::Refused(format!(
                "routers have abandoned {target} and would not follow the evacuation: run `region failback {target}` \
                 first, or use --to {other}"
            ))),
            None => Ok(target),
        }
    }

    /// Refuses to drain a region of which a table has no replica in the target region, unless such tables stay.
    async fn check_movable(
        &self,
        region: &str,
        target: &str,
        keep_regional: bool,
    ) -> Result<(), AdminError> {
        let Some(replication_status) = self.confirmed_status_of_region(region).await else {
            return Err(AdminError::Unavailable(match self.node.is_region_alive(region) {
                true => format!("{region} has no quorum: start its nodes, or fail the region"),
                false => format!(
                    "no node of {region} responds; to move its traffic anyway, fail the region"
                ),
            }));
        };
        let global = self.node.control.global_state();
        // Such a table would be frozen, but could not be forwarded.
        let is_filling =
            |table: &GlobalTable| table.status_in(target) == Some(ReplicaStatus::Creating);
        if let Some((name, ..)) = global.tables_of(region).find(|(_, table, _)| is_filling(table)) {
            return Err(AdminError::Refused(format!(
                "the replica of table {name} in {target} is still being backfilled: repeat the command once it is Active"
            )));
        }
        let mut unmovable = unmovable_tables(&global, &replication_status, region, target);
        // The drain waits for the end of a deletion.
        unmovable.retain(|table| !replication_status.deleting.contains(table));
        if unmovable.is_empty() || keep_regional {
            return Ok(());
        }
        let names = self.table_names(region, &Vec::from_iter(unmovable)).await;
        Err(AdminError::Refused(format!(
            "{region} has tables without an Active replica in {target}: {}; add a replica there with UpdateTable, \
             delete them, or leave them in service in {region} with --keep-regional",
            names.join(", ")
        )))
    }

    /// Waits until the drain is proven. Returns the proof, and the tables that stay in service in the region.
    async fn await_evacuated(
        &self,
        drain: &Drain<'_>,
        execution: &Execution,
    ) -> Result<(Vec<PartitionProof>, Vec<TableId>), AdminError> {
        let Drain { region, epoch, target, .. } = *drain;
        let began = rt::now();
        let mut partitions = 0;
        let mut check_parked_at = began + PARKED_CHECK_INTERVAL;
        loop {
            let global = self.node.control.global_state();
            if record(&global, region)?.epoch > epoch {
                return Err(AdminError::Refused(format!("the drain of {region} was ended")));
            }
            let replication_status =
                self.confirmed_status_of_region(region).await.unwrap_or_default();
            let kept = drain.tables_kept_in_service(&global, &replication_status);
            let moved =
                replication_status.partitions.iter().filter(|(_, table)| !kept.contains(table));
            let frozen = moved.clone().filter_map(|(id, _)| {
                prove_partition_drained(*id, &replication_status, epoch).frozen_at
            });
            execution.report(format!(
                "{} of {} partitions are frozen",
                frozen.count(),
                moved.count()
            ));
            let missing =
                match prove_drain(&self.node, &replication_status, &global, region, epoch, &kept) {
                    Ok(proof) => return Ok((proof, Vec::from_iter(kept))),
                    Err(missing) => missing,
                };
            rt::planted!(EvacuationWithoutProof, return Ok((Vec::new(), Vec::new())));
            if !self.node.is_region_alive(target) {
                return Err(unavailable_error(format!("{target} no longer responds")));
            }
            if let Some(pause) = self.pause_blocking(region) {
                return Err(unavailable_error(pause.to_string()));
            }
            if rt::now() >= check_parked_at {
                let awaited =
                    self.await_parked(|it| it.origin == region && !it.involves_lost_region);
                awaited.await.map_err(unavailable_error)?;
                check_parked_at = rt::now() + PARKED_CHECK_INTERVAL;
            }
            partitions = replication_status.partitions.len().max(partitions);
            if began.elapsed() >= timeout(partitions) {
                let missing = self.describe_unproven(region, missing).await;
                return Err(unavailable_error(format!(
                    "{region} was not drained in time: {missing}"
                )));
            }
            rt::sleep(POLL_INTERVAL + replication_status.extra_delay()).await;
        }
    }
}

/// Ends a drain of this region that has outlasted its timeout, because it has no record or keeps losing its executor.
pub async fn end_abandoned_drain(replication: &Replication) {
    let node = &replication.node;
    let global = node.control.global_state();
    let own = replication.regions.own_name();
    let Some(known) = global.regions().get(own) else { return };
    let limit = timeout(node.control.region_state().partitions().len());
    let limit_ms = u64::try_from((limit + TIMEOUT / 2).as_millis()).unwrap_or(u64::MAX);
    let is_old = node.options.clock.now_ms() > known.since_ms.saturating_add(limit_ms);
    if is_old && matches!(known.status, RegionStatus::Draining { .. }) {
        match replication.undo_drain(own, known.epoch).await {
            Ok(_) => {
                tracing::warn!("the evacuation lost its coordinator: the region is back in service")
            }
            Err(error) => tracing::debug!(why = %error, "cannot end the drain yet"),
        }
    }
}

#[derive(Clone, Copy)]
struct Drain<'a> {
    region: &'a str,
    epoch: u64,
    target: &'a str,
    keep_regional: bool,
}

impl<'a> Drain<'a> {
    fn of(region: &'a str, epoch: u64, work: &'a Evacuate) -> Self {
        Drain { region, epoch, target: &work.target, keep_regional: work.keep_regional }
    }

    /// The tables that stay in service in the region.
    fn tables_kept_in_service(
        &self,
        global: &GlobalState,
        status: &RegionReplicationStatus,
    ) -> BTreeSet<TableId> {
        if self.keep_regional {
            unmovable_tables(global, status, self.region, self.target)
        } else {
            BTreeSet::new()
        }
    }
}
