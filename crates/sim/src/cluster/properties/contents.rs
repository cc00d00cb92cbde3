//! The final contents of the tables, which must become correct soon after the last write:
//!
//! - `convergence`: every region holds the winner of all committed changes of each item. A deleted
//!   item therefore stays deleted.
//! - `indexes`: every global index matches its table.
//! - `replicas-agree`: replicas at the same log index have the same state.

use crate::cluster::operator::session::{Session, decode};
use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::properties::partition_map;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route, values};
use crate::cluster::workload::tables::{
    INDEX, MOVED, ROAMING, SCRATCH, SESSIONS, STRONG, VECTOR_INDEX,
};
use crate::cluster::workload::{cold_items, vectors};
use crate::cluster::world::World;
use crate::violation::Violation;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::Digest;
use meridian_base::{PartitionId, TableId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub type Contents = BTreeMap<String, u64>;

/// Describes the first key at which two tables differ, with its history in `table`.
pub fn compare(
    world: &World,
    table: TableId,
    found: &Contents,
    expected: &Contents,
) -> Result<(), String> {
    let mut keys = found.keys().chain(expected.keys());
    let Some(key) = keys.find(|key| found.get(*key) != expected.get(*key)) else { return Ok(()) };
    let history = world.changes.history(table, key);
    Err(format!("{key} is {:?} instead of {:?}{history}", found.get(key), expected.get(key)))
}

/// Returns the first property that does not hold yet.
pub async fn check(world: &Arc<World>) -> Result<(), Violation> {
    partition_map::check(world)?;
    let sessions = world.plan.enables(Event::TimeToLive).then_some(SESSIONS);
    let others = [SCRATCH, ROAMING, STRONG].into_iter().filter(|name| world.plan.has_table(name));
    let names = Vec::from_iter(world.plan.global_tables().chain(others).chain(sessions));
    for name in names {
        let mut first: BTreeMap<TableId, Contents> = BTreeMap::new();
        for (region, region_name) in world.plan.regions().zip(REGIONS) {
            let violated = |property, reason| Violation {
                property,
                detail: format!("{name} in {region_name}: {reason}"),
            };
            let Some(table) = world.table(region, name) else {
                // `health` has checked which regions have the placed tables.
                if name == SCRATCH
                    || [STRONG, SESSIONS, ROAMING].contains(&name) && region != world.plan.home
                {
                    continue;
                }
                return Err(violated("convergence", "the table is missing".to_owned()));
            };
            let mut client = Client::new(world, Route::Region(region));
            let unreadable = |failure| violated("liveness", format!("Scan fails: {failure:?}"));
            // A strong read of a table with a write region would not show this region's replica.
            let items = client.scan_as(name, None, name != MOVED).await.map_err(unreadable)?;
            let found = values(&items);
            let is_correct = if name == SCRATCH {
                check_scratch(world, table.id, &found)
            } else if name == ROAMING {
                cold_items::check(world, table.id, &found)
            } else {
                compare(world, table.id, &found, &expected_contents(world, table.id))
            };
            let first = first.entry(table.id).or_insert_with(|| found.clone());
            is_correct
                .and_then(|()| compare(world, table.id, &found, first))
                .map_err(|reason| violated("convergence", reason))?;
            if table.index(VECTOR_INDEX).is_some() {
                vectors::check(&mut client, &items)
                    .await
                    .map_err(|reason| violated("indexes", reason))?;
            }
            if table.index(INDEX).is_some() {
                let entries = client.scan(name, Some(INDEX)).await.map_err(unreadable)?;
                let indexed = values(items.iter().filter(|item| item.get("g").is_some()));
                compare(world, table.id, &values(&entries), &indexed)
                    .map_err(|reason| violated("indexes", reason))?;
                if entries.len() != indexed.len() {
                    return Err(violated("indexes", "an item has several entries".to_owned()));
                }
            }
        }
    }
    Ok(())
}

fn expected_contents(world: &World, table: TableId) -> Contents {
    let winners = world.changes.winners(table).into_iter();
    winners.filter_map(|(key, change)| Some((key, change.value?))).collect()
}

/// Each of its keys is written once. Removing the replica of a Lost region gives up that region's
/// stranded writes, so only the writes of the other regions must be present.
fn check_scratch(world: &World, table: TableId, found: &Contents) -> Result<(), String> {
    let lost = world.ever_lost.lock().expect("the lock is not poisoned").clone();
    let is_kept = |region| region == world.plan.home || !lost.contains(&region);
    let mut kept = world.changes.of(table).into_iter().filter(|change| is_kept(change.site.region));
    if let Some(change) = kept.find(|change| found.get(&change.key) != change.value.as_ref()) {
        return Err(format!("{change:?} is missing"));
    }
    match found.keys().find(|key| world.changes.is_in_other_table(key, table)) {
        Some(key) => Err(format!("{key} is left over from a deleted table")),
        None => Ok(()),
    }
}

/// Compares digests, as `meridian verify` does, until every replica was at the same log index as another one.
pub async fn check_replicas(world: &Arc<World>) {
    let operator = Session::new(world, "verify");
    let mut first = BTreeMap::new();
    let mut compared = BTreeSet::new();
    loop {
        for (site, digest) in digests(world).await {
            let Digest { partition, applied, node, .. } = digest;
            let is_shared = PartitionId(partition).is_cluster_wide();
            let other = first
                .entry(((!is_shared).then_some(site), partition, applied))
                .or_insert_with(|| digest.clone());
            if other.hash != digest.hash {
                let detail = format!("in {site}: {other:?} and {digest:?}");
                return world.journal.violation("replicas-agree", detail);
            }
            if other.node != digest.node {
                compared.extend([(node, partition), (other.node, partition)]);
            }
        }
        let missing = world.hosts().into_iter().find_map(|host| {
            let state = host.node()?.context.control.region_state();
            let missing = state.partitions().values().find(|record| {
                let voters = &record.replicas.voters;
                record.stage.is_active()
                    && (voters.len() > 1 || state.is_strong(record.id))
                    && voters.contains(&host.id)
                    && !compared.contains(&(host.id.0, record.id.0))
            });
            missing.map(|record| format!("partition {} of node {}", record.id, host.id))
        });
        let Some(missing) = missing else { return };
        operator.wait(format!("{missing} is never at the log index of another replica")).await;
    }
}

/// The digests of all replicas, taken at about the same time.
async fn digests(world: &World) -> Vec<(Site, Digest)> {
    let mut responses = Vec::new();
    for host in world.hosts() {
        let journal = Arc::clone(&world.journal);
        let response = host.call(|node| async move {
            let tables: Vec<String> =
                node.context.control.region_state().tables().keys().cloned().collect();
            let mut digests = Vec::new();
            for table in tables {
                let call = AdminCall::Digest { table, partition: None };
                journal.count_admin_call(&call);
                digests.extend(node.call(call).await);
            }
            digests
        });
        responses.extend(response.map(|response| (host.site, response)));
    }
    let mut all = Vec::new();
    for (site, response) in responses {
        let lists = response.await.unwrap_or_default();
        let digests = lists.iter().flat_map(decode::<Vec<Digest>>);
        all.extend(digests.map(|digest| (site, digest)));
    }
    all
}
