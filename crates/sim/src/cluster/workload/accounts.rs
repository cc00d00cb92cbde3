//! Clients that transfer amounts between accounts, and the property `transactions`: the balances
//! always add up to zero, and a transfer takes effect at most once however often it is retried.
//!
//! If the accounts can be strong, each transfer also makes its changes to [`LEDGER`], and the two tables must be equal.

use crate::cluster::plan::Plan;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure};
use crate::cluster::workload::tables::{self, ACCOUNTS, LEDGER, key_of};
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
pub struct AcknowledgedReceipts(Arc<Mutex<Vec<String>>>);

impl AcknowledgedReceipts {
    pub fn receipts(&self) -> Vec<String> {
        self.0.lock().expect("the lock is not poisoned").clone()
    }
}

/// The tables that a transfer changes.
pub fn tables(plan: &Plan) -> &'static [&'static str] {
    if plan.is_placed(LEDGER) { &[ACCOUNTS, LEDGER] } else { &[ACCOUNTS] }
}

/// Each account in each table.
fn all_accounts(plan: &Plan) -> impl Iterator<Item = (&'static str, String)> {
    tables(plan).iter().flat_map(|table| (0..COUNT).map(|n| (*table, format!("account{n}"))))
}

fn add(table: &str, key: &str, amount: i64, value: u64) -> Value {
    json!({"Update": {
        "TableName": table,
        "Key": tables::key(key),
        "UpdateExpression": "ADD n :n SET v = :v",
        "ExpressionAttributeValues": {":n": {"N": amount.to_string()}, ":v": {"S": value.to_string()}},
    }})
}

fn number(item: &Value) -> i64 {
    item["n"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub async fn run(mut client: Client, acknowledged: AcknowledgedReceipts) -> Vec<Receipt> {
    let mut receipts = Vec::new();
    let mut committed = Vec::new();
    while client.think(600).await {
        if client.random.chance(300) {
            audit(&mut client).await;
        } else if let Some(body) =
            client.random.pick(&committed).filter(|_| client.random.chance(150))
        {
            // A late retry, which may find other partitions than the first attempt did.
            let _ = client.attempt(Operation::TransactWriteItems, &body).await;
        } else {
            let (receipt, times) = transfer(&mut client, &mut committed).await;
            if !times.contains(&0) {
                acknowledged.0.lock().expect("the lock is not poisoned").push(receipt.clone());
            }
            receipts.push((receipt, times));
        }
    }
    receipts
}

/// Adds the request to `committed` if it succeeds.
async fn transfer(client: &mut Client, committed: &mut Vec<Value>) -> Receipt {
    let from = client.random.below(COUNT);
    let to = (from + client.random.between(1, COUNT - 1)) % COUNT;
    let amount = client.random.around_zero(99);
    let value = client.world.next_number();
    let receipt = format!("receipt{value}");
    let changes = |table: &&str| {
        [
            add(table, &format!("account{from}"), -amount, value),
            add(table, &format!("account{to}"), amount, value),
            add(table, &receipt, 1, value),
        ]
    };
    let mut actions = Vec::from_iter(tables(&client.world.plan).iter().flat_map(changes));
    // Either table may then hold the decision.
    if client.world.plan.is_placed(LEDGER) && client.random.chance(500) {
        actions.reverse();
    }
    let body = json!({"TransactItems": actions, "ClientRequestToken": receipt});
    // A random crash would rarely hit the few milliseconds of a two-phase commit.
    let plan = &client.world.plan;
    if plan.enables(Event::Kill) && plan.partitions > 1 && client.random.chance(30) {
        client.kill_after = Some(client.random.millis(1, 4 + 2 * plan.sync_ms_max));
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
        // A reversal has taken a table from the region, or the region is still joining one.
        Err(Failure::Rejected(ApiError::ResourceNotFound(_)))
            if changes_mode(&client.world) || found_region_joining(client) =>
        {
            0..=0
        }
        Err(Failure::Rejected(ApiError::Validation(_))) if may_be_mixed(&client.world) => {
            client.world.journal.count(Event::MixedTransactionRefused);
            0..=0
        }
        failed => {
            client.expect_no_rejection("a transfer", &failed);
            0..=0
        }
    };
    (receipt, times)
}

fn changes_mode(world: &World) -> bool {
    world.plan.is_placed(LEDGER) && world.plan.strong.is_some_and(|plan| plan.changes_mode)
}

fn found_region_joining(client: &Client) -> bool {
    tables(&client.world.plan).iter().any(|table| client.found_region_joining(table))
}

/// Whether the tables may have different placements.
fn may_be_mixed(world: &World) -> bool {
    changes_mode(world) && world.plan.enables(Event::SeparateConversions)
}

async fn audit(client: &mut Client) {
    let gets = all_accounts(&client.world.plan)
        .map(|(table, key)| json!({"Get": {"TableName": table, "Key": tables::key(&key)}}));
    let body = json!({"TransactItems": Vec::from_iter(gets)});
    let Ok(response) = client.send(Operation::TransactGetItems, &body).await else { return };
    let found = response["Responses"].as_array().into_iter().flatten();
    let balances = Vec::from_iter(found.map(|one| number(&one["Item"])));
    let (accounts, ledger) = balances.split_at(balances.len() / tables(&client.world.plan).len());
    check_total(&client.world, "a transaction", accounts.to_vec());
    if !ledger.is_empty() && ledger != accounts {
        let detail = format!("a transaction reads {accounts:?}, but {ledger:?} in {LEDGER}");
        client.world.journal.violation("transactions", detail);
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
    let all = all_accounts(&world.plan).map(|(table, key)| add(table, &key, 0, value));
    let body = json!({ "TransactItems": Vec::from_iter(all) });
    let mut first = None;
    for table in tables(&world.plan) {
        let items = loop {
            let written = client.send(Operation::TransactWriteItems, &body).await;
            match (written, client.scan(table, None).await) {
                (Ok(_), Ok(items)) => break items,
                (written, _) => world.journal.set_waiting("accounts", Some(format!("{written:?}"))),
            }
            rt::sleep(client.random.millis(500, 1_000)).await;
        };
        world.journal.set_waiting("accounts", None);
        check_snapshot(world, table, &items);
        let numbers: BTreeMap<String, i64> =
            items.iter().map(|item| (key_of(item), number(item))).collect();
        for (receipt, allowed) in &receipts {
            let times = numbers.get(receipt).copied().unwrap_or(0);
            if !allowed.contains(&times) {
                let detail = format!(
                    "{receipt} was applied to {table} {times} times instead of {allowed:?}"
                );
                world.journal.violation("transactions", detail);
            }
        }
        let first = first.get_or_insert_with(|| numbers.clone());
        let mut keys = first.keys().chain(numbers.keys());
        if let Some(key) = keys.find(|key| first.get(*key) != numbers.get(*key)) {
            let detail =
                format!("{key} is {:?}, but {:?} in {table}", first.get(key), numbers.get(key));
            world.journal.violation("transactions", detail);
        }
    }
}
