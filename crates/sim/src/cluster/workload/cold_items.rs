//! Updates of old items in [`ROAMING`], and the property `cold-items`: a failover or a new replica loses only writes within
//! the lag. Once every replica has held a write, no later update finds an older item, or none, in any region.

use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::properties::contents::Contents;
use crate::cluster::record::changes::Change;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::counters::increment;
use crate::cluster::workload::tables::{self, ROAMING, value_of};
use crate::cluster::world::World;
use futures_util::future::join_all;
use meridian_base::{TableId, Version};
use meridian_control::table::ReplicaStatus;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const COUNT: u64 = 48;

/// For each item, the newest version that every replica has held.
type SettledVersions = Mutex<BTreeMap<String, Version>>;

fn key(number: u64) -> String {
    format!("old{number}")
}

/// The body of the TransactWriteItems that creates the items.
pub fn create() -> Value {
    let put = |n| json!({"Put": {"TableName": ROAMING, "Item": tables::item(&key(n), 0)}});
    json!({"TransactItems": (0..COUNT).map(put).collect::<Vec<_>>()})
}

pub async fn run(world: Arc<World>) {
    let table = world.await_table(ROAMING).await;
    let settled = SettledVersions::default();
    let routes = world.plan.regions().map(Route::Region).chain([Route::Router]);
    let clients = routes.map(|route| update(Client::new(&world, route), table, &settled));
    tokio::join!(biased; sample(&world, table, &settled), join_all(clients));
}

async fn update(mut client: Client, table: TableId, settled: &SettledVersions) {
    let world = Arc::clone(&client.world);
    while client.think(600).await {
        let key = key(client.random.below(COUNT));
        let floor = settled.lock().expect("the lock is not poisoned").get(&key).copied();
        let mut body = increment(&world, ROAMING, &key);
        body["ReturnValues"] = json!("ALL_OLD");
        let Ok(response) = client.attempt(Operation::UpdateItem, &body).await else { continue };
        world.journal.count(Event::ColdItemUpdated);
        let found = value_of(&response["Attributes"]);
        if found.is_none() || version_of(&world.changes.of(table), &key, found) < floor {
            let history = world.changes.history(table, &key);
            let detail = format!(
                "an update of {key} found {found:?}, but every replica had {floor:?}{history}"
            );
            world.journal.violation("cold-items", detail);
        }
    }
}

fn version_of(changes: &[Change], key: &str, value: Option<u64>) -> Option<Version> {
    changes.iter().filter(|it| it.key == key && it.value == value).map(|it| it.version).max()
}

/// Raises the settled versions whenever it is certain which regions have a replica.
async fn sample(world: &Arc<World>, table: TableId, settled: &SettledVersions) {
    let mut timer = Client::new(world, Route::Router);
    while timer.think(500).await {
        let Some(sites) = complete_replicas(world) else { continue };
        let changes = world.changes.of(table);
        let held: BTreeMap<_, _> =
            changes.iter().map(|it| ((it.site, &it.key), it.version)).collect();
        let mut settled = settled.lock().expect("the lock is not poisoned");
        for key in (0..COUNT).map(key) {
            let everywhere =
                sites.iter().map(|site| held.get(&(*site, &key)).copied()).min().flatten();
            if everywhere > settled.get(&key).copied() {
                settled.extend(everywhere.map(|version| (key, version)));
            }
        }
    }
}

/// `None` while a replica is being added or removed, or a node does not know yet. A backfill lags like any replication.
fn complete_replicas(world: &World) -> Option<Vec<Site>> {
    let global = world.global()?;
    let mut sites = Vec::new();
    for region in world.plan.regions() {
        let status = global.tables().get(ROAMING).and_then(|it| it.status_in(REGIONS[region]));
        let status = status.or((region == world.plan.home).then_some(ReplicaStatus::Active));
        let hosts = world.hosts_of(region);
        for host in &hosts {
            let node = host.node().filter(|_| host.is_ready())?;
            if node.context.catalog().table(ROAMING).is_some() != status.is_some() {
                return None;
            }
        }
        match status {
            Some(ReplicaStatus::Active) => sites.push(hosts.first()?.site),
            Some(_) => return None,
            None => {}
        }
    }
    Some(sites)
}

/// Checks the final items. Removing the replica of a Lost region gives up that region's stranded writes.
pub fn check(world: &World, table: TableId, found: &Contents) -> Result<(), String> {
    let lost = world.ever_lost.lock().expect("the lock is not poisoned").clone();
    let changes = world.changes.of(table);
    let is_kept = |region| region == world.plan.home || !lost.contains(&region);
    let mut kept = changes.iter().filter(|change| is_kept(change.site.region));
    match kept
        .find(|it| version_of(&changes, &it.key, found.get(&it.key).copied()) < Some(it.version))
    {
        Some(change) => {
            Err(format!("{change:?} is missing{}", world.changes.history(table, &change.key)))
        }
        None => Ok(()),
    }
}
