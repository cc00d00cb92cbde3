//! Failback: returns a region to service after it was lost, evacuated, or abandoned by its clients.
//!
//! # Invariants
//!
//! - The region becomes Active again only once the other regions have everything that it held when
//!   the failback began, and it has everything that they had written by then. Only the forced failure of
//!   the last Active region ends a failback earlier.
//! - It ends with a handover. Without a proof the traffic stays, unless the operator forces it or the feature level
//!   has no handovers.
//! - The failback lists each write that only this region had, with its outcome, and the tables that
//!   the region lacks.

use crate::context::Replication;
use crate::failover::evacuate::active_others;
use crate::failover::handover::{Attempt, HandoverError, outcome_of, report_unproven};
use crate::regions::record;
use crate::replication_status::RegionReplicationStatus;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use meridian_admin::backend::AdminError;
use meridian_admin::types::{self, Failback, RegionState, StrandedWrite};
use meridian_base::{Hlc, NodeId, PartitionId, Position, TableId, Version, boxed};
use meridian_control::global::{GlobalState, RegionRecord, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_geo::{ReceivedTimestamps, ReturningPartition, StrandedSummary, returned};
use meridian_partition::{StrandedOutcome, StrandedRecord};
use meridian_raft::rt;
use meridian_replica::errors::unavailable;
use meridian_replica::messages::regions::{Findings, RegionsRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a return may take before it is left Recovering.
const TIMEOUT: Duration = Duration::from_secs(150);
/// How long the relays and evacuated regions may take to deliver the rest, before the handover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one attempt of a forced failback waits for the region to acknowledge the change logs of the others.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// Attempts of the handover, each of which can hold the returning traffic for 2 s.
const HANDOVER_ATTEMPTS_MAX: u32 = 3;
/// Time between attempts, in which held requests are served.
const HANDOVER_BACKOFF: Duration = Duration::from_secs(1);
/// How long nodes that were just started may take to answer.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the list of stranded writes waits for a survivor's partitions to elect leaders.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Partitions that are asked for their stranded writes at a time.
const ASKED_AT_ONCE: usize = 256;
/// By how much clocks of nodes may differ when stranded writes are counted to this return, ms.
const CLOCKS_APART_MS: u64 = 1_000;

impl Replication {
    /// Brings a region back; returns when it is Active and caught up.
    #[boxed]
    pub async fn fail_back(&self, region: &str, force: bool) -> Result<Failback, AdminError> {
        self.confirm_global().await;
        let known = record(&self.control.global_state(), region)?.clone();
        if let Some(pause) = self.pause_blocking(region) {
            return Err(AdminError::Refused(format!("{region} cannot be restored: {pause}")));
        }
        // What was stranded before the last return was listed then.
        let since_ms = known.restored_ms.unwrap_or(0);
        let deadline = rt::now() + START_TIMEOUT;
        while self.standing_of(region).await.answered == 0 {
            if rt::now() >= deadline {
                let limit = START_TIMEOUT.as_secs();
                let text =
                    format!("no node of {region} answered within {limit} s: start them first");
                return Err(AdminError::Unavailable(text));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        let began = rt::now();
        let epoch = self.begin_recovery(region, &known).await?;
        let tables = self.await_returned(region, epoch, force).await?;
        let (stranded, summary) = self.stranded_of(region, &tables, since_ms).await?;
        let (epoch, warning) = self.return_traffic(region, epoch, force).await?;
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::info!(
            region,
            took_ms,
            merged = summary.merged,
            overwritten = summary.overwritten,
            "region failback complete"
        );
        Ok(Failback {
            region: region.to_owned(),
            state: RegionState::Active,
            epoch,
            took_ms,
            merged: summary.merged,
            overwritten: summary.overwritten,
            stranded,
            made_meanwhile: self.made_meanwhile(region, &known),
            handover: Some(outcome_of(warning.as_deref())),
            warnings: Vec::from_iter(warning),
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
        if let Some(reason) = self.without_handovers() {
            let warning = report_unproven(region, &reason);
            return Ok((
                self.move_region(region, RegionStatus::Active, epoch).await?,
                Some(warning),
            ));
        }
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
            return Err(unavailable(format!(
                "the traffic stays where it is, because its return to {region} could lose updates: {reason}. \
                 Repeat the command, or add --force to accept that loss"
            )));
        }
        let warning = report_unproven(region, &reason);
        Ok((self.force_handover(&attempt).await?, Some(warning)))
    }

    /// The tables of this region that were made while another was away, and have no replica there.
    fn made_meanwhile(&self, region: &str, known: &RegionRecord) -> Vec<String> {
        if !matches!(known.status, RegionStatus::Lost | RegionStatus::Evacuated) {
            return Vec::new();
        }
        let state = self.control.region_state();
        let tables = state.tables().values().filter(|table| {
            let is_there =
                table.global.as_ref().is_some_and(|all| all.statuses().any(|(it, _)| it == region));
            table.is_visible() && table.created_ms >= known.since_ms && !is_there
        });
        tables.map(|table| table.name.clone()).collect()
    }

    async fn begin_recovery(&self, region: &str, known: &RegionRecord) -> Result<u64, AdminError> {
        let lost = match known.status {
            RegionStatus::Recovering => return Ok(known.epoch),
            RegionStatus::Draining { .. } => {
                let text = format!("{region} is being drained: abort that, or wait for its end");
                return Err(AdminError::Refused(text));
            }
            // Marking it Lost would move its remaining routers without a proof.
            RegionStatus::Active if self.without_handovers().is_none() => return Ok(known.epoch),
            // Only Recovering advances `restored_ms`, for which the routers that abandoned it wait.
            RegionStatus::Active => {
                self.move_region(region, RegionStatus::Lost, known.epoch).await?
            }
            RegionStatus::Lost | RegionStatus::Evacuated => known.epoch,
        };
        self.move_region(region, RegionStatus::Recovering, lost).await
    }

    /// Waits until both directions are caught up; gives the tables that the region shares.
    async fn await_returned(
        &self,
        region: &str,
        epoch: u64,
        force: bool,
    ) -> Result<BTreeSet<TableId>, AdminError> {
        let mut since = Hlc::from_ms(self.options.clock.now_ms());
        let deadline = rt::now() + TIMEOUT;
        // The ends of the change logs as first seen: what may be stranded lies before.
        let mut ends: BTreeMap<PartitionId, Position> = BTreeMap::new();
        let strong_ends = self.strong_ends(region).await;
        loop {
            let global = self.control.global_state();
            let known = record(&global, region)?;
            if known.epoch > epoch {
                let status = known.status.name();
                return Err(AdminError::Refused(format!(
                    "{region} became {status} during its failback"
                )));
            }
            let replication_status = self.standing_of(region).await;
            for (id, led) in &replication_status.led {
                ends.entry(*id).or_insert(Position(led.position));
            }
            let mut active = active_others(&global, region);
            // What was never made there is not missed.
            for (_, table, own) in global.tables_of(region) {
                if own.status == ReplicaStatus::CreationFailed {
                    active.remove(&table.table);
                }
            }
            let missing = missing(self, &replication_status, &active, &ends, since);
            let missing = match missing
                .or_else(|| self.strong_lag(region, &replication_status, &strong_ends))
            {
                None => return Ok(active.into_keys().collect()),
                Some(missing) => missing,
            };
            if rt::now() >= deadline {
                return Err(unavailable(format!("{region} is still recovering: {missing}")));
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
    async fn strong_ends(&self, region: &str) -> BTreeMap<u64, u64> {
        let global = self.control.global_state();
        let mut ends = BTreeMap::new();
        if global.strong_tables().next().is_none() {
            return ends;
        }
        for other in
            global.regions().keys().filter(|other| *other != region && self.region_answers(other))
        {
            for replica in self.standing_of(other).await.strong {
                let end: &mut u64 = ends.entry(replica.partition).or_default();
                *end = replica.applied.max(*end);
            }
        }
        ends
    }

    /// A replica of a strong table in a returning region that has not reached those indexes.
    fn strong_lag(
        &self,
        region: &str,
        status: &RegionReplicationStatus,
        ends: &BTreeMap<u64, u64>,
    ) -> Option<String> {
        let global = self.control.global_state();
        let stays = |table: u64| {
            global
                .strong_tables()
                .any(|(_, it, strong)| it.table.0 == table && strong.admits(region))
        };
        let lags = status.strong.iter().find(|it| {
            stays(it.table) && ends.get(&it.partition).is_some_and(|end| it.applied < *end)
        })?;
        Some(format!(
            "partition {} of the strong table {} is catching up",
            lags.partition,
            self.table_name(TableId(lags.table))
        ))
    }

    /// The stranded writes of a region that its return brought to the others.
    async fn stranded_of(
        &self,
        region: &str,
        tables: &BTreeSet<TableId>,
        since_ms: u64,
    ) -> Result<(Vec<StrandedWrite>, StrandedSummary), AdminError> {
        let global = self.control.global_state();
        let origin = record(&global, region)?.id.number;
        let survivors = survivors(&global, region);
        let mut found: BTreeMap<(TableId, Vec<u8>, Version), StrandedRecord> = BTreeMap::new();
        for survivor in &survivors {
            let replication_status = self.await_survivor(survivor, tables).await?;
            let nodes: Vec<NodeId> = global
                .nodes_of(survivor)
                .map(|(id, _)| id)
                .filter(|id| self.answers(*id))
                .collect();
            let ours = replication_status
                .partitions
                .iter()
                .chain(&replication_status.retired)
                .filter(|(_, table)| tables.contains(table));
            let asked = ours.map(|(partition, table)| {
                let leader = replication_status.led.get(partition).map(|led| NodeId(led.node));
                let records = self.stranded_records(*partition, leader, &nodes);
                async move { (*table, records.await) }
            });
            let mut asked = stream::iter(asked.collect::<Vec<_>>()).buffer_unordered(ASKED_AT_ONCE);
            while let Some((table, records)) = asked.next().await {
                for bytes in records.map_err(unavailable)? {
                    let record = StrandedRecord::decode(&bytes).map_err(unavailable)?;
                    let is_of_this_return = record.origin.region.number == origin
                        && is_after_failback(record.version.hlc.ms(), record.found_ms, since_ms);
                    if is_of_this_return {
                        note(&mut found, table, record);
                    }
                }
            }
        }
        let mut summary = StrandedSummary::default();
        let listed = found.into_iter().map(|((table, ..), record)| {
            let outcome = match record.outcome {
                StrandedOutcome::Overwritten => {
                    summary.overwritten += 1;
                    types::StrandedOutcome::Overwritten
                }
                StrandedOutcome::Merged | StrandedOutcome::Present => {
                    summary.merged += 1;
                    types::StrandedOutcome::Merged
                }
            };
            StrandedWrite {
                table: self.table_name(table),
                key: self.key_json(table, &record.key),
                version: record.version.to_string(),
                deleted: record.deleted,
                outcome,
                kept: record.kept.to_string(),
                found_ms: Some(record.found_ms),
            }
        });
        let listed = listed.collect();
        Ok((listed, summary))
    }

    /// The status of a survivor with all of its partitions, so that no stranded write is omitted. It waits for their
    /// leaders for a time, because a follower may not have applied what a former leader acknowledged.
    async fn await_survivor(
        &self,
        survivor: &str,
        tables: &BTreeSet<TableId>,
    ) -> Result<RegionReplicationStatus, AdminError> {
        let began = rt::now();
        let has_leaders = |status: &RegionReplicationStatus| {
            let mut listed = status.partitions.iter().filter(|(_, table)| tables.contains(table));
            listed.all(|(partition, _)| status.led.contains_key(partition))
        };
        loop {
            match self.confirmed_standing_of(survivor).await {
                Some(status) if has_leaders(&status) || began.elapsed() >= ELECTION_TIMEOUT => {
                    return Ok(status);
                }
                Some(status) => rt::sleep(POLL_INTERVAL + status.extra_delay()).await,
                None if began.elapsed() < START_TIMEOUT => rt::sleep(POLL_INTERVAL).await,
                None => {
                    return Err(unavailable(format!(
                        "the stranded writes cannot be listed, because {survivor} has no quorum: start its nodes or \
                         fail that region, and repeat the command"
                    )));
                }
            }
        }
    }

    /// The encoded stranded writes of a partition, possibly with duplicates. Without a leader it reads every replica.
    async fn stranded_records(
        &self,
        partition: PartitionId,
        leader: Option<NodeId>,
        nodes: &[NodeId],
    ) -> Result<Vec<Vec<u8>>, String> {
        let read =
            |node| async move { self.findings(partition, &[node], Findings::Stranded).await };
        if let Some(leader) = leader
            && let Ok(records) = read(leader).await
        {
            return Ok(records);
        }
        let answers = join_all(nodes.iter().copied().map(read)).await;
        if !answers.iter().any(Result::is_ok) {
            return Err(format!("no replica of partition {partition} responds"));
        }
        Ok(answers.into_iter().flatten().flatten().collect())
    }
}

/// Whether a write was stranded after the failback at `since_ms`. That failback's own writes arrived just before it
/// ended, within the tolerance for clocks, but were written before the outage.
fn is_after_failback(written_ms: u64, found_ms: u64, since_ms: u64) -> bool {
    found_ms >= since_ms || written_ms.min(found_ms).saturating_add(CLOCKS_APART_MS) >= since_ms
}

/// Of the reports of several regions about one write the worst counts: where a newer write had
/// arrived already, it was overwritten.
fn note(
    found: &mut BTreeMap<(TableId, Vec<u8>, Version), StrandedRecord>,
    table: TableId,
    record: StrandedRecord,
) {
    let id = (table, record.key.clone(), record.version);
    let known = found.get(&id);
    if known.is_none_or(|known| known.outcome < record.outcome) {
        found.insert(id, record);
    }
}

fn survivors(global: &GlobalState, region: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (_, table, _) in global.tables_of(region) {
        for (name, replica) in &table.replicas {
            let known = global.regions().get(name);
            let serves = known.is_some_and(|known| known.status.takes_traffic());
            if name != region && replica.status == ReplicaStatus::Active && serves {
                names.insert(name.clone());
            }
        }
    }
    names
}

/// What a return still lacks; none when it is proved.
fn missing(
    node: &Replication,
    replication_status: &RegionReplicationStatus,
    active: &BTreeMap<TableId, BTreeSet<u16>>,
    ends: &BTreeMap<PartitionId, Position>,
    since: Hlc,
) -> Option<String> {
    if replication_status.answered == 0 {
        return Some("no node of the region answers".to_owned());
    }
    let there: BTreeSet<TableId> = replication_status.partitions.values().copied().collect();
    if let Some(table) = active.keys().find(|table| !there.contains(table)) {
        let table = node.table_name(*table);
        return Some(format!(
            "table {table} is not there; if it was deleted there, remove that replica from another region"
        ));
    }
    for (partition, table) in &replication_status.partitions {
        // A table that is only there has nothing to catch up with.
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
        let back = ReturningPartition {
            partition: *partition,
            start: &led.start,
            end: led.end.as_deref(),
            position: *end,
            cursors: led.cursors(),
            received: ReceivedTimestamps::new(&received),
        };
        if let Some(missing) = returned(std::slice::from_ref(&back), others, since).first() {
            return Some(missing.describe(&node.table_name(*table), |n| node.region_name(n)));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failback_does_not_list_the_writes_of_the_previous_one() {
        assert!(!is_after_failback(45_000, 59_700, 60_000));
        assert!(is_after_failback(70_000, 85_000, 60_000));
        assert!(is_after_failback(59_900, 59_950, 60_000), "found by a node whose clock is behind");
    }
}
