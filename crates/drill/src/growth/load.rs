//! Clients that insert, overwrite, delete and read their own items, and retry as an AWS SDK does.
//!
//! # Invariants
//!
//! - Every write is conditional on the item's previous content, and a deleted key is never reused. A retry therefore
//!   cannot take effect twice, and each item has exactly one history.
//! - An item whose write ended with an unknown outcome is not used again.
//!
//! Tested below, and by running the drill.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::args::GrowthArgs;
use crate::workload::items;
use crate::workload::record::{Asked, Clock, Fate, Key, Nanos, Record, Seen, Write};
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The attempts and the first backoff of boto3's default retry policy for DynamoDB.
const ATTEMPTS: u32 = 10;
const FIRST_BACKOFF: Duration = Duration::from_millis(50);
/// Timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Shares of the writes while the table grows, in hundredths; the rest are overwrites.
const INSERT_PERCENT: u32 = 75;
const DELETE_PERCENT: u32 = 5;
const CONDITION_FAILED: &str = "ConditionalCheckFailedException";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Growing,
    /// Only overwrites.
    Steady,
    Stopped,
}

/// What the clients did and noticed.
#[derive(Debug, Default)]
pub struct History {
    /// One for each request, spanning all its attempts. Those of one item are in order.
    pub records: Vec<Record>,
    pub retries: u64,
    /// Responses that contradict an acknowledged write.
    pub anomalies: Vec<String>,
    /// The last error of each request that failed.
    pub errors: Vec<String>,
}

pub struct Load {
    phase: watch::Sender<Phase>,
    clients: JoinSet<History>,
}

impl Load {
    pub fn start(
        args: &GrowthArgs,
        url: &str,
        table: &str,
        clock: Clock,
        seed: u64,
    ) -> anyhow::Result<Load> {
        let (phase, mut clients) = (watch::Sender::new(Phase::Growing), JoinSet::new());
        let (args, began) = (Arc::new(args.clone()), clock.now());
        for number in 0..args.clients {
            let writer = Writer {
                number,
                args: Arc::clone(&args),
                table: table.to_owned(),
                client: Client::with_timeout(url, ATTEMPT_TIMEOUT)?,
                clock,
                random: StdRng::seed_from_u64(seed ^ u64::from(number)),
                items: Vec::new(),
                writes: 0,
                inserts: 0,
                history: History::default(),
            };
            clients.spawn(writer.run(began, phase.subscribe()));
        }
        Ok(Load { phase, clients })
    }

    pub fn stop_growing(&self) {
        self.phase.send_replace(Phase::Steady);
    }

    /// Waits for the requests in flight.
    pub async fn finish(mut self) -> anyhow::Result<History> {
        self.phase.send_replace(Phase::Stopped);
        let mut all = History::default();
        while let Some(history) = self.clients.join_next().await {
            let History { records, retries, anomalies, errors } = history?;
            all.records.extend(records);
            all.retries += retries;
            all.anomalies.extend(anomalies);
            all.errors.extend(errors);
        }
        Ok(all)
    }
}

struct Writer {
    number: u16,
    args: Arc<GrowthArgs>,
    table: String,
    client: Client,
    clock: Clock,
    random: StdRng,
    /// Its existing items, with their contents.
    items: Vec<(Key, Write)>,
    writes: u32,
    inserts: u32,
    history: History,
}

impl Writer {
    async fn run(mut self, began: Nanos, phase: watch::Receiver<Phase>) -> History {
        let clients = f64::from(self.args.clients);
        let period = clients / (2.0 * self.args.rate()) * 1e9;
        for call in 0u32.. {
            let due =
                began + (period * (f64::from(call) + f64::from(self.number) / clients)) as Nanos;
            tokio::time::sleep_until(self.clock.instant(due).into()).await;
            let phase = *phase.borrow();
            match phase {
                Phase::Stopped => break,
                _ if call % 2 == 0 => self.write(due, phase).await,
                _ => self.read(due).await,
            }
        }
        self.history
    }

    async fn write(&mut self, due: Nanos, phase: Phase) {
        self.writes += 1;
        let new = Write { client: self.number, sequence: self.writes };
        let dice = if phase == Phase::Growing { self.random.random_range(0..100) } else { 99 };
        let (key, old) = if dice < INSERT_PERCENT || self.items.is_empty() {
            let key = self.inserts * u32::from(self.args.clients) + u32::from(self.number);
            self.inserts += 1;
            (Key::Pool(key), None)
        } else {
            let (key, old) = self.items.swap_remove(self.random.random_range(0..self.items.len()));
            (key, Some(old))
        };
        let deletes =
            old.is_some() && (INSERT_PERCENT..INSERT_PERCENT + DELETE_PERCENT).contains(&dice);
        let content = (!deletes).then_some(new);
        let call = items::Call { table: &self.table, key, item_bytes: self.args.item_bytes.into() };
        let (operation, body, asked) = match content {
            Some(new) => {
                (Operation::PutItem, items::put(&call, new), Asked::PutIf { expected: old, new })
            }
            None => (Operation::DeleteItem, items::delete(&call), Asked::Delete),
        };
        let started = self.clock.now();
        let (outcome, in_doubt) = self.send(operation, &items::expecting(body, old)).await;
        let fate = fate_of_write(&outcome, in_doubt, content);
        match fate {
            Fate::Ok => self.items.extend(content.map(|content| (key, content))),
            Fate::Failed => self.items.extend(old.map(|old| (key, old))),
            Fate::Refused => self.anomaly(key, "a conditional write", old),
            Fate::Unknown => {}
        }
        self.record(key, asked, fate, (due, started), &outcome);
    }

    async fn read(&mut self, due: Nanos) {
        // The last item is the one that was just written.
        let newest = self.items.len().saturating_sub(1);
        let at = if self.random.random() { newest } else { self.random.random_range(0..=newest) };
        let Some((key, content)) = self.items.get(at).copied() else { return };
        let body = items::get(&items::Call { table: &self.table, key, item_bytes: 0 });
        let started = self.clock.now();
        let (outcome, _) = self.send(Operation::GetItem, &body).await;
        let fate = match &outcome {
            Outcome::Ok(answer) => {
                if items::write_of(&answer["Item"]) != Some(content) {
                    self.anomaly(key, "a strongly consistent read", Some(content));
                }
                Fate::Ok
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => Fate::Failed,
        };
        self.record(key, Asked::Get, fate, (due, started), &outcome);
    }

    /// Returns the last outcome, and whether an earlier attempt may have taken effect.
    async fn send(&mut self, operation: Operation, body: &Value) -> (Outcome, bool) {
        let (mut attempt, mut in_doubt) = (1, false);
        loop {
            let outcome = self.client.call(operation, body).await;
            if attempt == ATTEMPTS || !is_retryable(&outcome) {
                return (outcome, in_doubt);
            }
            in_doubt |= matches!(outcome, Outcome::Unknown(_));
            self.history.retries += 1;
            tokio::time::sleep(FIRST_BACKOFF * (1 << (attempt - 1))).await;
            attempt += 1;
        }
    }

    fn anomaly(&mut self, key: Key, what: &str, expected: Option<Write>) {
        let expected = expected.map_or("its absence".to_owned(), |write| format!("write {write}"));
        self.history.anomalies.push(format!("item {key}: {what} did not see {expected}"));
    }

    fn record(
        &mut self,
        key: Key,
        asked: Asked,
        fate: Fate,
        (intended, started): (Nanos, Nanos),
        last: &Outcome,
    ) {
        if matches!(fate, Fate::Failed | Fate::Unknown) {
            self.history.errors.push(format!("{last:?}"));
        }
        let (client, seen, ended) = (self.number, Seen::Unreported, self.clock.now());
        self.history.records.push(Record {
            client,
            key,
            asked,
            fate,
            seen,
            intended,
            started,
            ended,
            region: None,
        });
    }
}

/// SDKs retry connection errors, server errors and throttling.
fn is_retryable(outcome: &Outcome) -> bool {
    const CODES: [&str; 4] = [
        "503",
        "ServiceUnavailable",
        "ThrottlingException",
        "ProvisionedThroughputExceededException",
    ];
    match outcome {
        Outcome::Ok(_) => false,
        Outcome::Failed { code, .. } => CODES.contains(&code.as_str()),
        Outcome::NotSent(_) | Outcome::Unknown(_) => true,
    }
}

/// `content` is what the write leaves. A retry fails its condition if an earlier attempt was applied.
fn fate_of_write(last: &Outcome, in_doubt: bool, content: Option<Write>) -> Fate {
    match last {
        Outcome::Ok(_) => Fate::Ok,
        Outcome::Failed { code, body } if code == CONDITION_FAILED => {
            let was_applied = in_doubt && items::write_of(&body["Item"]) == content;
            if was_applied { Fate::Ok } else { Fate::Refused }
        }
        Outcome::NotSent(_) | Outcome::Failed { .. } if !in_doubt => Fate::Failed,
        Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => Fate::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_failed_condition_is_a_success_only_if_an_earlier_attempt_explains_it() {
        let [old, new] = [1, 2].map(|sequence| Write { client: 0, sequence });
        let holding = |write| Outcome::Failed {
            code: CONDITION_FAILED.to_owned(),
            body: json!({ "Item": items::item(Key::Pool(0), write, 0) }),
        };
        assert_eq!(fate_of_write(&holding(new), true, Some(new)), Fate::Ok);
        assert_eq!(fate_of_write(&holding(new), false, Some(new)), Fate::Refused, "applied twice");
        assert_eq!(fate_of_write(&holding(old), true, Some(new)), Fate::Refused);
        let busy = Outcome::Failed { code: "ServiceUnavailable".to_owned(), body: Value::Null };
        assert_eq!(
            [false, true].map(|doubt| fate_of_write(&busy, doubt, None)),
            [Fate::Failed, Fate::Unknown]
        );
    }
}
