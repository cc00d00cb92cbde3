//! Finds the items in a partition's range that another region has, and that are absent, older or different here.
//!
//! The other region's coordinators find the opposite cases. The scan reads any replica and only selects suspects;
//! [`Comparison::confirm`] decides with linearizable reads.
//!
//! # Invariants
//!
//! - A key is reported only if it was unchanged in both regions while replication passed it.
//! - Only an older version is repaired, by the merge rule. An absent item may have been deleted, and nothing shows
//!   which of two images with one version is right.
//!
//! Tested by `cluster_tests/comparison.rs` of `meridian-node`.

use super::serve::{UNEXPECTED, call_any, read_page};
use crate::state::Comparator;
use meridian_base::codec::Reader;
use meridian_base::{Change, Hlc, NodeId, PartitionId, TableId};
use meridian_control::global::RegionStatus;
use meridian_control::table::ReplicaStatus;
use meridian_geo::ReceivedTimestamps;
use meridian_model::KeyRange;
use meridian_replica::messages::comparison::{
    ComparisonRequest as Request, ComparisonResponse as Response, Difference, Hex, ItemDifferences,
    ItemDigest,
};
use meridian_replica::messages::items::ItemRequest;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// An older stable timestamp would exclude too many items for the comparison to count.
const STABLE_AGE_MS_MAX: u64 = 60_000;
/// How long replication may take to pass the suspects.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A comparison ends after the page in which it reaches this many differences.
const DIFFERENCES_MAX: u64 = 1_000;
const NAMED_KEYS_MAX: usize = 20;

const BEHIND: &str = "replication is behind; see `meridian admin lag`";

pub async fn compare(
    node: &Arc<Comparator>,
    partition: PartitionId,
    region: u16,
) -> Result<Option<Difference>, String> {
    let record =
        node.catalog().partition(partition).cloned().ok_or("the partition no longer exists")?;
    let (global, name) = (node.control.global_state(), node.region_name(region));
    let mut remote: Vec<NodeId> = global.nodes_of(&name).map(|(id, _)| id).collect();
    // Spreads the reads over that region's nodes.
    remote.sort_by_cached_key(|_| rt::random());
    let comparison = Comparison {
        node,
        table: record.table,
        range: record.range.clone(),
        origins: Origins::of(node, record.table)?,
        local: record.replicas.voters.clone(),
        remote,
    };
    if !comparison.origins.others.contains(&region) {
        return Err(format!("{name} no longer has the table"));
    }
    let found = comparison.run().await?;
    Ok((found != ItemDifferences::default()).then_some(Difference::Items(found)))
}

/// The regions that write to a table. Their timestamps do not cover backfills and relays, so there must be none.
#[derive(PartialEq, Eq)]
struct Origins {
    table_version: u64,
    epochs: Vec<u64>,
    others: Vec<u16>,
}

impl Origins {
    fn of(node: &Comparator, table: TableId) -> Result<Self, String> {
        let global = node.control.global_state();
        let table =
            global.table_by_id(table).filter(|it| it.replicas.contains_key(&node.options.region));
        let table = table.ok_or("the table is no longer global")?;
        let mut origins =
            Origins { table_version: table.version, epochs: Vec::new(), others: Vec::new() };
        for (name, region) in global.regions() {
            match table.replicas.get(name).map(|replica| replica.status) {
                None | Some(ReplicaStatus::CreationFailed) => continue,
                Some(ReplicaStatus::Active) => {}
                Some(_) => return Err(format!("the replica in {name} is being added or removed")),
            }
            if matches!(region.status, RegionStatus::Lost | RegionStatus::Recovering) {
                return Err(format!("region {name} is {}", region.status.name()));
            }
            origins.epochs.push(region.epoch);
            origins.others.extend((*name != node.options.region).then_some(region.id.number));
        }
        Ok(origins)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    Absent,
    Outdated,
    Diverged,
}

impl Defect {
    fn of(local: Option<&ItemDigest>, remote: Option<&ItemDigest>) -> Option<Defect> {
        let remote = remote.filter(|remote| remote.hash.is_some())?;
        match local {
            None => Some(Defect::Absent),
            Some(local) if local.version < remote.version => Some(Defect::Outdated),
            Some(local) => (local.version == remote.version && local.hash != remote.hash)
                .then_some(Defect::Diverged),
        }
    }
}

struct Comparison<'a> {
    node: &'a Arc<Comparator>,
    table: TableId,
    range: KeyRange,
    origins: Origins,
    local: Vec<NodeId>,
    remote: Vec<NodeId>,
}

impl Comparison<'_> {
    async fn run(mut self) -> Result<ItemDifferences, String> {
        let (_, cutoff) = self.received().await.ok_or(BEHIND)?;
        if cutoff.ms() + STABLE_AGE_MS_MAX < self.node.options.clock.now_ms() {
            return Err(BEHIND.to_owned());
        }
        let (mut found, mut rest) = (ItemDifferences::default(), self.range.clone());
        while !rest.is_empty() && found.absent + found.diverged + found.repaired < DIFFERENCES_MAX {
            let (suspects, end) = self.scan_page(&rest, cutoff).await?;
            for (key, defect) in self.confirm(suspects).await? {
                match defect {
                    Defect::Absent => found.absent += 1,
                    Defect::Diverged => found.diverged += 1,
                    Defect::Outdated => {
                        self.repair(key).await?;
                        found.repaired += 1;
                        continue;
                    }
                }
                found.keys.push(key);
            }
            let Some(Hex(end)) = end else { break };
            rest.start = end;
        }
        found.keys.truncate(NAMED_KEYS_MAX);
        Ok(found)
    }

    /// The lowest closed and stable timestamps that this region has received from the others for the range.
    async fn received(&self) -> Option<(Hlc, Hlc)> {
        let (node, table) = (self.node, self.table);
        let all = node
            .replicas
            .replication
            .standing_in(&node.options.region, table..=table)
            .await
            .received_of(table);
        let (all, start, end) =
            (ReceivedTimestamps::new(&all), &self.range.start, self.range.end.as_deref());
        let origins = || self.origins.others.iter().copied();
        let closed = origins().map(|origin| all.closed(origin, start, end)).min()??;
        let stable = origins().map(|origin| all.stable(origin, start, end)).min()??;
        Some((closed, stable.min(closed)))
    }

    /// Returns the other region's suspect items at the start of `rest`, and the end of the compared keys.
    async fn scan_page(
        &mut self,
        rest: &KeyRange,
        cutoff: Hlc,
    ) -> Result<(Vec<ItemDigest>, Option<Hex>), String> {
        let page = read_page(self.node, self.table, rest.clone()).await?;
        let request = Request::Page {
            table: self.table.0,
            start: Hex(rest.start.clone()),
            end: page.end.clone().map(Hex),
            cutoff: cutoff.0,
            hash: page.hash_upto(cutoff),
        };
        let Response::Page { end, mut digests } =
            call_any(self.node, &mut self.remote, request).await?
        else {
            return Err(UNEXPECTED.to_owned());
        };
        digests.retain(|remote| {
            let at = page.digests.binary_search_by(|local| local.key.cmp(&remote.key.0));
            let local = at.ok().map(|at| ItemDigest::from(&page.digests[at]));
            Defect::of(local.as_ref(), Some(remote)).is_some()
        });
        Ok((digests, end))
    }

    /// Keeps the suspects that this region should have received, and that the other region still has.
    async fn confirm(&mut self, suspects: Vec<ItemDigest>) -> Result<Vec<(Hex, Defect)>, String> {
        // Most suspects are recent deletes or come from a lagging replica, and need no wait.
        let suspects = self.recheck(suspects).await?;
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        self.await_replication().await?;
        let confirmed = self.recheck(suspects.into_iter().map(|(item, _)| item).collect()).await?;
        if !self.node.replicas.replication.confirm_global().await
            || Origins::of(self.node, self.table)? != self.origins
        {
            return Err("cannot confirm that the regions of the table are unchanged".to_owned());
        }
        Ok(confirmed.into_iter().map(|(item, defect)| (item.key, defect)).collect())
    }

    /// This region is read first. If it has dropped a tombstone by then, the other region has the delete too.
    async fn recheck(
        &mut self,
        suspects: Vec<ItemDigest>,
    ) -> Result<Vec<(ItemDigest, Defect)>, String> {
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        let keys = suspects.iter().map(|item| item.key.clone()).collect();
        let request = Request::Read { table: self.table.0, keys };
        let local = call_any(self.node, &mut self.local, request.clone()).await?;
        let remote = call_any(self.node, &mut self.remote, request).await?;
        let (Response::Digests(local), Response::Digests(remote)) = (local, remote) else {
            return Err(UNEXPECTED.to_owned());
        };
        let defects =
            suspects.into_iter().zip(local).zip(remote).filter_map(|((item, local), remote)| {
                let defect =
                    Defect::of(local.as_ref(), remote.as_ref().filter(|now| **now == item))?;
                Some((item, defect))
            });
        Ok(defects.collect())
    }

    /// The cutoff alone is no proof, because a region writes below it after its clock has stepped back.
    async fn await_replication(&self) -> Result<(), String> {
        let (closed, _) = self.received().await.ok_or(BEHIND)?;
        let target = closed.max(Hlc::from_ms(self.node.options.clock.now_ms()));
        let passed = async {
            while self.received().await.is_none_or(|(closed, _)| closed <= target) {
                rt::sleep(POLL_INTERVAL).await;
            }
        };
        rt::timeout(REPLICATION_TIMEOUT, passed).await.map_err(|_| BEHIND.to_owned())
    }

    async fn repair(&mut self, key: Hex) -> Result<(), String> {
        let request = Request::Fetch { table: self.table.0, key };
        let Response::Repair(repair) = call_any(self.node, &mut self.remote, request).await? else {
            return Err(UNEXPECTED.to_owned());
        };
        // If the item has just been deleted, replication delivers that.
        if let Some(Hex(bytes)) = repair {
            let change = Change::decode(&mut Reader::new(&bytes)).map_err(|e| e.to_string())?;
            let merge = |changes| ItemRequest::Replicate(changes, false, None);
            let merged = self.node.items.scatter(self.table, vec![change], change_key, merge).await;
            merged.map_err(|e| e.to_string())?;
        }
        metrics::counter!("meridian_comparison_repairs_total").increment(1);
        Ok(())
    }
}

fn change_key(change: &Change) -> &[u8] {
    &change.key
}
