//! Clients: they find the leader by trial, write unique values and record what they observe.
//!
//! # Invariants
//!
//! - A call is retried only if the node certainly did nothing, or reported that it did nothing.
//!   Every other failure has an unknown outcome.

use crate::partition::cluster::{Cluster, NODES};
use crate::partition::plan::Plan;
use crate::partition::workload::calls::{CallOutcome, call};
use crate::partition::workload::requests;
use crate::partition::workload::requests::Form;
use crate::random::Random;
use meridian_api::Consistency;
use meridian_base::NodeId;
use meridian_checker::{Call, Operation, Reply, State, Value};
use meridian_model::{Item, LazyItem};
use meridian_partition::{Write, WriteOutcome};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::Refused;
use meridian_runtime as rt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The state that all clients share.
pub struct SharedState {
    pub cluster: Arc<Cluster>,
    pub plan: Plan,
    /// When the run began.
    pub started: rt::Instant,
    /// The last value of each key that any client observed. Conditions use it, so that they often hold.
    pub seen: Mutex<Vec<State>>,
    /// Set when the clients are to stop.
    pub stop: AtomicBool,
}

impl SharedState {
    fn seen(&self, key: u32) -> State {
        let seen = self.seen.lock().expect("the lock is not poisoned");
        usize::try_from(key).ok().and_then(|key| seen.get(key).copied()).flatten()
    }

    fn observe(&self, key: u32, state: State) {
        let mut seen = self.seen.lock().expect("the lock is not poisoned");
        if let Some(slot) = usize::try_from(key).ok().and_then(|key| seen.get_mut(key)) {
            *slot = state;
        }
    }
}

/// How a call ended for its client.
enum CallResult<T> {
    Response(T),
    Failed,
    Unknown,
}

/// One client.
pub struct Client {
    shared: Arc<SharedState>,
    number: u32,
    random: Random,
    node: NodeId,
    written: u64,
    timeout: Duration,
}

impl Client {
    /// Creates a client that waits up to `timeout` for each response.
    pub fn new(shared: Arc<SharedState>, seed: u64, number: u32, timeout: Duration) -> Client {
        let random = Random::new(seed, 1000 + u64::from(number));
        Client { shared, number, random, node: NODES[0], written: 0, timeout }
    }

    /// Makes calls until the clients are stopped.
    pub async fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.call_once().await;
            let pause = self.random.below(self.shared.plan.pause_ms_max + 1);
            rt::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Makes one call of any kind.
    async fn call_once(&mut self) {
        let keys = u64::from(self.shared.plan.keys);
        let key = u32::try_from(self.random.below(keys)).unwrap_or(0);
        match self.random.below(100) {
            0..25 => self.get(key).await,
            25..30 => self.page().await,
            30..50 => self.write(key, false).await,
            50..55 => self.delete(key).await,
            _ => self.write(key, true).await,
        }
    }

    fn value(&mut self) -> Value {
        self.written += 1;
        Value(u64::from(self.number) * 1_000_000 + self.written)
    }

    fn form(&mut self) -> Form {
        if self.random.chance(500) { Form::Put } else { Form::Update }
    }

    /// The value that a condition expects: usually the last observed one, sometimes none or one that was never written.
    fn expected(&mut self, key: u32) -> State {
        match self.random.below(10) {
            0 => None,
            1 => Some(Value(1)),
            _ => self.shared.seen(key),
        }
    }

    /// Writes a new value, with or without a condition.
    pub async fn write(&mut self, key: u32, conditional: bool) {
        let new = Some(self.value());
        let form = self.form();
        if conditional {
            let expected = self.expected(key);
            // Deletes are rare, because they have no unique value and so make the history ambiguous.
            let new = if self.random.chance(50) { None } else { new };
            let write = requests::write_if(key, expected, new, form);
            self.record(key, Call::PutIf { expected, new }, write).await;
        } else {
            self.record(key, Call::Put(new), requests::write(key, new, form)).await;
        }
    }

    async fn delete(&mut self, key: u32) {
        self.record(key, Call::Put(None), requests::write(key, None, Form::Put)).await;
    }

    async fn record(&mut self, key: u32, call: Call, write: Write) {
        let invoked = self.tick();
        let write = Arc::new(write);
        let result = self.send(|hosted| {
            let write = Arc::clone(&write);
            Box::pin(async move { hosted.write(write).await })
        });
        let reply = match result.await {
            CallResult::Response(WriteOutcome::Done(_)) => Reply::Done,
            CallResult::Response(WriteOutcome::ConditionFailed { old, .. }) => {
                let old = old.map(|item| item.into_item().expect("the leader encoded the item"));
                let old_value = old.as_ref().and_then(requests::value_of);
                self.shared.observe(key, old_value);
                Reply::Refused(Some(old_value))
            }
            CallResult::Response(WriteOutcome::Refused(refusal)) => {
                self.report_unexpected(format!("a valid write was refused: {refusal}"));
                Reply::Failed
            }
            // No transaction runs here.
            CallResult::Response(WriteOutcome::Conflict) => {
                self.report_unexpected("a write met a transaction".to_owned());
                Reply::Failed
            }
            CallResult::Failed => Reply::Failed,
            CallResult::Unknown => Reply::Unknown,
        };
        let operation =
            Operation { client: self.number, call, reply, invoked, completed: self.tick() };
        if let (Reply::Done, Some(state)) = (reply, operation.written()) {
            self.shared.observe(key, state);
        }
        self.shared.cluster.recorder.lock().histories.add(key, operation);
    }

    /// Reads a key with strong consistency, and records the result.
    pub async fn get(&mut self, key: u32) {
        let invoked = self.tick();
        let get = requests::get(key);
        let result = self.send(|hosted| {
            let get = get.clone();
            Box::pin(async move { hosted.get(&get, Consistency::Strong).await })
        });
        let reply = match result.await {
            CallResult::Response(found) => {
                Reply::Got(found.item.map(decode_item).as_ref().and_then(requests::value_of))
            }
            CallResult::Failed | CallResult::Unknown => Reply::Failed,
        };
        self.read(key, reply, invoked);
    }

    async fn page(&mut self) {
        let invoked = self.tick();
        let request = Arc::new(requests::page(self.random.below(2) == 0));
        let result = self.send(|hosted| {
            let request = Arc::clone(&request);
            Box::pin(async move { hosted.page(&request, Consistency::Strong).await })
        });
        let CallResult::Response(page) = result.await else { return };
        let items: Vec<Item> = page.items.into_iter().map(decode_item).collect();
        for key in 0..self.shared.plan.keys {
            let item = items.iter().find(|item| requests::number_of(item) == Some(key));
            self.read(key, Reply::Got(item.and_then(requests::value_of)), invoked);
        }
    }

    fn read(&mut self, key: u32, reply: Reply, invoked: u64) {
        if let Reply::Got(state) = reply {
            self.shared.observe(key, state);
        }
        let completed = self.tick();
        let operation =
            Operation { client: self.number, call: Call::Get, reply, invoked, completed };
        self.shared.cluster.recorder.lock().histories.add(key, operation);
    }

    fn tick(&self) -> u64 {
        self.shared.cluster.recorder.lock().histories.tick(self.shared.started)
    }

    fn report_unexpected(&self, detail: String) {
        self.shared.cluster.recorder.violation("answers", detail);
    }

    fn switch_node(&mut self, hint: Option<NodeId>) {
        let other = self.random.pick(&NODES).unwrap_or(self.node);
        self.node = hint.filter(|hint| *hint != self.node).unwrap_or(other);
    }

    /// Tries one node after another until one responds or the timeout expires.
    async fn send<T: Send + 'static>(
        &mut self,
        request: impl Fn(
            Arc<HostedPartition>,
        ) -> Pin<Box<dyn Future<Output = Result<T, Refused>> + Send>>,
    ) -> CallResult<T> {
        let shared = Arc::clone(&self.shared);
        let deadline = rt::now() + self.timeout;
        loop {
            let remaining = deadline.saturating_duration_since(rt::now());
            if remaining.is_zero() {
                return CallResult::Failed;
            }
            match rt::timeout(remaining, call(&shared.cluster.net, self.node, &request)).await {
                Err(_) => {
                    self.switch_node(None);
                    return CallResult::Unknown;
                }
                Ok(CallOutcome::Down) => self.switch_node(None),
                Ok(CallOutcome::Responded(Ok(response))) => return CallResult::Response(response),
                Ok(CallOutcome::Responded(Err(refused))) => match refused {
                    Refused::NotLeader { hint } => self.switch_node(hint),
                    Refused::Retry | Refused::Overloaded => {}
                    Refused::Unknown => return CallResult::Unknown,
                    Refused::Frozen(_)
                    | Refused::WrongPartition
                    | Refused::ShortOfDisk
                    | Refused::RpoLimit
                    | Refused::NoQuorum
                    | Refused::Moving(_)
                    | Refused::Broken(_) => {
                        self.report_unexpected(format!("node {} answered: {refused}", self.node));
                        return CallResult::Unknown;
                    }
                },
            }
            let pause = self.random.between(5, 60);
            rt::sleep(Duration::from_millis(pause)).await;
        }
    }
}

fn decode_item(item: LazyItem) -> Item {
    item.into_item().expect("a record with the right checksum holds an item")
}
