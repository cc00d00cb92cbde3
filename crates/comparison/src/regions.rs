//! Finds the items in a partition's range that another region has, and that are absent, older or different here.
//!
//! The other region's coordinators find the opposite cases. The scan reads any replica and only selects suspects;
//! [`Comparison::confirm`] decides with linearizable reads.
//!
//! # Invariants
//!
//! - A key is reported only if it was unchanged in both regions while the closed timestamp passed its version.
//! - Only an older version is repaired, by the merge rule. An absent item may have been deleted, and nothing shows
//!   which of two images with one version is right.
//!
//! Tested by `cluster_tests/comparison.rs` of `meridian-node`.

use super::serve::{UNEXPECTED, call_any, read_page};
use crate::state::Comparator;
use meridian_base::codec::Reader;
use meridian_base::{Announcement, Change, Hlc, NodeId, PartitionId, TableId};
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
/// How long the closed timestamps may take to pass the versions of the suspect items.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A comparison ends after the page in which it reaches this many differences.
const DIFFERENCES_MAX: u64 = 1_000;
const NAMED_KEYS_MAX: usize = 20;

const BEHIND: &str = "replication is behind; see `meridian admin lag`";

pub async fn compare(
    comparator: &Arc<Comparator>,
    partition: PartitionId,
    region: u16,
) -> Result<Option<Difference>, String> {
    let node = &comparator.node;
    let record =
        node.catalog().partition(partition).cloned().ok_or("the partition no longer exists")?;
    let global = node.control.global_state();
    let name = node.region_name(region);
    let mut remote: Vec<NodeId> = global.nodes_of(&name).map(|(id, _)| id).collect();
    // Spreads the reads over that region's nodes.
    remote.sort_by_cached_key(|_| rt::random());
    let comparison = Comparison {
        comparator,
        table: record.table,
        range: record.range.clone(),
        origins: Origins::of(comparator, record.table)?,
        local: record.replicas.voters.clone(),
        remote,
    };
    if !comparison.origins.others.contains(&region) {
        return Err(format!("{name} no longer has the table"));
    }
    let found = comparison.run().await?;
    Ok((found != ItemDifferences::default()).then_some(Difference::Items(found)))
}

/// The regions that write to a table. Their closed timestamps do not cover backfills and relays, so neither may be in
/// progress.
#[derive(PartialEq, Eq)]
struct Origins {
    table_version: u64,
    epochs: Vec<u64>,
    others: Vec<u16>,
}

impl Origins {
    fn of(comparator: &Comparator, table: TableId) -> Result<Self, String> {
        let node = &comparator.node;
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
    comparator: &'a Arc<Comparator>,
    table: TableId,
    range: KeyRange,
    origins: Origins,
    local: Vec<NodeId>,
    remote: Vec<NodeId>,
}

impl Comparison<'_> {
    async fn run(mut self) -> Result<ItemDifferences, String> {
        let cutoff = self.cutoff().await.ok_or(BEHIND)?;
        let mut found = ItemDifferences::default();
        let mut rest = self.range.clone();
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

    /// The timestamp up to which versions are compared, unless it is too old.
    async fn cutoff(&self) -> Option<Hlc> {
        let cutoff_in = |announcements: &[Announcement]| {
            let (_, stable) = self.timestamps_in(announcements)?;
            let now_ms = self.comparator.node.options.clock.now_ms();
            (stable.ms() + STABLE_AGE_MS_MAX >= now_ms).then_some(stable)
        };
        let recent = &self.comparator.recent_announcements;
        if let Some(cutoff) = recent.get(self.table).and_then(|known| cutoff_in(&known)) {
            return Some(cutoff);
        }
        let current: Arc<[Announcement]> = self.announcements().await.into();
        recent.set(self.table, Arc::clone(&current));
        cutoff_in(&current)
    }

    async fn received_timestamps(&self) -> Option<(Hlc, Hlc)> {
        self.timestamps_in(&self.announcements().await)
    }

    /// Asks the nodes of this region what they have received for the table.
    async fn announcements(&self) -> Vec<Announcement> {
        let comparator = self.comparator;
        let table = self.table;
        comparator
            .replicas
            .replication
            .status_of_tables(&comparator.node.options.region, table..=table)
            .await
            .received_of(table)
    }

    /// The lowest closed and stable timestamps of the other regions for the range.
    fn timestamps_in(&self, announcements: &[Announcement]) -> Option<(Hlc, Hlc)> {
        let all = ReceivedTimestamps::new(announcements);
        let start = &self.range.start;
        let end = self.range.end.as_deref();
        let origins = || self.origins.others.iter().copied();
        let closed = origins().map(|origin| all.closed_timestamp(origin, start, end)).min()??;
        let stable = origins().map(|origin| all.stable_timestamp(origin, start, end)).min()??;
        Some((closed, stable.min(closed)))
    }

    /// Returns the other region's suspect items at the start of `rest`, and the end of the compared keys.
    async fn scan_page(
        &mut self,
        rest: &KeyRange,
        cutoff: Hlc,
    ) -> Result<(Vec<ItemDigest>, Option<Hex>), String> {
        let page = read_page(self.comparator, self.table, rest.clone()).await?;
        let request = Request::Page {
            table: self.table.0,
            start: Hex(rest.start.clone()),
            end: page.end.clone().map(Hex),
            cutoff: cutoff.0,
            hash: page.hash_upto(cutoff),
        };
        let Response::Page { end, mut digests } =
            call_any(self.comparator, &mut self.remote, request).await?
        else {
            return Err(UNEXPECTED.to_owned());
        };
        digests.retain(|remote| {
            let index = page.digests.binary_search_by(|local| local.key.cmp(&remote.key.0));
            let local = index.ok().map(|index| ItemDigest::from(&page.digests[index]));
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
        if !self.comparator.replicas.replication.confirm_global().await
            || Origins::of(self.comparator, self.table)? != self.origins
        {
            return Err("cannot confirm that the regions of the table are unchanged".to_owned());
        }
        Ok(confirmed.into_iter().map(|(item, defect)| (item.key, defect)).collect())
    }

    /// Reads the suspects again, and returns those that still differ. This region is read first: if it has dropped a
    /// tombstone by then, the other region has the delete too.
    async fn recheck(
        &mut self,
        suspects: Vec<ItemDigest>,
    ) -> Result<Vec<(ItemDigest, Defect)>, String> {
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        let keys = suspects.iter().map(|item| item.key.clone()).collect();
        let request = Request::Read { table: self.table.0, keys };
        let local = call_any(self.comparator, &mut self.local, request.clone()).await?;
        let remote = call_any(self.comparator, &mut self.remote, request).await?;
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

    /// Waits until the closed timestamps have passed the current time. The cutoff alone is not a proof, because a
    /// region writes below it after its clock has stepped back.
    async fn await_replication(&self) -> Result<(), String> {
        let (closed, _) = self.received_timestamps().await.ok_or(BEHIND)?;
        let target = closed.max(Hlc::from_ms(self.comparator.node.options.clock.now_ms()));
        let passed = async {
            while self.received_timestamps().await.is_none_or(|(closed, _)| closed <= target) {
                rt::sleep(POLL_INTERVAL).await;
            }
        };
        rt::timeout(REPLICATION_TIMEOUT, passed).await.map_err(|_| BEHIND.to_owned())
    }

    async fn repair(&mut self, key: Hex) -> Result<(), String> {
        let request = Request::Fetch { table: self.table.0, key };
        let Response::Repair(repair) = call_any(self.comparator, &mut self.remote, request).await?
        else {
            return Err(UNEXPECTED.to_owned());
        };
        // If the item has just been deleted, replication delivers the delete.
        if let Some(Hex(bytes)) = repair {
            let change = Change::decode(&mut Reader::new(&bytes)).map_err(|e| e.to_string())?;
            let merge = |changes| ItemRequest::Replicate(changes, false, None);
            let merged = self
                .comparator
                .node
                .items
                .scatter(self.table, vec![change], change_key, merge)
                .await;
            merged.map_err(|e| e.to_string())?;
        }
        metrics::counter!("meridian_comparison_repairs_total").increment(1);
        Ok(())
    }
}

fn change_key(change: &Change) -> &[u8] {
    &change.key
}
