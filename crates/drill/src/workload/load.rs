//! Open-loop load through one endpoint, recorded call by call.
//!
//! Each client begins its calls at fixed times, regardless of earlier calls, and writes and reads
//! in turn. Latency counts from the intended start. A call that gets no place in its client's
//! [pool](ConnectionPool) has failed.
//!
//! # Invariants
//!
//! - Every write has a unique value, even across the trials of a drill.
//! - No call is repeated. A throttled call has failed, and does not delay later calls.
//!
//! Tested below against a scripted endpoint. The evaluation of the records is tested by `rpo_rto/tests.rs`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::workload::connection_pool::ConnectionPool;
use crate::workload::items::{self, Call};
use crate::workload::pacer::Pacer;
use crate::workload::record::{
    CallStatus, Clock, ItemRequest, Key, Nanos, PendingCall, Record, ReportedContent, Write,
};
use meridian_client::dynamo::Client;

/// Hot keys of each client.
const HOT_SLOTS: u16 = 4;
/// Keys that a client remembers to read again.
const RECENT_KEYS_MAX: usize = 64;

/// The default of `--p99-limit`.
pub const LATENCY_LIMIT: Duration = Duration::from_millis(500);

/// Time between two attempts of [`retry`].
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Which keys the load touches.
#[derive(Debug, Clone, Copy)]
pub enum Mix {
    /// Each client writes its own keys. Most are written once, and a few hot keys repeatedly.
    OwnKeys {
        /// The percentage of writes that go to hot keys.
        hot_percent: u8,
    },
    /// All clients write and read the same keys.
    Pool {
        keys: u32,
        /// The percentage of writes that are conditional.
        conditional_percent: u8,
    },
    /// All clients write, delete and read the same keys, without conditions.
    PoolWithDeletes {
        keys: u32,
        /// The percentage of writes that are deletes.
        delete_percent: u8,
    },
}

/// The parameters of a load.
#[derive(Debug, Clone)]
pub struct Profile {
    pub table: String,
    /// The rate of writes per second, which is also the rate of reads.
    pub rate: f64,
    /// Clients that share the rate.
    pub clients: u16,
    /// Padding of each item, in bytes.
    pub item_bytes: usize,
    pub mix: Mix,
    /// Names of the regions, in the order of the cluster file; see [`Record::region`].
    pub regions: Vec<String>,
}

/// The client state that persists between trials: the sequence numbers, and the last known content of each pool key.
pub struct Writers {
    next: Vec<AtomicU32>,
    pool: Vec<Mutex<Option<Write>>>,
}

impl Writers {
    /// Creates the state for the given numbers of clients and pool keys.
    pub fn new(clients: u16, pool_keys: u32) -> Writers {
        Writers {
            next: (0..clients).map(|_| AtomicU32::new(1)).collect(),
            pool: (0..pool_keys).map(|_| Mutex::new(None)).collect(),
        }
    }

    /// The next write of a client.
    pub fn next(&self, client: u16) -> Write {
        let sequence = self.next[usize::from(client)].fetch_add(1, Ordering::Relaxed);
        Write { client, sequence }
    }

    fn last_known_content(&self, key: Key) -> Option<Write> {
        self.slot(key).and_then(|slot| *slot.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records the content of a pool key, which later conditional writes will expect.
    pub fn record_content(&self, key: Key, content: Option<Write>) {
        if let Some(slot) = self.slot(key) {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = content;
        }
    }

    fn slot(&self, key: Key) -> Option<&Mutex<Option<Write>>> {
        match key {
            Key::Pool(number) => self.pool.get(usize::try_from(number).ok()?),
            Key::Cold(_) | Key::Hot { .. } => None,
        }
    }
}

type Records = Arc<Mutex<Vec<Record>>>;

/// A running load.
pub struct Load {
    records: Vec<Records>,
    stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

impl Load {
    pub fn start(
        clock: Clock,
        profile: &Profile,
        url: &str,
        writers: &Arc<Writers>,
        seed: u64,
    ) -> anyhow::Result<Load> {
        Load::start_with(clock, profile, LATENCY_LIMIT, || Client::new(url), writers, seed)
    }

    /// Like [`Load::start`], with the caller's clients. Their pools suffice for latencies up to `latency_limit`.
    pub fn start_with(
        clock: Clock,
        profile: &Profile,
        latency_limit: Duration,
        new_client: impl Fn() -> anyhow::Result<Client>,
        writers: &Arc<Writers>,
        seed: u64,
    ) -> anyhow::Result<Load> {
        let (stop, stopped) = watch::channel(false);
        let mut clients = JoinSet::new();
        let mut records = Vec::new();
        // The rate applies to writes and to reads.
        let pacer = Pacer::new(clock, 2.0 * profile.rate);
        let client_calls_per_s = 2.0 * profile.rate / f64::from(profile.clients);
        for number in 0..profile.clients {
            let client_records = Records::default();
            records.push(client_records.clone());
            let client = LoadClient {
                number,
                clock,
                profile: profile.clone(),
                dynamo: new_client()?,
                pool: ConnectionPool::new(client_calls_per_s, latency_limit),
                writers: writers.clone(),
                records: client_records,
                recent: Mutex::default(),
            };
            let random = StdRng::seed_from_u64(seed ^ u64::from(number));
            clients.spawn(client.run(
                pacer.share(number, profile.clients),
                random,
                stopped.clone(),
            ));
        }
        Ok(Load { records, stop, clients })
    }

    /// All calls that have ended so far.
    pub fn records(&self) -> Vec<Record> {
        let mut all = Vec::new();
        for records in &self.records {
            all.extend_from_slice(&records.lock().unwrap_or_else(PoisonError::into_inner));
        }
        all
    }

    /// The calls that have ended at or after `from`.
    pub fn ended_since(&self, from: Nanos) -> Vec<Record> {
        let mut all = Vec::new();
        for records in &self.records {
            let records = records.lock().unwrap_or_else(PoisonError::into_inner);
            all.extend(records.iter().rev().take_while(|record| record.ended >= from));
        }
        all
    }

    /// Stops starting calls.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Stops starting calls, waits for those in flight, and returns all records.
    pub async fn finish(mut self) -> Vec<Record> {
        self.stop();
        while self.clients.join_next().await.is_some() {}
        self.records()
    }
}

struct LoadClient {
    number: u16,
    clock: Clock,
    profile: Profile,
    dynamo: Client,
    pool: ConnectionPool,
    writers: Arc<Writers>,
    records: Records,
    /// Keys that this client wrote lately.
    recent: Mutex<VecDeque<Key>>,
}

impl LoadClient {
    async fn run(self, mut pacer: Pacer, mut random: StdRng, mut stopped: watch::Receiver<bool>) {
        let client = Arc::new(self);
        let mut calls = JoinSet::new();
        for is_write in [true, false].into_iter().cycle() {
            let intended = tokio::select! {
            intended = pacer.tick() => intended,
            _ = stopped.wait_for(|stopped| *stopped) => break,
            };
            let (key, request) = client.next_call(is_write, &mut random);
            calls.spawn(client.clone().perform(key, request, intended));
            while calls.try_join_next().is_some() {}
        }
        while calls.join_next().await.is_some() {}
    }

    fn next_call(&self, is_write: bool, random: &mut StdRng) -> (Key, ItemRequest) {
        match (self.profile.mix, is_write) {
            (Mix::OwnKeys { hot_percent }, true) => {
                let new = self.writers.next(self.number);
                let hot = random.random_range(0..100) < hot_percent;
                let slot = u16::try_from(new.sequence % u32::from(HOT_SLOTS)).unwrap_or(0);
                let own = Key::Hot { client: self.number, slot };
                (if hot { own } else { Key::Cold(new) }, ItemRequest::Put(new))
            }
            (Mix::OwnKeys { .. }, false) => (self.recent_key(random), ItemRequest::Get),
            (Mix::Pool { keys, .. } | Mix::PoolWithDeletes { keys, .. }, false) => {
                (Key::Pool(random.random_range(0..keys.max(1))), ItemRequest::Get)
            }
            (Mix::Pool { keys, conditional_percent }, true) => {
                let key = Key::Pool(random.random_range(0..keys.max(1)));
                let new = self.writers.next(self.number);
                if random.random_range(0..100) < conditional_percent {
                    (
                        key,
                        ItemRequest::PutIf { expected: self.writers.last_known_content(key), new },
                    )
                } else {
                    (key, ItemRequest::Put(new))
                }
            }
            (Mix::PoolWithDeletes { keys, delete_percent }, true) => {
                let key = Key::Pool(random.random_range(0..keys.max(1)));
                if random.random_range(0..100) < delete_percent {
                    (key, ItemRequest::Delete)
                } else {
                    (key, ItemRequest::Put(self.writers.next(self.number)))
                }
            }
        }
    }

    fn recent_key(&self, random: &mut StdRng) -> Key {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        match recent.len() {
            0 => Key::Hot { client: self.number, slot: 0 },
            count => recent[random.random_range(0..count)],
        }
    }

    async fn perform(self: Arc<Self>, key: Key, request: ItemRequest, intended: Nanos) {
        let place = self.pool.place(self.clock.instant(intended).into()).await;
        let pending =
            PendingCall { client: self.number, key, request, intended, started: self.clock.now() };
        let call = Call { table: &self.profile.table, key, item_bytes: self.profile.item_bytes };
        let result = match place {
            Some(_) => items::perform(&self.dynamo, &call, request, &self.profile.regions).await,
            None => CallStatus::Failed.into(),
        };
        let record = pending.complete(result, self.clock.now());
        self.update_known_content(&record);
        self.records.lock().unwrap_or_else(PoisonError::into_inner).push(record);
    }

    fn update_known_content(&self, record: &Record) {
        match (record.status, record.request, record.seen) {
            (CallStatus::Ok, ItemRequest::Put(new) | ItemRequest::PutIf { new, .. }, _) => {
                self.writers.record_content(record.key, Some(new));
                let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
                recent.push_back(record.key);
                if recent.len() > RECENT_KEYS_MAX {
                    recent.pop_front();
                }
            }
            (CallStatus::Ok | CallStatus::Refused, _, ReportedContent::Content(content)) => {
                self.writers.record_content(record.key, content);
            }
            (
                CallStatus::Ok | CallStatus::Refused | CallStatus::Failed | CallStatus::Unknown,
                ..,
            ) => {}
        }
    }
}

/// Polls `check` every few milliseconds until it is true. Returns false if the timeout expires first.
pub async fn eventually(timeout: Duration, mut check: impl AsyncFnMut() -> bool) -> bool {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        if check().await {
            return true;
        }
        if tokio::time::Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Repeats `attempt` until it succeeds or `timeout` has passed; then returns its last error.
pub async fn retry<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        match attempt().await {
            Err(_) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(RETRY_BACKOFF).await
            }
            ended => return ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::scripted::{Script, serve};
    use crate::workload::connection_pool::{PLACE_TIMEOUT, pool_size};
    use crate::workload::record::nanos;

    fn profile(mix: Mix) -> Profile {
        Profile {
            table: "t".into(),
            rate: 200.0,
            clients: 4,
            item_bytes: 10,
            mix,
            regions: Vec::new(),
        }
    }

    async fn records(mix: Mix, script: Script, calls: usize) -> Vec<Record> {
        let url = serve(script).await;
        let writers = Arc::new(Writers::new(4, 8));
        let load = Load::start(Clock::start(), &profile(mix), &url, &writers, 1).unwrap();
        let enough = eventually(Duration::from_secs(20), async || load.records().len() >= calls);
        assert!(enough.await, "{} calls", load.records().len());
        load.finish().await
    }

    #[tokio::test]
    async fn every_write_has_a_value_of_its_own() {
        let records = records(Mix::OwnKeys { hot_percent: 30 }, Script::InMemoryStore, 200).await;
        let mut writes: Vec<Write> = records.iter().filter_map(Record::write).collect();
        let all = writes.len();
        assert!(all >= 90);
        writes.sort_unstable();
        writes.dedup();
        assert_eq!(writes.len(), all);
        // On a busy machine a call can time out or find the pool full, but none fails sooner.
        let timed_out = |one: &Record| one.latency() >= nanos(PLACE_TIMEOUT);
        assert!(records.iter().all(|one| one.status == CallStatus::Ok || timed_out(one)));
        assert!(records.iter().all(|one| one.started >= one.intended));
    }

    #[tokio::test]
    async fn a_silent_endpoint_does_not_slow_the_schedule() {
        let records = records(Mix::OwnKeys { hot_percent: 0 }, Script::Silent, 100).await;
        // On a busy machine a call can time out before it is sent.
        assert!(records.iter().all(|one| !one.is_served()));
        assert!(records.iter().any(|one| one.status == CallStatus::Unknown));
        let mut intended: Vec<Nanos> = records.iter().map(|one| one.intended).collect();
        intended.sort_unstable();
        // 400 calls a second: a hundred of them span a quarter of a second although none answered.
        assert!(intended[99] - intended[0] < 300_000_000);
    }

    #[tokio::test]
    async fn a_stall_fills_the_pool_and_the_other_calls_fail() {
        let records = records(Mix::OwnKeys { hot_percent: 0 }, Script::Silent, 600).await;
        let mut sent = records.clone();
        sent.retain(|call| call.client == 0 && call.status == CallStatus::Unknown);
        for call in &sent {
            let is_in_flight =
                |other: &&Record| (other.started..other.ended).contains(&call.started);
            let in_flight = sent.iter().filter(is_in_flight).count();
            assert!(in_flight <= pool_size(100.0, LATENCY_LIMIT), "{in_flight}");
        }
        let failed =
            Vec::from_iter(records.iter().filter(|call| call.status == CallStatus::Failed));
        assert!(!failed.is_empty());
        assert!(failed.iter().all(|call| call.latency() >= nanos(PLACE_TIMEOUT)));
    }

    #[tokio::test]
    async fn a_pool_is_read_and_written_with_conditions() {
        let mix = Mix::Pool { keys: 8, conditional_percent: 50 };
        let records = records(mix, Script::InMemoryStore, 300).await;
        let conditional = |one: &&Record| matches!(one.request, ItemRequest::PutIf { .. });
        assert!(records.iter().filter(conditional).any(|one| one.status == CallStatus::Ok));
        let mut keys = std::collections::BTreeMap::new();
        for record in &records {
            keys.entry(record.key).or_insert((None, Vec::new())).1.push(record.operation());
        }
        assert_eq!(meridian_checker::check_keys(&keys), std::collections::BTreeMap::new());
    }
}
