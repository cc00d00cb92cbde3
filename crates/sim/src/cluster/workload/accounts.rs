//! Clients that transfer amounts between accounts, and the property `transactions`: the balances
//! always add up to zero, and a transfer takes effect at most once however often it is retried.

use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure};
use crate::cluster::workload::tables::{self, ACCOUNTS, key_of};
use crate::cluster::world::World;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

const COUNT: u64 = 5;

/// The key of the receipt that a transfer increments, and the values that it may end with.
pub type Receipt = (String, RangeInclusive<i64>);

/// The receipts of the transfers that have been acknowledged so far.
#[derive(Clone, Default)]
pub struct Acknowledged(Arc<Mutex<Vec<String>>>);

impl Acknowledged {
    pub fn receipts(&self) -> Vec<String> {
        self.0.lock().expect("no holder panics").clone()
    }
}

fn add(key: &str, amount: i64, value: u64) -> Value {
    json!({"Update": {
        "TableName": ACCOUNTS,
        "Key": tables::key(key),
        "UpdateExpression": "ADD n :n SET v = :v",
        "ExpressionAttributeValues": {":n": {"N": amount.to_string()}, ":v": {"S": value.to_string()}},
    }})
}

fn number(item: &Value) -> i64 {
    item["n"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub async fn run(mut client: Client, acknowledged: Acknowledged) -> Vec<Receipt> {
    let (mut receipts, mut committed) = (Vec::new(), Vec::new());
    while client.think(600).await {
        if client.dice.chance(300) {
            audit(&mut client).await;
        } else if let Some(body) = client.dice.pick(&committed).filter(|_| client.dice.chance(150))
        {
            // A late retry, which may find other partitions than the first attempt did.
            let _ = client.attempt(Operation::TransactWriteItems, &body).await;
        } else {
            let (receipt, times) = transfer(&mut client, &mut committed).await;
            if !times.contains(&0) {
                acknowledged.0.lock().expect("no holder panics").push(receipt.clone());
            }
            receipts.push((receipt, times));
        }
    }
    receipts
}

/// Adds the request to `committed` if it succeeds.
async fn transfer(client: &mut Client, committed: &mut Vec<Value>) -> Receipt {
    let from = client.dice.below(COUNT);
    let to = (from + client.dice.between(1, COUNT - 1)) % COUNT;
    let (amount, value) = (client.dice.around_zero(99), client.world.next_number());
    let receipt = format!("receipt{value}");
    let actions = [
        add(&format!("account{from}"), -amount, value),
        add(&format!("account{to}"), amount, value),
        add(&receipt, 1, value),
    ];
    let body = json!({"TransactItems": actions, "ClientRequestToken": receipt});
    // A random crash would rarely hit the few milliseconds of a two-phase commit.
    let plan = &client.world.plan;
    if plan.enables(Event::Kill) && plan.partitions > 1 && client.dice.chance(30) {
        client.kill_after = Some(client.dice.millis(1, 4 + 2 * plan.sync_ms_max));
    }
    let result = client.send(Operation::TransactWriteItems, &body).await;
    let times = match result {
        Ok(_) => {
            committed.push(body);
            client.world.journal.count(Event::TransactionCommitted);
            client.world.journal.count(Event::WriteAcknowledged);
            1..=1
        }
        Err(Failure::Unknown) => 0..=1,
        Err(Failure::Rejected(ApiError::TransactionCanceled(_))) => 0..=0,
        failed => {
            client.expect_no_rejection("a transfer", &failed);
            0..=0
        }
    };
    (receipt, times)
}

async fn audit(client: &mut Client) {
    let get =
        |n| json!({"Get": {"TableName": ACCOUNTS, "Key": tables::key(&format!("account{n}"))}});
    let body = json!({"TransactItems": (0..COUNT).map(get).collect::<Vec<_>>()});
    if let Ok(response) = client.send(Operation::TransactGetItems, &body).await {
        let found = response["Responses"].as_array().into_iter().flatten();
        check_total(
            &client.world,
            "a transaction",
            found.map(|one| number(&one["Item"])).collect(),
        );
    }
}

/// Checks the items of a restore or an export, which hold each transfer whole or not at all.
pub fn check_snapshot(world: &World, what: &str, items: &[Value]) {
    let accounts = items.iter().filter(|item| key_of(item).starts_with("account"));
    check_total(world, what, accounts.map(number).collect());
}

fn check_total(world: &World, what: &str, balances: Vec<i64>) {
    if balances.iter().sum::<i64>() != 0 {
        world.journal.violation("transactions", format!("{what} has the balances {balances:?}"));
    }
}

/// Checks the final state. It first writes all accounts in one transaction, which succeeds only when
/// every abandoned transaction has released them.
pub async fn check(world: &World, mut client: Client, receipts: Vec<Receipt>) {
    let value = world.next_number();
    let all: Vec<Value> = (0..COUNT).map(|n| add(&format!("account{n}"), 0, value)).collect();
    let body = json!({ "TransactItems": all });
    let items = loop {
        let written = client.send(Operation::TransactWriteItems, &body).await;
        match (written, client.scan(ACCOUNTS, None).await) {
            (Ok(_), Ok(items)) => break items,
            (written, _) => world.journal.set_waiting("accounts", Some(format!("{written:?}"))),
        }
        rt::sleep(client.dice.millis(500, 1_000)).await;
    };
    world.journal.set_waiting("accounts", None);
    let numbers: BTreeMap<String, i64> =
        items.iter().map(|item| (key_of(item), number(item))).collect();
    check_snapshot(world, ACCOUNTS, &items);
    for (receipt, allowed) in receipts {
        let times = numbers.get(&receipt).copied().unwrap_or(0);
        if !allowed.contains(&times) {
            let detail = format!("{receipt} was applied {times} times instead of {allowed:?}");
            world.journal.violation("transactions", detail);
        }
    }
}
