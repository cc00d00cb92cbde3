//! The monitor's tasks: open-loop requests through the router or load balancer, and reads that verify the writes.
//!
//! # Invariants
//!
//! - A region that does not respond delays only its own reader.
//! - Completion times are taken under the lock, so the detector gets requests in their order.
//!
//! Tested by `monitor/tests.rs`.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use meridian_client::cluster_file::Cluster;
use rand::RngExt as _;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::MonitorArgs;
use super::clients::Clients;
use super::connections::Connections;
use super::detector::{Detector, Outage};
use super::ledger::{Ledger, Query, Reader, Resolution};
use super::lock_file::LockFile;
use super::metrics::Metrics;
use super::moves::{Moves, SETTLING_TIME, Serving};
use crate::cluster::ingress::CONNECTION_AGE_MAX;
use crate::measure::lag::LagProbe;
use crate::measure::rpo_rto::{Contents, MS, RecoveryRule};
use crate::report::{Environment, ms};
use crate::workload::items::{self, Call};
use crate::workload::pacer::Pacer;
use crate::workload::record::{
    Clock, ItemRequest, Key, Nanos, PendingCall, ReportedContent, Write,
};
use meridian_client::dynamo::{CALL_TIMEOUT, Client, Operation, is_throttling};

/// Interval between a reader's rounds, and the timeout of a round.
const READ_PERIOD: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between markers of the lag probe.
const MARKER_PERIOD: Duration = Duration::from_millis(500);
/// Interval between surveys of versions and round trips.
const SURVEY_PERIOD: Duration = Duration::from_secs(300);
/// A request that is later than this shows that the monitor was paused; it is skipped.
const STALL_THRESHOLD: Nanos = 400 * MS;
/// A pause of this length causes a warning, because it can hide an outage.
const LONG_PAUSE: Nanos = 2000 * MS;
/// Timeout for deleting the keys at the end.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the deletion of keys continues after throttling.
const DELETE_BACKOFF: Duration = Duration::from_millis(250);
/// Writes of one BatchWriteItem; DynamoDB's limit.
const BATCH_WRITES_MAX: usize = 25;

struct State {
    ledger: Ledger,
    detector: Detector,
    environment: Environment,
}

struct Shared {
    clock: Clock,
    table: String,
    regions: Vec<String>,
    /// Whether the table has an RPO limit. The router may then resend writes, so only reads show that it has moved.
    is_bounded: bool,
    router: Connections,
    metrics: Metrics,
    state: Mutex<State>,
    /// Wakes the router's reader, which must see what clients find right after a failover.
    moved: Notify,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PollKind {
    Periodic,
    /// The monitor is stopping, so an open outage is reported although it has not ended.
    Final,
}

/// The changes since the previous poll.
pub(super) struct PollResult {
    pub(super) is_last: bool,
    pub(super) outage: Option<Outage>,
    /// T0 of the outage that is still open.
    pub(super) open_since: Option<Nanos>,
    /// The time since which a region is overdue that has not been found silent yet.
    pub(super) in_doubt_since: Option<Nanos>,
    /// The regions that do not respond now, by their index in the cluster file.
    pub(super) silent_regions: BTreeSet<usize>,
    pub(super) resolved: Vec<(Write, Resolution)>,
}

/// A running monitor.
pub(super) struct Canary {
    /// Distinguishes its keys and reports from those of other monitors.
    pub(super) id: u16,
    pub(super) clock: Clock,
    pub(super) metrics: Metrics,
    pub(super) lag: LagProbe,
    /// How often the traffic has moved to another region. It is set when the monitor stops.
    pub(super) moves: u64,
    shared: Arc<Shared>,
    stop: watch::Sender<Option<Nanos>>,
    sender: JoinHandle<()>,
    move_counter: JoinHandle<u64>,
    tasks: JoinSet<()>,
}

impl Canary {
    pub(super) fn start(
        cluster: &Cluster,
        clients: &Clients,
        ingress: Client,
        args: &MonitorArgs,
        metrics: Metrics,
    ) -> anyhow::Result<Canary> {
        let id = rand::rng().random();
        let clock = Clock::start();
        let rule = RecoveryRule {
            window: u64::try_from(args.window.as_nanos())?,
            latency_max: u64::try_from(args.p99_limit.as_nanos())?,
            calls: (2.0 * f64::from(args.rate) * args.window.as_secs_f64()) as usize,
        };
        let mut ledger = Ledger::new(id, cluster.regions.len());
        ledger.is_balanced = clients.routers.is_balanced();
        let shared = Arc::new(Shared {
            clock,
            table: args.table.clone(),
            is_bounded: args.consistency.limit().is_some(),
            regions: cluster.regions.iter().map(|region| region.name.clone()).collect(),
            router: Connections::new(ingress),
            metrics: metrics.clone(),
            state: Mutex::new(State {
                ledger,
                detector: Detector::new(rule),
                environment: Environment::default(),
            }),
            moved: Notify::new(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(shared.clone().read_router());
        let mut marker_readers = Vec::new();
        for (position, region) in cluster.regions.iter().enumerate() {
            let readers = clients.of_region(region, CALL_TIMEOUT)?.into_iter().map(Arc::new);
            tasks.spawn(shared.clone().read_region(position, readers.collect()));
            marker_readers.push(clients.of_region(region, CALL_TIMEOUT)?);
        }
        tasks.spawn(shared.clone().survey(cluster.clone()));
        tasks.spawn(clients.routers.clone().follow_health());
        let mut writer = clients.of_ingress(CALL_TIMEOUT)?;
        if clients.routers.is_balanced() {
            tasks.spawn(shared.router.clone().keep_renewing(clients.clone(), args.table.clone()));
            writer = writer.with_connection_age_max(CONNECTION_AGE_MAX);
        }
        let lag =
            LagProbe::start_with_id(clock, marker_readers, writer, &args.table, id, MARKER_PERIOD)?;
        let (stop, stopped) = watch::channel(None);
        let move_counter = tokio::spawn(shared.clone().count_moves(stopped.clone()));
        let sender = tokio::spawn(shared.clone().send(2.0 * f64::from(args.rate), stopped));
        Ok(Canary { id, clock, metrics, lag, moves: 0, shared, stop, sender, move_counter, tasks })
    }

    /// The cluster as it was last surveyed outside an outage.
    pub(super) fn environment(&self) -> Environment {
        self.shared.lock().environment.clone()
    }

    /// Whether any write has been acknowledged.
    pub(super) fn has_written(&self) -> bool {
        self.shared.lock().ledger.last_acknowledged.is_some()
    }

    /// Updates the gauges and returns the changes since the previous poll.
    pub(super) fn poll(&self, kind: PollKind) -> PollResult {
        let is_last = kind == PollKind::Final;
        for (region, lag) in self.shared.regions.iter().zip(self.lag.current()) {
            self.metrics.set_for_region(
                "meridian_monitor_replication_lag_ms",
                region,
                lag.map_or(f64::NAN, ms),
            );
        }
        let mut state = self.shared.lock();
        let now = self.stop.borrow().unwrap_or_else(|| self.clock.now());
        let outage = state.detector.poll(now, is_last);
        let open_since = state.detector.open.as_ref().map(|open| open.t0);
        self.metrics.set("meridian_monitor_available", f64::from(!state.detector.is_silent(now)));
        self.metrics.set("meridian_monitor_outage_open", f64::from(open_since.is_some()));
        self.metrics.set("meridian_monitor_stranded_writes", state.ledger.missing_count() as f64);
        PollResult {
            is_last,
            outage,
            open_since,
            in_doubt_since: state.detector.in_doubt_since(now),
            silent_regions: state.detector.silent_regions(),
            resolved: std::mem::take(&mut state.ledger.resolved),
        }
    }

    /// Stops sending, and waits for the requests in flight and for a last check of the writes.
    pub(super) async fn stop(&mut self) {
        self.stop.send_replace(Some(self.clock.now()));
        self.lag.stop();
        // A panic of the task has been printed, and the reports are still worth writing.
        let _ = (&mut self.sender).await;
        self.shared.verify_writes(Reader::Router, &self.shared.router.client()).await;
        self.moves = (&mut self.move_counter).await.unwrap_or_default();
        self.tasks.abort_all();
    }

    /// Removes this monitor's items, so that restarts do not grow the table.
    pub(super) async fn delete_keys(&self) {
        let keys = self.shared.lock().ledger.disposable_keys();
        let keys = keys.iter().map(Key::to_string).chain([self.lag.key.clone()]);
        self.try_deleting("this monitor's items", self.delete(keys.collect())).await;
    }

    /// Removes the items of monitors that were killed, and then their files.
    pub(super) async fn delete_abandoned(&self, files: Vec<LockFile>) {
        if files.is_empty() {
            return;
        }
        let is_abandoned = |key: &Key| matches!(key, Key::Hot { client, .. } if files.iter().any(|file| file.id == *client));
        let marker = self.lag.key.trim_end_matches(char::is_numeric);
        let delete = async {
            let items = items::scan(&self.shared.router.client(), &self.shared.table).await?;
            let keys = items.into_keys().filter(is_abandoned).map(|key| key.to_string());
            let markers = files.iter().map(|file| format!("{marker}{}", file.id));
            self.delete(keys.chain(markers).collect()).await
        };
        if self.try_deleting("the items of killed monitors", delete).await {
            files.into_iter().for_each(LockFile::remove);
        }
    }

    /// Warns and returns false if `delete` fails or takes too long.
    async fn try_deleting(
        &self,
        what: &str,
        delete: impl Future<Output = anyhow::Result<()>>,
    ) -> bool {
        let result = timeout(DELETE_TIMEOUT, delete).await.unwrap_or_else(|late| Err(late.into()));
        if let Err(error) = &result {
            meridian_client::stderr::line(format!(
                "warning: {what} remain in table {}: {error:#}",
                self.shared.table
            ));
        }
        result.is_ok()
    }

    async fn delete(&self, keys: Vec<String>) -> anyhow::Result<()> {
        let request = |key| json!({ "DeleteRequest": { "Key": { "pk": { "S": key } } } });
        for batch in keys.chunks(BATCH_WRITES_MAX) {
            let batch: Vec<Value> = batch.iter().map(request).collect();
            let mut rest = json!({ &self.shared.table: batch });
            loop {
                let request = json!({ "RequestItems": rest });
                let client = self.shared.router.client();
                let outcome = client.call(Operation::BatchWriteItem, &request).await;
                if !outcome.error_code().is_some_and(is_throttling) {
                    rest = outcome.checked(Operation::BatchWriteItem)?["UnprocessedItems"].clone();
                }
                if rest.as_object().is_none_or(|tables| tables.is_empty()) {
                    break;
                }
                sleep(DELETE_BACKOFF).await;
            }
        }
        Ok(())
    }
}

impl State {
    /// Returns true if the read has found writes missing.
    fn record_read(&mut self, query: &Query, found: Option<&Contents>, now: Nanos) -> bool {
        let in_outage = self.detector.open.is_some();
        let untracked = self.ledger.untracked;
        let missing = self.ledger.record_read(query, found, now, in_outage);
        if missing.writes.is_empty() {
            return false;
        }
        self.detector.record_missing(missing, untracked, now);
        true
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Alternates between writes and reads at a fixed rate, without waiting for earlier requests.
    async fn send(
        self: Arc<Self>,
        requests_per_s: f64,
        mut stopped: watch::Receiver<Option<Nanos>>,
    ) {
        let mut requests = JoinSet::new();
        let mut pacer = Pacer::new(self.clock, requests_per_s);
        for number in 0u64.. {
            let is_write = number % 2 == 0;
            let mut intended = tokio::select! {
                intended = pacer.tick() => intended,
                // Even the shortest run sends a write.
                _ = stopped.changed(), if number > 0 => break,
            };
            let mut state = self.lock();
            let now = self.clock.now();
            if now > intended + LONG_PAUSE {
                meridian_client::stderr::line(format!(
                    "warning: the monitor itself was paused for {:.0} ms, and measured nothing in that time",
                    ms(now - intended)
                ));
            }
            if now > intended + STALL_THRESHOLD {
                state.ledger.begin_epoch();
                state.detector.record_pause(intended, now);
                pacer.restart(now);
                intended = now;
            }
            state.detector.record_sent(now);
            if is_write {
                let (key, write) = state.ledger.next_write();
                requests.spawn(self.clone().perform(key, ItemRequest::Put(write), intended, None));
            } else {
                let check = state.ledger.spot_check();
                let any_key = state.ledger.key((intended / pacer.period() / 2 % 16) as u16);
                let key = check.as_ref().and_then(|it| it.keys.first().copied()).unwrap_or(any_key);
                requests.spawn(self.clone().perform(key, ItemRequest::Get, intended, check));
            }
            while requests.try_join_next().is_some() {}
        }
        requests.join_all().await;
    }

    /// `check` is the query that a read also serves.
    async fn perform(
        self: Arc<Self>,
        key: Key,
        request: ItemRequest,
        intended: Nanos,
        check: Option<Query>,
    ) {
        let pending = PendingCall { client: 0, key, request, intended, started: self.clock.now() };
        let call = Call { table: &self.table, key, item_bytes: 0 };
        let result = items::perform(&self.router.client(), &call, request, &self.regions).await;
        let mut state = self.lock();
        let mut record = pending.complete(result, self.clock.now());
        self.metrics.request(&record);
        state.ledger.record_completion(&record);
        if self.is_bounded && record.write().is_some() {
            if record.region != state.detector.region() {
                state.ledger.record_resend(&record);
            }
            record.region = None;
        }
        if state.detector.record_completion(&record) {
            state.ledger.begin_epoch();
            self.moved.notify_one();
        }
        if let Some(query) = check
            && let ReportedContent::Content(content) = record.seen
            && state.record_read(&query, Some(&Contents::from([(key, content)])), record.ended)
        {
            self.moved.notify_one();
        }
    }

    /// Reports each change of the serving region until the monitor stops, and returns their number.
    async fn count_moves(self: Arc<Self>, mut stopped: watch::Receiver<Option<Nanos>>) -> u64 {
        let mut moves = Moves::default();
        let mut serving = Serving::Unsettled;
        loop {
            let is_last = timeout(serving.period(), stopped.changed()).await.is_ok();
            serving = self.serving(is_last);
            let client = self.router.client();
            if let Some(sentence) = moves.sample(&serving, &client, &self.table).await {
                let date = humantime::format_rfc3339_seconds(SystemTime::now());
                meridian_client::stderr::line(format!("move {date}: {sentence}"));
                self.metrics.add("meridian_monitor_moves_total", 1);
            }
            if is_last {
                return moves.count;
            }
        }
    }

    /// The last sample does not wait for a move to settle.
    fn serving(&self, is_last: bool) -> Serving<'_> {
        let mut state = self.lock();
        let has_settled = is_last || state.detector.has_settled(self.clock.now(), SETTLING_TIME);
        match state.detector.region() {
            Some(index) if has_settled => Serving::Region(&self.regions[usize::from(index)]),
            None if state.ledger.last_acknowledged.is_some() => Serving::Unnamed,
            Some(_) | None => Serving::Unsettled,
        }
    }

    async fn read_router(self: Arc<Self>) {
        loop {
            self.verify_writes(Reader::Router, &self.router.client()).await;
            // The end of the period and a move both begin the next round.
            let _ = timeout(READ_PERIOD, self.moved.notified()).await;
        }
    }

    /// Reads through one of the region's clients, and changes to the next when it fails.
    async fn read_region(self: Arc<Self>, position: usize, clients: Vec<Arc<Client>>) {
        let mut failures = 0;
        for client in clients.iter().cycle() {
            loop {
                let has_responded = self.verify_writes(Reader::Region(position), client).await;
                let now = self.clock.now();
                if has_responded {
                    failures = 0;
                    self.lock().detector.record_region_response(position, now);
                } else {
                    failures += 1;
                    self.lock().detector.record_region_failure(position, clients.len(), now);
                }
                let up = f64::from(failures < clients.len());
                self.metrics.set_for_region(
                    "meridian_monitor_region_up",
                    &self.regions[position],
                    up,
                );
                sleep(READ_PERIOD).await;
                if !has_responded {
                    break;
                }
            }
        }
    }

    /// Checks the writes that this reader has yet to see; true if the endpoint responded.
    async fn verify_writes(&self, reader: Reader, client: &Arc<Client>) -> bool {
        let began = self.clock.now();
        let query = self.lock().ledger.query(reader);
        let found = timeout(READ_TIMEOUT, items::read(client, &self.table, &query.keys)).await;
        let found = found.ok().and_then(Result::ok);
        let mut state = self.lock();
        state.record_read(&query, found.as_ref(), self.clock.now());
        if reader == Reader::Router && found.is_some() {
            state.detector.record_verification(began);
        }
        found.is_some()
    }

    async fn survey(self: Arc<Self>, cluster: Cluster) {
        for number in 0u64.. {
            let environment = Environment::survey(&cluster).await;
            if number == 0 || self.lock().detector.open.is_none() {
                self.lock().environment = environment;
            }
            sleep(SURVEY_PERIOD).await;
        }
    }
}
