//! Lists the stranded writes of a region from the records of the regions that received them.
//!
//! Tested below, and by `cluster_tests/regions/survivors.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::FindingsError;
use crate::failover::drain_proof::other_active_regions;
use crate::regions::record;
use crate::replication_status::RegionReplicationStatus;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use meridian_admin::backend::AdminError;
use meridian_admin::types::{self, StrandedWrite};
use meridian_base::{NodeId, PartitionId, TableId, Version};
use meridian_control::global::{GlobalState, GlobalTable};
use meridian_control::table::ReplicaStatus;
use meridian_geo::StrandedSummary;
use meridian_partition::{StrandedOutcome, StrandedRecord};
use meridian_replica::errors::unavailable_error;
use meridian_replica::messages::regions::Findings;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the list waits for a survivor's region group.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long the list of stranded writes waits for a survivor's partitions to elect leaders.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of partitions that are queried concurrently.
const CONCURRENT_QUERIES_MAX: usize = 256;
/// The clock skew that is tolerated when stranded writes are attributed to a failback.
pub(super) const CLOCK_SKEW_MS_MAX: u64 = 1_000;
/// How much later than the routers another region may learn that a failback has ended.
pub const FAILBACK_PROPAGATION_MS_MAX: u64 = 2_000;

impl Replication {
    /// The stranded writes of a region that the other regions have received since `since_ms`.
    pub(super) async fn stranded_writes_of(
        &self,
        region: &str,
        tables: &BTreeSet<TableId>,
        since_ms: u64,
    ) -> Result<(Vec<StrandedWrite>, StrandedSummary), AdminError> {
        let global = self.node.control.global_state();
        let known = record(&global, region)?;
        let origin = known.id.number;
        let is_in_service = known.status.is_active() && !self.node.notices.is_abandoned(region);
        let returned_ms = known.restored_ms.filter(|_| is_in_service);
        let survivors = survivors(&global, region);
        let mut found: BTreeMap<(TableId, Vec<u8>, Version), StrandedRecord> = BTreeMap::new();
        for survivor in &survivors {
            let Some(replication_status) = self.await_survivor(survivor, tables).await? else {
                continue;
            };
            let nodes: Vec<NodeId> = global
                .nodes_of(survivor)
                .map(|(id, _)| id)
                .filter(|id| self.node.is_alive(*id))
                .collect();
            let selected = replication_status
                .partitions
                .iter()
                .chain(&replication_status.retired)
                .filter(|(_, table)| tables.contains(table));
            let asked = selected.map(|(partition, table)| {
                let leader = replication_status.led.get(partition).map(|led| NodeId(led.node));
                let records = self.stranded_records(*partition, leader, &nodes);
                async move { (*table, records.await) }
            });
            let mut asked =
                stream::iter(asked.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_QUERIES_MAX);
            while let Some((table, records)) = asked.next().await {
                for bytes in records.map_err(unavailable_error)? {
                    let record = StrandedRecord::decode(&bytes).map_err(unavailable_error)?;
                    let written_ms = record.version.hlc.ms();
                    let is_of_this_failback = record.origin.region.number == origin
                        && is_after_failback(written_ms, record.found_ms, since_ms);
                    let is_returned_traffic = record.outcome != StrandedOutcome::Overwritten
                        && returned_ms
                            .is_some_and(|it| follows_return(written_ms, record.found_ms, it));
                    if is_of_this_failback && !is_returned_traffic {
                        add_record(&mut found, table, record);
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
                table: self.node.table_name(table),
                key: self.node.key_json(table, &record.key),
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
    /// leaders for a time, because a follower may not have applied what a former leader acknowledged. `None` if it stops
    /// taking traffic meanwhile.
    async fn await_survivor(
        &self,
        survivor: &str,
        tables: &BTreeSet<TableId>,
    ) -> Result<Option<RegionReplicationStatus>, AdminError> {
        let began = rt::now();
        let has_leaders = |status: &RegionReplicationStatus| {
            let mut listed = status.partitions.iter().filter(|(_, table)| tables.contains(table));
            listed.all(|(partition, _)| status.led.contains_key(partition))
        };
        loop {
            match self.confirmed_status_of_region(survivor).await {
                Some(status) if has_leaders(&status) || began.elapsed() >= ELECTION_TIMEOUT => {
                    return Ok(Some(status));
                }
                Some(status) => rt::sleep(POLL_INTERVAL + status.extra_delay()).await,
                None if !record(&self.node.control.global_state(), survivor)?.takes_traffic() => {
                    return Ok(None);
                }
                None if began.elapsed() < QUORUM_TIMEOUT => rt::sleep(POLL_INTERVAL).await,
                None => {
                    return Err(unavailable_error(format!(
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
    ) -> Result<Vec<Vec<u8>>, FindingsError> {
        let read =
            |node| async move { self.findings(partition, &[node], Findings::Stranded).await };
        if let Some(leader) = leader
            && let Ok(records) = read(leader).await
        {
            return Ok(records);
        }
        let responses = join_all(nodes.iter().copied().map(read)).await;
        if !responses.iter().any(Result::is_ok) {
            return Err(FindingsError::NoResponse(partition));
        }
        Ok(responses.into_iter().flatten().flatten().collect())
    }
}

/// Whether a write was stranded after the failback at `since_ms`. That failback's own writes arrived just before it
/// ended, within the tolerance for clocks, but were written before the outage.
fn is_after_failback(written_ms: u64, found_ms: u64, since_ms: u64) -> bool {
    found_ms >= since_ms || written_ms.min(found_ms).saturating_add(CLOCK_SKEW_MS_MAX) >= since_ms
}

/// Whether a write is among the first of the traffic that returned at `returned_ms`. A region that receives it before
/// it learns of that return records it as late if no fence has announced the return, as in a forced failback.
fn follows_return(written_ms: u64, found_ms: u64, returned_ms: u64) -> bool {
    let propagation = returned_ms..=returned_ms.saturating_add(FAILBACK_PROPAGATION_MS_MAX);
    written_ms >= returned_ms && propagation.contains(&found_ms)
}

/// Adds a record. If several regions report the same write, the worst outcome counts: a write was overwritten if any
/// region already had a newer one.
fn add_record(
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

/// Whether no region other than `region` serves a table.
pub(super) fn is_unserved(global: &GlobalState, table: &GlobalTable, region: &str) -> bool {
    !global.regions().iter().any(|(name, known)| {
        name != region
            && known.takes_traffic()
            && table.status_in(name) == Some(ReplicaStatus::Active)
    })
}

/// A warning if the other regions of a table are all out of service, so that none can list its stranded writes.
pub(super) fn unlisted_warning(global: &GlobalState, region: &str) -> Option<String> {
    let tables = global.tables_of(region).map(|(_, table, _)| table);
    let unserved = tables.filter(|table| is_unserved(global, table, region));
    let replicas = unserved.flat_map(|table| table.replicas.keys()).map(String::as_str);
    let is_away = |name: &str| global.regions().get(name).is_some_and(|it| !it.takes_traffic());
    let others: BTreeSet<&str> = replicas.filter(|it| *it != region && is_away(it)).collect();
    (!others.is_empty()).then(|| {
        format!(
            "{region} has tables that no other region in service has, so it may lack writes of {others}, and the \
             stranded writes of those tables are not listed. Repeat this command after the failback of {others} to \
             list them",
            others = Vec::from_iter(others).join(", ")
        )
    })
}

fn survivors(global: &GlobalState, region: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (_, table, _) in global.tables_of(region) {
        for (name, replica) in &table.replicas {
            let known = global.regions().get(name);
            let serves = known.is_some_and(|known| known.takes_traffic());
            if name != region && replica.status == ReplicaStatus::Active && serves {
                names.insert(name.clone());
            }
        }
    }
    names
}

/// The tables with which a region must catch up, each with the other Active regions that have it.
pub(super) fn shared_tables(
    global: &GlobalState,
    region: &str,
) -> BTreeMap<TableId, BTreeSet<u16>> {
    let mut shared = other_active_regions(global, region);
    for (_, table, own) in global.tables_of(region) {
        if own.status == ReplicaStatus::CreationFailed {
            shared.remove(&table.table);
        }
    }
    shared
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

    #[test]
    fn only_the_first_writes_after_a_failback_belong_to_the_returned_traffic() {
        assert!(follows_return(60_020, 60_055, 60_000));
        assert!(!follows_return(45_000, 60_055, 60_000), "written before the outage");
        assert!(!follows_return(60_020, 59_900, 60_000), "a new leader's versions are ahead");
        assert!(!follows_return(60_020, 75_000, 60_000), "stranded by another outage");
    }
}
