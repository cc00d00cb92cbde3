//! A table with a sort key and a local index, and the property `requests`: every kind of read returns exactly
//! what the client was told that it has written.
//!
//! Each client has its own item collections and sends one request at a time, so that it can keep a [`Model`].

mod model;
mod reads;
mod writes;

use super::client::{Client, Route};
use super::tables::ORDERS;
use super::{Checks, Workload, join_results};
use crate::cluster::operator::requests::create_table;
use crate::cluster::operator::session::Session;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use futures_util::FutureExt;
use meridian_runtime as rt;
use model::{COLLECTIONS, Key, Model, SORT_KEYS};
use serde_json::{Value, json};
use std::sync::Arc;

const BY_RANK: &str = "by-r";
const CLIENTS: u64 = 2;

pub const ORDERS_TABLE: Workload = Workload {
    event: Event::OrdersTable,
    table: ORDERS,
    weight: 4,
    set_up: |world| set_up(world).boxed(),
    run: |world| run(world).boxed(),
};

async fn set_up(world: Arc<World>) {
    let attribute = |name: &str, kind: &str| json!({"AttributeName": name, "AttributeType": kind});
    let schema = |sort: &str| json!([{"AttributeName": "pk", "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}]);
    let projection = json!({"ProjectionType": "INCLUDE", "NonKeyAttributes": ["v"]});
    let mut body = json!({
        "TableName": ORDERS,
        "AttributeDefinitions": [attribute("pk", "S"), attribute("sk", "N"), attribute("r", "N")],
        "KeySchema": schema("sk"),
        "LocalSecondaryIndexes": [{"IndexName": BY_RANK, "KeySchema": schema("r"), "Projection": projection}],
        "BillingMode": "PAY_PER_REQUEST",
    });
    if world.plan.enables(Event::ThroughputLimit) {
        // The clients request about twice this capacity.
        body["OnDemandThroughput"] = json!({"MaxReadRequestUnits": 6, "MaxWriteRequestUnits": 6});
    }
    create_table(&Session::new(&world, ORDERS), body).await;
}

async fn run(world: Arc<World>) -> Checks {
    let start = |owner| {
        let client = Client::new(&world, Route::Region(world.plan.home));
        rt::spawn(OrdersClient { client, owner, model: Model::default() }.run())
    };
    let orders_clients = join_results((0..CLIENTS).map(start).collect()).await;
    Box::pin(async move {
        for mut orders_client in orders_clients {
            orders_client.read_everything().await;
        }
    })
}

struct OrdersClient {
    client: Client,
    owner: u64,
    model: Model,
}

impl OrdersClient {
    async fn run(mut self) -> OrdersClient {
        while self.client.think(1_000).await {
            if self.client.random.chance(550) { self.write().await } else { self.read().await }
        }
        self
    }

    fn collections(&self) -> std::ops::Range<u64> {
        self.owner * COLLECTIONS..(self.owner + 1) * COLLECTIONS
    }

    fn any_collection(&mut self) -> u64 {
        self.collections().start + self.client.random.below(COLLECTIONS)
    }

    /// At least one key and at most `count_max`, all different.
    fn some_keys(&mut self, count_max: u64) -> Vec<Key> {
        let mut keys = Vec::new();
        for _ in 0..self.client.random.between(1, count_max) {
            let collection = self.any_collection();
            let key = Key { collection, sort: self.client.random.pick(&SORT_KEYS).unwrap_or(0) };
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        keys
    }

    fn report(&self, request: &Value, checked: Result<(), String>) {
        if let Err(reason) = checked {
            let detail = format!("{:.600}: {reason}", request.to_string());
            self.client.world.journal.violation("requests", detail);
        }
    }
}
