//! Counters in a global table, and the property `counters`: increments and strong reads are linearizable across
//! planned moves of traffic.
//!
//! A failover may lose updates. It therefore ends the current counter, and the next one begins once the routers agree
//! on a region again.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, ITEMS};
use crate::cluster::world::World;
use futures_util::future::join_all;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// The events after which updates may be lost.
const UNPLANNED: [Event; 8] = [
    Event::ResentBeyondRpoLimit,
    Event::RouterFailedOver,
    Event::RegionFailed,
    Event::RegionLostAutomatically,
    Event::RegionDestroyed,
    Event::MajorityOfLogsLost,
    Event::RegionRolledBack,
    Event::HandoverOverridden,
];

pub struct Counter {
    table: &'static str,
    pub key: String,
    property: &'static str,
    /// The values that increments have returned.
    values: Mutex<BTreeSet<u64>>,
}

pub fn unplanned_failovers(world: &World) -> u64 {
    let counts = world.journal.counts();
    UNPLANNED.iter().filter_map(|event| counts.get(event)).sum()
}

/// Whether a forced failback may still be in progress. Nodes that have not applied it forward requests without fencing.
fn is_returning_unproven(world: &World, region: usize) -> bool {
    let epoch = |global: Arc<GlobalState>| global.regions().get(REGIONS[region]).map(|it| it.epoch);
    let latest = world.global().and_then(epoch);
    let mut nodes = world.hosts_of(region).into_iter().filter_map(|host| host.node());
    world.journal.has_occurred(Event::HandoverOverridden)
        && nodes.any(|node| epoch(node.context.control.global_state()) < latest)
}

pub async fn run(world: Arc<World>) {
    let mut waiting = Client::new(&world, Route::Router);
    while waiting.think(500).await {
        let is_active = |region: &usize| world.status(*region) == Some(RegionStatus::Active);
        let Some(region) = world.routers.common_region().filter(is_active) else { continue };
        if is_returning_unproven(&world, region) {
            continue;
        }
        let counter = Counter::new(&world, ITEMS, "counters");
        let before = unplanned_failovers(&world);
        world.journal.note(format_args!("counter {} begins in {}", counter.key, REGIONS[region]));
        let is_valid = || unplanned_failovers(&world) == before;
        // The direct clients of another region would stay there when the routers return.
        let direct = (region == 0).then_some(Route::Region(region));
        let routes = [Route::Router, Route::Router].into_iter().chain(direct);
        join_all(routes.map(|route| counter.exercise(Client::new(&world, route), is_valid))).await;
    }
}

impl Counter {
    pub fn new(world: &World, table: &'static str, property: &'static str) -> Counter {
        let key = format!("c{}", world.next_number());
        Counter { table, key, property, values: Mutex::default() }
    }

    /// Increments and reads the counter for as long as it must be linearizable.
    pub async fn exercise(&self, mut client: Client, is_valid: impl Fn() -> bool) {
        let world = Arc::clone(&client.world);
        let values = || self.values.lock().expect("the lock is not poisoned");
        while client.think(200).await && is_valid() {
            client.delay = client.random.chance(50).then(|| client.random.millis(0, 2_000));
            let before = values().last().copied().unwrap_or(0);
            let is_read = client.random.chance(200);
            let response = if is_read {
                let key = tables::key(&self.key);
                let body = json!({"TableName": self.table, "Key": key, "ConsistentRead": true});
                client.attempt(Operation::GetItem, &body).await
            } else {
                let mut body = increment(&world, self.table, &self.key);
                body["ReturnValues"] = json!("ALL_NEW");
                client.attempt(Operation::UpdateItem, &body).await
            };
            let Some(response) = response.ok().filter(|_| is_valid()) else { continue };
            let value = count_of(&response[if is_read { "Item" } else { "Attributes" }]);
            let is_linearizable =
                if is_read { value >= before } else { value > before && values().insert(value) };
            if !is_linearizable {
                let request_kind = if is_read { "a strong read" } else { "an increment" };
                let detail = format!(
                    "{request_kind} of {} returned {value}; it began after {before}",
                    self.key
                );
                world.journal.violation(self.property, detail);
            }
            world.journal.count(Event::CounterChecked);
        }
    }
}

pub fn increment(world: &World, table: &str, key: &str) -> Value {
    json!({
        "TableName": table,
        "Key": tables::key(key),
        "UpdateExpression": "SET v = :v ADD n :one",
        "ExpressionAttributeValues": {":v": {"S": world.next_number().to_string()}, ":one": {"N": "1"}},
    })
}

pub fn count_of(item: &Value) -> u64 {
    item["n"]["N"].as_str().map_or(0, |n| n.parse().expect("a counter is a whole number"))
}
