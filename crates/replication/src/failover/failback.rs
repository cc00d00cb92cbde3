//! Failback: returns a region to service after it was lost, evacuated, or abandoned by its clients.
//!
//! # Invariants
//!
//! - The region becomes Active again only once the other regions have everything that it held when
//!   the failback began, and it has everything that they had written by then. Only the forced failure of
//!   the last Active region ends a failback earlier.
//! - It ends with a handover. Without a proof the traffic stays, unless the operator forces it.
//! - Unless it is forced, it hides no table that has replaced one of the region's, and serves no outdated copy of a
//!   table whose other regions are Lost.
//! - The failback lists each write that only this region had, with its outcome, and the tables that
//!   the region lacks.

use crate::context::Replication;
use crate::executions::Execution;
use crate::failover::handover::{
    Attempt, HandoverError, new_epoch, outcome_of, recorded_handover, report_unproven,
};
use crate::failover::stranded::{shared_tables, unlisted_warning};
use crate::failover::stranded_count::{first_arrival_ms, outage_start_ms};
use crate::operations::take_over;
use crate::regions::record;
use crate::replication_status::RegionReplicationStatus;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Failback, RegionState, StrandedTables};
use meridian_base::{Hlc, PartitionId, Position, TableId, boxed};
use meridian_control::global::operations::{self, Kind, Operation, Outcome, Work};
use meridian_control::global::{Command, Expected, GlobalState, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_geo::{ReceivedTimestamps, ReturningPartition, unmet_failback_conditions};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::{admin_result, unavailable_error};
use meridian_replica::messages::regions::RegionsRequest;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a failback may take before it fails and leaves the region Recovering.
const TIMEOUT: Duration = Duration::from_secs(150);
/// How long the relays and evacuated regions may take to deliver their remaining changes before the handover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one attempt of a forced failback waits for the region to acknowledge the change logs of the others.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of handover attempts, each of which can hold the returning traffic for 2 s.
const HANDOVER_ATTEMPTS_MAX: u32 = 3;
/// Time between attempts, in which held requests are served.
const HANDOVER_BACKOFF: Duration = Duration::from_secs(1);
/// How long nodes that were just started may take to respond.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Replication {
    /// The earliest time at which clients can have left the region. One that only the routers left has kept its status, so
    /// its absence began with its first outage, or else after its previous failback.
    fn absent_since_ms(&self, region: &str, work: operations::Failback) -> u64 {
        let global = self.node.control.global_state();
        let began_ms = |marked_ms| outage_start_ms(global.outages(), region, marked_ms);
        work.away_since_ms.map_or(work.stranded_since_ms, began_ms)
    }

    /// Returns a region to service, and waits until it is Active and has caught up.
    #[boxed]
    pub async fn fail_back(&self, region: &str, force: bool) -> Result<Failback, AdminError> {
        let mut failback = self.return_to_service(region, force).await?;
        let global = self.node.control.global_state();
        failback.displaced_tables = global.tables_displaced_from(region);
        Ok(failback)
    }

    async fn return_to_service(&self, region: &str, force: bool) -> Result<Failback, AdminError> {
        if let Some(pause) = self.pause_blocking(region) {
            return Err(AdminError::Refused(format!("{region} cannot be restored: {pause}")));
        }
        self.confirm_global().await;
        record(&self.node.control.global_state(), region)?;
        let deadline = rt::now() + START_TIMEOUT;
        while self.status_of_region(region).await.answered == 0 {
            if rt::now() >= deadline {
                let limit = START_TIMEOUT.as_secs();
                let text = format!(
                    "no node of {region} responded within {limit} s: start them first, or repair the network \
                     between them and the other regions"
                );
                return Err(AdminError::Unavailable(text));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        // The returning nodes may be needed for the quorum. An outdated state can show an earlier failback as running.
        self.confirmed_state().await?;
        let is_other_lost_region = |name: &str| {
            let global = self.node.control.global_state();
            name != region && record(&global, name).is_ok_and(|it| it.status == RegionStatus::Lost)
        };
        let awaited = self.await_parked(|it| {
            it.involves(region)
                && !is_other_lost_region(&it.origin)
                && !is_other_lost_region(&it.target)
        });
        if let Err(parked) = awaited.await {
            return Err(AdminError::Refused(format!("{region} cannot be restored: {parked}")));
        }
        let global = self.node.control.global_state();
        let execution = self.start_execution();
        let known = record(&global, region)?;
        let last = last_failback(&global, region);
        if let Some((operation, work)) =
            last.filter(|(it, work)| it.is_running() && (work.force || !force))
        {
            return self.report_failback(&self.await_completion(operation).await?, work).await;
        }
        let away_since_ms = match known.status {
            RegionStatus::Lost | RegionStatus::Evacuated => Some(known.since_ms),
            RegionStatus::Recovering => last.and_then(|(_, work)| work.away_since_ms),
            RegionStatus::Active | RegionStatus::Draining { .. } => None,
        };
        // The previous failback listed the writes that were stranded before it, but the caller of a repeated command
        // may have missed that list.
        let is_repeated =
            !force && known.status.is_active() && !self.node.notices.is_abandoned(region);
        let stranded_since_ms = match last {
            Some((_, previous)) if is_repeated => previous.stranded_since_ms,
            _ => first_arrival_ms(global.outages(), region, known.restored_ms.unwrap_or(0)),
        };
        let work = operations::Failback { force, stranded_since_ms, away_since_ms };
        if let Some(previous) = self.previous_if_unneeded(&global, region, work, &execution).await?
        {
            return Ok(previous);
        }
        let absent_since_ms = self.absent_since_ms(region, work);
        self.check_namesakes(region, absent_since_ms, force).await?;
        self.check_unserved_tables(region, absent_since_ms, force).await?;
        let began = rt::now();
        let epoch = self.begin_recovery(&global, region, work, &execution).await?;
        let begun = self.operation_of(&execution);
        let failback = match self.finish_failback(region, epoch, work, &execution).await {
            Ok(failback) => failback,
            Err(failure) => {
                self.report_failback(&self.await_successor(begun, failure).await?, work).await?
            }
        };
        Ok(Failback {
            took_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            ..failback
        })
    }

    /// The outcome of the previous failback, if the region is in service and no write has been stranded since.
    async fn previous_if_unneeded(
        &self,
        global: &GlobalState,
        region: &str,
        work: operations::Failback,
        execution: &Execution,
    ) -> Result<Option<Failback>, AdminError> {
        let known = record(global, region)?;
        if work.force || !known.status.is_active() || self.node.notices.is_abandoned(region) {
            return Ok(None);
        }
        self.await_mutual_catch_up(region, known.epoch, work.force, execution).await?;
        let mut report = match last_failback(global, region).filter(|(it, _)| it.is_completed()) {
            Some((operation, previous)) => self.report_failback(operation, previous).await?,
            None => self.list_stranded(region, work).await?,
        };
        let is_current = self.confirm_global().await
            && record(&self.node.control.global_state(), region)?.epoch == known.epoch;
        let has_new_writes = report.stranded.iter().any(|write| write.found_ms > known.restored_ms);
        report.unchanged = true;
        report.warnings.push(format!(
            "nothing was changed, because {region} is Active and no router reports having left it; this is the outcome \
             of its previous failback, if any"
        ));
        Ok((is_current && !has_new_writes && !self.node.notices.is_abandoned(region))
            .then_some(report))
    }

    /// Completes a failback that has begun at `epoch`, or records its failure.
    #[boxed]
    pub async fn finish_failback(
        &self,
        region: &str,
        epoch: u64,
        work: operations::Failback,
        execution: &Execution,
    ) -> Result<Failback, AdminError> {
        let began = rt::now();
        let finished = async {
            self.await_mutual_catch_up(region, epoch, work.force, execution).await?;
            execution.report("listing the stranded writes");
            let mut listed = self.list_stranded(region, work).await?;
            let absent_since_ms = self.absent_since_ms(region, work);
            let mut warnings = self.check_namesakes(region, absent_since_ms, work.force).await?;
            warnings.extend(self.check_unserved_tables(region, absent_since_ms, work.force).await?);
            execution.report("handing the traffic over");
            let (epoch, warning) = self.return_traffic(region, epoch, work.force).await?;
            let handover = Some(outcome_of(warning.as_deref()));
            warnings.splice(..0, warning);
            warnings.append(&mut listed.warnings);
            Ok::<_, AdminError>(Failback { epoch, handover, warnings, ..listed })
        };
        let finished = finished.await;
        match &finished {
            Ok(Failback { merged, overwritten, .. }) => {
                let took_ms = began.elapsed().as_millis();
                tracing::info!(region, %took_ms, merged, overwritten, "region failback complete");
            }
            Err(error) => self.end_operation(execution, Outcome::Failed(error.to_string())).await,
        }
        finished
    }

    /// Describes a failback that another command completed.
    async fn report_failback(
        &self,
        operation: &Operation,
        work: operations::Failback,
    ) -> Result<Failback, AdminError> {
        let listed = self.list_stranded(&operation.region, work).await?;
        Ok(Failback {
            took_ms: operation.total_duration_ms(),
            handover: Some(recorded_handover(operation)),
            ..listed
        })
    }

    /// Summarizes the stranded writes of a region that have arrived since a time. It changes nothing and shows no key.
    #[boxed]
    pub async fn stranded_tables(
        &self,
        region: &str,
        since_ms: u64,
    ) -> Result<StrandedTables, AdminError> {
        let tables = shared_tables(&self.node.control.global_state(), region).into_keys().collect();
        let (stranded, _) = self.stranded_writes_of(region, &tables, since_ms).await?;
        Ok(StrandedTables::of(stranded))
    }

    /// Builds the response, except for the outcome of the handover.
    async fn list_stranded(
        &self,
        region: &str,
        work: operations::Failback,
    ) -> Result<Failback, AdminError> {
        let global = self.node.control.global_state();
        let tables = shared_tables(&global, region).into_keys().collect();
        let (stranded, summary) =
            self.stranded_writes_of(region, &tables, work.stranded_since_ms).await?;
        Ok(Failback {
            region: region.to_owned(),
            state: RegionState::Active,
            epoch: record(&global, region)?.epoch,
            merged: summary.merged,
            overwritten: summary.overwritten,
            stranded,
            warnings: Vec::from_iter(unlisted_warning(&self.node.control.global_state(), region)),
            made_meanwhile: work
                .away_since_ms
                .map(|_| self.tables_created_since(region, self.absent_since_ms(region, work)))
                .unwrap_or_default(),
            ..Failback::default()
        })
    }

    /// Returns the region's new epoch, and a warning if the traffic returned without a proof.
    async fn return_traffic(
        &self,
        region: &str,
        epoch: u64,
        force: bool,
    ) -> Result<(u64, Option<String>), AdminError> {
        let attempt = Attempt { region, epoch, is_failback: true, catch_up: CATCH_UP_TIMEOUT };
        let mut attempts = 1;
        let reason = loop {
            match self.hand_over(&attempt).await {
                Ok(epoch) => return Ok((epoch, None)),
                Err(HandoverError::Unproven(_)) if attempts < HANDOVER_ATTEMPTS_MAX => {
                    attempts += 1
                }
                Err(HandoverError::Unproven(reason) | HandoverError::Behind(reason)) => {
                    break reason;
                }
                Err(HandoverError::Failed(error)) => return Err(error),
            }
            rt::sleep(HANDOVER_BACKOFF).await;
        };
        if !force {
            return Err(unavailable_error(format!(
                "the traffic was not moved, because its return to {region} could lose updates: \
                 {reason}. Repeat the command, or add --force to accept that loss"
            )));
        }
        let warning = report_unproven(region, &reason);
        Ok((self.force_handover(&attempt).await?, Some(warning)))
    }

    /// The tables of this region that were created while `region` was out of service, and have no replica there.
    fn tables_created_since(&self, region: &str, since_ms: u64) -> Vec<String> {
        let state = self.node.control.region_state();
        let tables = state.tables().values().filter(|table| {
            let has_replica =
                table.global.as_ref().is_some_and(|all| all.statuses().any(|(it, _)| it == region));
            table.is_visible() && table.created_ms >= since_ms && !has_replica
        });
        tables.map(|table| table.name.clone()).collect()
    }

    /// Returns the region's epoch for the rest of the failback.
    async fn begin_recovery(
        &self,
        global: &GlobalState,
        region: &str,
        work: operations::Failback,
        execution: &Execution,
    ) -> Result<u64, AdminError> {
        let known = record(global, region)?;
        if matches!(known.status, RegionStatus::Draining { .. }) {
            return Err(AdminError::Refused(format!(
                "{region} is being drained: abort the evacuation, or wait until it ends"
            )));
        }
        let epoch = known.epoch;
        let mut commands = Vec::new();
        // An Active region keeps its status, because marking it Lost would move its remaining routers without a proof.
        if matches!(known.status, RegionStatus::Lost | RegionStatus::Evacuated) {
            commands.push(self.move_command(region, RegionStatus::Recovering, epoch));
        }
        commands.push(match global.running_operation(region, Kind::Failback) {
            Some(unforced) => take_over(unforced, execution, Some(Work::Failback(work))),
            None => self.begin_command(execution, region, Work::Failback(work)),
        });
        let expected = vec![Expected::Region { name: region.to_owned(), epoch }];
        let done = self.node.control.global(&Command::If { expected, commands }).await;
        Ok(new_epoch(admin_result(done)?, epoch))
    }

    /// Waits until replication has caught up in both directions.
    async fn await_mutual_catch_up(
        &self,
        region: &str,
        epoch: u64,
        force: bool,
        execution: &Execution,
    ) -> Result<(), AdminError> {
        let mut since = Hlc::from_ms(self.node.options.clock.now_ms());
        let deadline = rt::now() + TIMEOUT;
        // The end of each change log when it was first reported. All stranded writes precede it.
        let mut ends: BTreeMap<PartitionId, Position> = BTreeMap::new();
        let strong_ends = self.strong_applied_indexes(region).await;
        loop {
            let global = self.node.control.global_state();
            let known = record(&global, region)?;
            if known.epoch > epoch {
                let status = known.status.name();
                return Err(AdminError::Refused(format!(
                    "the failback was cancelled or overtaken by another change: {region} is {status}"
                )));
            }
            let replication_status = self.status_of_region(region).await;
            for (id, led) in &replication_status.led {
                ends.entry(*id).or_insert(Position(led.position));
            }
            let active = shared_tables(&global, region);
            let missing = missing_evidence(&self.node, &replication_status, &active, &ends, since);
            let missing = match missing
                .or_else(|| stale_catalog_reason(&global, region, &replication_status))
                .or_else(|| self.strong_lag(region, &replication_status, &strong_ends))
            {
                None => return Ok(()),
                Some(missing) => missing,
            };
            execution.report(format!("catching up: {missing}"));
            if rt::now() >= deadline {
                let parked = self.parked_changes().await.into_iter().find(|it| it.involves(region));
                let missing = parked.map_or(missing, |parked| parked.to_string());
                return Err(unavailable_error(format!("{region} is still recovering: {missing}")));
            }
            // An unfinished transaction holds back a closed timestamp. A forced failback does not wait for it, so
            // acknowledged log positions replace that evidence.
            if force
                && since > Hlc(0)
                && self
                    .prove(region, &RegionsRequest::ReplicationStatus, POSITIONS_TIMEOUT)
                    .await
                    .is_ok()
            {
                since = Hlc(0);
            }
            rt::sleep(POLL_INTERVAL + replication_status.extra_delay()).await;
        }
    }

    /// The highest log index of each strong partition that another region has applied.
    async fn strong_applied_indexes(&self, region: &str) -> BTreeMap<u64, u64> {
        let global = self.node.control.global_state();
        let mut ends = BTreeMap::new();
        if global.strong_tables().next().is_none() {
            return ends;
        }
        for other in global
            .regions()
            .keys()
            .filter(|other| *other != region && self.node.is_region_alive(other))
        {
            for replica in self.status_of_region(other).await.strong {
                let end: &mut u64 = ends.entry(replica.partition).or_default();
                *end = replica.applied.max(*end);
            }
        }
        ends
    }

    /// Describes a replica of a strong table in the returning region that has not reached its index in `ends`, if there
    /// is one.
    fn strong_lag(
        &self,
        region: &str,
        status: &RegionReplicationStatus,
        ends: &BTreeMap<u64, u64>,
    ) -> Option<String> {
        let global = self.node.control.global_state();
        let is_admitted = |table: u64| {
            global
                .strong_tables()
                .any(|(_, it, strong)| it.table.0 == table && strong.admits(region))
        };
        let lagging = status.strong.iter().find(|it| {
            is_admitted(it.table) && ends.get(&it.partition).is_some_and(|end| it.applied < *end)
        })?;
        Some(format!(
            "partition {} of the strong table {} is catching up",
            lagging.partition,
            self.node.table_name(TableId(lagging.table))
        ))
    }
}

fn last_failback<'g>(
    global: &'g GlobalState,
    region: &str,
) -> Option<(&'g Operation, operations::Failback)> {
    let operation = global.operation(region, Kind::Failback)?;
    let Work::Failback(work) = operation.work else { return None };
    Some((operation, work))
}

/// The reason why the region's catalog is too old for its return, if it is. Such a catalog may name an earlier write
/// region, or be deleting a replica whose removal a new global group has forgotten. If the region were in service, that
/// replica would permit the removal of all other replicas.
fn stale_catalog_reason(
    global: &GlobalState,
    region: &str,
    status: &RegionReplicationStatus,
) -> Option<String> {
    if !global.has_assigned_revision(status.followed) {
        return Some("its catalog does not follow the current global group yet".to_owned());
    }
    if let Some((name, ..)) = global.tables_of(region).find(|(_, table, own)| {
        own.status == ReplicaStatus::Active && table.write_region.epoch > status.followed
    }) {
        return Some(format!("it does not know the write region of table {name} yet"));
    }
    let (name, ..) = global.tables_of(region).find(|(_, table, own)| {
        own.status == ReplicaStatus::Active && status.deleting.contains(&table.table)
    })?;
    Some(format!("table {name} is being deleted there"))
}

/// The evidence that a failback still lacks, or `None` if it is proven.
fn missing_evidence(
    node: &NodeContext,
    replication_status: &RegionReplicationStatus,
    active: &BTreeMap<TableId, BTreeSet<u16>>,
    ends: &BTreeMap<PartitionId, Position>,
    since: Hlc,
) -> Option<String> {
    if replication_status.answered == 0 {
        return Some("no node of the region responds".to_owned());
    }
    let present: BTreeSet<TableId> = replication_status.partitions.values().copied().collect();
    if let Some(table) = active.keys().find(|table| !present.contains(table)) {
        let table = node.table_name(*table);
        return Some(format!(
            "table {table} does not exist there; if it was deleted there, remove that replica \
             from another region"
        ));
    }
    for (partition, table) in &replication_status.partitions {
        // A table that exists only in the returning region has nothing to catch up with.
        let Some(others) = active.get(table) else { continue };
        let Some((led, end)) = replication_status.led.get(partition).zip(ends.get(partition))
        else {
            let table = node.table_name(*table);
            return Some(format!("partition {partition} of table {table} has no leader"));
        };
        if led.is_sealed {
            return Some(format!(
                "partition {partition} of table {} is being split",
                node.table_name(*table)
            ));
        }
        let received = replication_status.received_of(*table);
        let returning = ReturningPartition {
            partition: *partition,
            start: &led.start,
            end: led.end.as_deref(),
            position: *end,
            cursors: led.cursors(),
            received: ReceivedTimestamps::new(&received),
        };
        if let Some(missing) =
            unmet_failback_conditions(std::slice::from_ref(&returning), others, since).first()
        {
            return Some(missing.describe(&node.table_name(*table), |n| node.region_name(n)));
        }
    }
    None
}
