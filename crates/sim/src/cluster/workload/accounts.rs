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

const COUNT: u64 = 5;

/// The key of the receipt that a transfer increments, and the values that it may end with.
pub type Receipt = (String, RangeInclusive<i64>);

fn add(key: &str, amount: i64) -> Value {
    json!({"Update": {
        "TableName": ACCOUNTS,
        "Key": tables::key(key),
        "UpdateExpression": "ADD n :n",
        "ExpressionAttributeValues": {":n": {"N": amount.to_string()}},
    }})
}

fn number(item: &Value) -> i64 {
    item["n"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub async fn run(mut client: Client) -> Vec<Receipt> {
    let (mut receipts, mut committed) = (Vec::new(), Vec::new());
    while client.think(600).await {
        if client.dice.chance(300) {
            audit(&mut client).await;
        } else if let Some(body) = client.dice.pick(&committed).filter(|_| client.dice.chance(150))
        {
            // A late retry, which may find other partitions than the first attempt did.
            let _ = client.attempt(Operation::TransactWriteItems, &body).await;
        } else {
            receipts.push(transfer(&mut client, &mut committed).await);
        }
    }
    receipts
}

/// Adds the request to `committed` if it succeeds.
async fn transfer(client: &mut Client, committed: &mut Vec<Value>) -> Receipt {
    let from = client.dice.below(COUNT);
    let to = (from + client.dice.between(1, COUNT - 1)) % COUNT;
    let (amount, receipt) =
        (client.dice.around_zero(99), format!("receipt{}", client.world.next_number()));
    let actions = [
        add(&format!("account{from}"), -amount),
        add(&format!("account{to}"), amount),
        add(&receipt, 1),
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
        check_total(&client.world, found.map(|one| number(&one["Item"])).collect());
    }
}

fn check_total(world: &World, balances: Vec<i64>) {
    if balances.iter().sum::<i64>() != 0 {
        world.journal.violation("transactions", format!("the balances are {balances:?}"));
    }
}

/// Checks the final state. It first writes all accounts in one transaction, which succeeds only when
/// every abandoned transaction has released them.
pub async fn check(world: &World, mut client: Client, receipts: Vec<Receipt>) {
    let all: Vec<Value> = (0..COUNT).map(|n| add(&format!("account{n}"), 0)).collect();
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
    let balances = numbers.iter().filter(|(key, _)| key.starts_with("account"));
    check_total(world, balances.map(|(_, balance)| *balance).collect());
    for (receipt, allowed) in receipts {
        let times = numbers.get(&receipt).copied().unwrap_or(0);
        if !allowed.contains(&times) {
            let detail = format!("{receipt} was applied {times} times instead of {allowed:?}");
            world.journal.violation("transactions", detail);
        }
    }
}
