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
use crate::workload::pacer::Pacer;
use crate::workload::record::{
    CallStatus, Clock, ItemRequest, Key, Nanos, PendingCall, Record, Write,
};
use crate::workload::{backoff, items};
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The attempts and the first backoff of boto3's retry mode `legacy` for DynamoDB. Throttling has a longer backoff.
const ATTEMPTS: u32 = 10;
const FIRST_BACKOFF: Duration = Duration::from_millis(50);
/// Timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Percentages of the writes while the table grows. The remaining writes are overwrites.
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

/// The requests of the clients, and the problems that they observed.
#[derive(Debug, Default)]
pub struct History {
    /// One record for each request, spanning all its attempts. The records of one item are in order.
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
        let phase = watch::Sender::new(Phase::Growing);
        let mut clients = JoinSet::new();
        let args = Arc::new(args.clone());
        // The rate applies to writes and to reads.
        let pacer = Pacer::new(clock, 2.0 * args.rate());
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
            clients.spawn(writer.run(pacer.share(number, args.clients), phase.subscribe()));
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
    /// The client's existing items, with their contents.
    items: Vec<(Key, Write)>,
    writes: u32,
    inserts: u32,
    history: History,
}

impl Writer {
    async fn run(mut self, mut pacer: Pacer, phase: watch::Receiver<Phase>) -> History {
        for is_write in [true, false].into_iter().cycle() {
            let due = pacer.tick().await;
            let phase = *phase.borrow();
            match phase {
                Phase::Stopped => break,
                _ if is_write => self.write(due, phase).await,
                _ => self.read(due).await,
            }
        }
        self.history
    }

    async fn write(&mut self, due: Nanos, phase: Phase) {
        self.writes += 1;
        let new = Write { client: self.number, sequence: self.writes };
        let roll = if phase == Phase::Growing { self.random.random_range(0..100) } else { 99 };
        let (key, old) = if roll < INSERT_PERCENT || self.items.is_empty() {
            let key = self.inserts * u32::from(self.args.clients) + u32::from(self.number);
            self.inserts += 1;
            (Key::Pool(key), None)
        } else {
            let (key, old) = self.items.swap_remove(self.random.random_range(0..self.items.len()));
            (key, Some(old))
        };
        let deletes =
            old.is_some() && (INSERT_PERCENT..INSERT_PERCENT + DELETE_PERCENT).contains(&roll);
        let content = (!deletes).then_some(new);
        let call = items::Call { table: &self.table, key, item_bytes: self.args.item_bytes.into() };
        let (operation, body, request) = match content {
            Some(new) => (
                Operation::PutItem,
                items::put(&call, new),
                ItemRequest::PutIf { expected: old, new },
            ),
            None => (Operation::DeleteItem, items::delete(&call), ItemRequest::Delete),
        };
        let pending = self.begin(key, request, due);
        let (outcome, in_doubt) =
            self.send(operation, &items::with_expected_content(body, old)).await;
        let status = status_of_write(&outcome, in_doubt, content);
        match status {
            CallStatus::Ok => self.items.extend(content.map(|content| (key, content))),
            CallStatus::Failed => self.items.extend(old.map(|old| (key, old))),
            CallStatus::Refused => self.record_anomaly(key, "a conditional write", old),
            CallStatus::Unknown => {}
        }
        self.record(pending, status, &outcome);
    }

    async fn read(&mut self, due: Nanos) {
        // The last item is the one that was just written.
        let newest = self.items.len().saturating_sub(1);
        let index =
            if self.random.random() { newest } else { self.random.random_range(0..=newest) };
        let Some((key, content)) = self.items.get(index).copied() else { return };
        let body = items::get(&items::Call { table: &self.table, key, item_bytes: 0 });
        let pending = self.begin(key, ItemRequest::Get, due);
        let (outcome, _) = self.send(Operation::GetItem, &body).await;
        let status = match &outcome {
            Outcome::Ok(response) => {
                if items::write_of(&response["Item"]) != Some(content) {
                    self.record_anomaly(key, "a strongly consistent read", Some(content));
                }
                CallStatus::Ok
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => {
                CallStatus::Failed
            }
        };
        self.record(pending, status, &outcome);
    }

    /// Returns the last outcome, and whether an earlier attempt may have taken effect.
    async fn send(&mut self, operation: Operation, body: &Value) -> (Outcome, bool) {
        let mut attempt = 1;
        let mut in_doubt = false;
        loop {
            let reply = self.client.call_within(operation, body, self.client.timeout()).await;
            let pause = backoff::after_throttling(&reply, attempt);
            let outcome = reply.outcome;
            if attempt == ATTEMPTS || !is_retryable(&outcome) {
                return (outcome, in_doubt);
            }
            in_doubt |= matches!(outcome, Outcome::Unknown(_));
            self.history.retries += 1;
            tokio::time::sleep(pause.unwrap_or(FIRST_BACKOFF * (1 << (attempt - 1)))).await;
            attempt += 1;
        }
    }

    fn record_anomaly(&mut self, key: Key, what: &str, expected: Option<Write>) {
        let expected = expected.map_or("its absence".to_owned(), |write| format!("write {write}"));
        self.history.anomalies.push(format!("item {key}: {what} did not see {expected}"));
    }

    fn begin(&self, key: Key, request: ItemRequest, intended: Nanos) -> PendingCall {
        PendingCall { client: self.number, key, request, intended, started: self.clock.now() }
    }

    fn record(&mut self, pending: PendingCall, status: CallStatus, last: &Outcome) {
        if matches!(status, CallStatus::Failed | CallStatus::Unknown) {
            self.history.errors.push(format!("{last:?}"));
        }
        self.history.records.push(pending.complete(status.into(), self.clock.now()));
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

/// Classifies a write that would leave the item with `content`. A retry fails its condition if an earlier attempt
/// was applied.
fn status_of_write(last: &Outcome, in_doubt: bool, content: Option<Write>) -> CallStatus {
    match last {
        Outcome::Ok(_) => CallStatus::Ok,
        Outcome::Failed { code, body } if code == CONDITION_FAILED => {
            let was_applied = in_doubt && items::write_of(&body["Item"]) == content;
            if was_applied { CallStatus::Ok } else { CallStatus::Refused }
        }
        Outcome::NotSent(_) | Outcome::Failed { .. } if !in_doubt => CallStatus::Failed,
        Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => CallStatus::Unknown,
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
        assert_eq!(status_of_write(&holding(new), true, Some(new)), CallStatus::Ok);
        assert_eq!(
            status_of_write(&holding(new), false, Some(new)),
            CallStatus::Refused,
            "applied twice"
        );
        assert_eq!(status_of_write(&holding(old), true, Some(new)), CallStatus::Refused);
        let busy = Outcome::Failed { code: "ServiceUnavailable".to_owned(), body: Value::Null };
        assert_eq!(
            [false, true].map(|doubt| status_of_write(&busy, doubt, None)),
            [CallStatus::Failed, CallStatus::Unknown]
        );
    }
}
