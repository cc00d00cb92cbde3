//! Read-modify-write load: increments, conditional writes and transactions on a few counters.
//!
//! Unique values cannot show that a region evaluated a request on an outdated item, but counters can.
//! `crate::measure::lost_updates` evaluates what this load records.
//!
//! # Invariants
//!
//! - Every update adds exactly one to each of its counters, and is never retried.
//! - Each [period](Periods) has its own counters, so that one move is never blamed for the losses of another.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/drills`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::workload::connection_pool::ConnectionPool;
use crate::workload::pacer::Pacer;
use crate::workload::record::{CallStatus, Clock, Nanos};
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The prefix of every counter's key.
pub const KEY_PREFIX: &str = "counter-";
/// A move loses an update only if a counter is written on both sides of it within the replication lag. There are
/// therefore few counters. The conditional writes have their own, because they would rarely succeed on a shared one.
const PATTERN: [Request; 6] = [
    Request::Increment(0),
    Request::Increment(1),
    Request::CompareAndSet(2),
    Request::Increment(0),
    Request::Increment(1),
    Request::Transaction([0, 1]),
];

/// A request, with the slots of its counters.
#[derive(Debug, Clone, Copy)]
enum Request {
    Increment(u8),
    CompareAndSet(u8),
    Transaction([u8; 2]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counter {
    /// The start of its period.
    pub period: Nanos,
    pub slot: u8,
}

impl Counter {
    pub fn name(self) -> String {
        format!("{KEY_PREFIX}{}-{}", self.period, self.slot)
    }

    fn request(self, table: &str) -> Value {
        json!({ "TableName": table, "Key": { "pk": { "S": self.name() } } })
    }

    fn increment(self, table: &str) -> Value {
        let mut body = self.request(table);
        body["UpdateExpression"] = json!("ADD n :one");
        body["ExpressionAttributeValues"] = json!({ ":one": { "N": "1" } });
        body
    }

    /// The value that a strongly consistent read returns.
    pub async fn read(self, client: &Client, table: &str) -> anyhow::Result<u64> {
        let mut body = self.request(table);
        body["ConsistentRead"] = json!(true);
        Ok(value_of(&client.call_checked(Operation::GetItem, &body).await?["Item"]).unwrap_or(0))
    }
}

/// The effect of a request on one counter. A transaction replicates item by item, so it counts as one update of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Update {
    pub counter: Counter,
    /// A failed condition and a conflict with a transaction are `Refused`.
    pub status: CallStatus,
    /// The value that an acknowledged update produced. Transactions do not return it.
    pub value: Option<u64>,
    pub ended: Nanos,
}

/// The times at which the load changes to new counters.
#[derive(Debug, Clone)]
pub struct Periods(Arc<Mutex<Vec<Nanos>>>);

impl Periods {
    pub fn new(first: Nanos) -> Periods {
        Periods(Arc::new(Mutex::new(vec![first])))
    }

    /// Begins a period at a present or future time, and cancels those that would begin later.
    pub fn begin(&self, start: Nanos) {
        let mut starts = lock(&self.0);
        starts.retain(|earlier| *earlier < start);
        starts.push(start);
    }

    fn current(&self, now: Nanos) -> Nanos {
        lock(&self.0).iter().copied().rfind(|start| *start <= now).unwrap_or(now)
    }
}

/// What the requests of one load share.
pub struct Updater {
    pub clock: Clock,
    pub client: Client,
    pub pool: ConnectionPool,
    pub table: String,
    pub periods: Periods,
}

/// The last value that a response showed for each counter of the conditional writes.
type LastValues = Mutex<BTreeMap<Counter, u64>>;

/// A running load. Dropping it cancels its requests.
pub struct CounterLoad {
    stop: watch::Sender<bool>,
    task: JoinSet<Vec<Update>>,
}

impl CounterLoad {
    /// Starts `rate` requests a second, regardless of whether earlier ones have ended.
    pub fn start(updater: Updater, rate: f64) -> CounterLoad {
        let (stop, stopped) = watch::channel(false);
        let mut task = JoinSet::new();
        task.spawn(run(Arc::new(updater), rate, stopped));
        CounterLoad { stop, task }
    }

    /// Stops starting requests.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Waits for the requests in flight, and returns all updates.
    pub async fn finish(self) -> Vec<Update> {
        self.stop();
        self.task.join_all().await.concat()
    }
}

async fn run(updater: Arc<Updater>, rate: f64, mut stopped: watch::Receiver<bool>) -> Vec<Update> {
    let mut pacer = Pacer::new(updater.clock, rate);
    let last_values = Arc::new(LastValues::default());
    let mut requests = JoinSet::new();
    let mut updates = Vec::new();
    for request in PATTERN.into_iter().cycle() {
        let intended = tokio::select! {
            biased;
            _ = stopped.changed() => break,
            intended = pacer.tick() => intended,
        };
        let updater = Arc::clone(&updater);
        let last_values = Arc::clone(&last_values);
        requests.spawn(async move { updater.perform(request, intended, &last_values).await });
        while let Some(ended) = requests.try_join_next() {
            updates.extend(ended.into_iter().flatten());
        }
    }
    updates.extend(requests.join_all().await.concat());
    updates
}

impl Updater {
    async fn perform(
        &self,
        request: Request,
        intended: Nanos,
        last_values: &LastValues,
    ) -> Vec<Update> {
        let place = self.pool.place(self.clock.instant(intended).into()).await;
        let now = self.clock.now();
        let period = self.periods.current(now);
        let counter = |slot| Counter { period, slot };
        if place.is_none() {
            let failed = |slot| Update {
                counter: counter(slot),
                status: CallStatus::Failed,
                value: None,
                ended: now,
            };
            return match request {
                Request::Transaction(slots) => slots.map(failed).to_vec(),
                Request::Increment(slot) | Request::CompareAndSet(slot) => vec![failed(slot)],
            };
        }
        match request {
            Request::Transaction(slots) => {
                let counters = slots.map(counter);
                let items =
                    counters.map(|counter| json!({ "Update": counter.increment(&self.table) }));
                let body = json!({ "TransactItems": items });
                let outcome = self.client.call(Operation::TransactWriteItems, &body).await;
                counters.map(|counter| self.update_from_outcome(counter, &outcome)).to_vec()
            }
            Request::Increment(slot) => {
                vec![self.update(counter(slot), None).await.0]
            }
            Request::CompareAndSet(slot) => {
                let expected = lock(last_values).get(&counter(slot)).copied().unwrap_or(0);
                let (update, outcome) = self.update(counter(slot), Some(expected)).await;
                let found = match (update.status, &outcome) {
                    (CallStatus::Refused, Outcome::Failed { body, .. }) => {
                        Some(value_of(&body["Item"]).unwrap_or(0))
                    }
                    _ => update.value,
                };
                lock(last_values).extend(found.map(|value| (counter(slot), value)));
                vec![update]
            }
        }
    }

    /// Increments a counter, on the condition that it has the `expected` value if there is one.
    async fn update(&self, counter: Counter, expected: Option<u64>) -> (Update, Outcome) {
        let mut body = counter.increment(&self.table);
        body["ReturnValues"] = json!("UPDATED_NEW");
        if let Some(expected) = expected {
            body["ReturnValuesOnConditionCheckFailure"] = json!("ALL_OLD");
            if expected == 0 {
                body["ConditionExpression"] = json!("attribute_not_exists(n)");
            } else {
                body["ConditionExpression"] = json!("n = :expected");
                body["ExpressionAttributeValues"][":expected"] =
                    json!({ "N": expected.to_string() });
            }
        }
        let outcome = self.client.call(Operation::UpdateItem, &body).await;
        (self.update_from_outcome(counter, &outcome), outcome)
    }

    fn update_from_outcome(&self, counter: Counter, outcome: &Outcome) -> Update {
        const REFUSALS: [&str; 3] = [
            "ConditionalCheckFailedException",
            "TransactionCanceledException",
            "TransactionConflictException",
        ];
        let (status, value) = match outcome {
            Outcome::Ok(response) => (CallStatus::Ok, value_of(&response["Attributes"])),
            Outcome::Failed { code, .. } if REFUSALS.contains(&code.as_str()) => {
                (CallStatus::Refused, None)
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } => (CallStatus::Failed, None),
            Outcome::Unknown(_) => (CallStatus::Unknown, None),
        };
        Update { counter, status, value, ended: self.clock.now() }
    }
}

fn value_of(item: &Value) -> Option<u64> {
    item["n"]["N"].as_str()?.parse().ok()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_cancels_those_that_have_not_begun() {
        let periods = Periods::new(1);
        periods.begin(10);
        periods.begin(30);
        assert_eq!([9, 10, 29, 30].map(|now| periods.current(now)), [1, 10, 10, 30]);
        periods.begin(20);
        assert_eq!(periods.current(40), 20);
    }
}
