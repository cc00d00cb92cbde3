//! Reports to the nodes what the absences of regions do to the router's traffic. See `docs/internals/outages.md`.
//!
//! This module does the I/O, and `tracker` makes the decisions. It saves the observations in a file of their own, so
//! that no routing decision waits for them.
//!
//! Tested by `tests.rs`, and with real nodes by `tests/operations/drills/test_outage_records.py`.

mod activity;
mod file;
mod impact;
mod lost_routers;
#[cfg(test)]
mod tests;
mod tracker;
mod watch;

use crate::Shared;
use crate::nodes::node_admin::NodeAdmin;
use file::ObservationFile;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use meridian_admin::outages::messages::{HeardRouters, PostedObservation};
use meridian_admin::{Body, calls};
use meridian_config::Address;
use meridian_control::outages::Observation;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tracker::Tracker;
use watch::RegionFacts;

const TICK: Duration = Duration::from_millis(250);
/// Each node gets a heartbeat in one of this many ticks. The nodes take turns, so that together they know more precisely
/// when a router stopped.
const HEARTBEAT_TICKS: usize = 4;
/// The timeouts of the posts, in addition to the injected latency.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The outcome of a post or a save. Errors are not logged, because the probes report a node that is down.
enum Outcome {
    Heard { sent_ms: u64, routers: HeardRouters },
    Unheard { address: String },
    Observed { id: String, version: u64, is_stored: bool },
    Saved,
}

struct Reporter {
    shared: Arc<Shared>,
    tracker: Tracker,
    file: Option<ObservationFile>,
    has_unsaved_changes: bool,
    is_saving: bool,
    ticks: usize,
    observations_posted: usize,
    clients: BTreeMap<String, Arc<NodeAdmin>>,
    posts: FuturesUnordered<BoxFuture<'static, Outcome>>,
}

pub(crate) async fn report(shared: Arc<Shared>) {
    let state_file = shared.config.state_file.as_deref().filter(|_| shared.simulation.is_none());
    let file = state_file.map(ObservationFile::beside);
    let saved = match file.clone() {
        Some(file) => meridian_runtime::blocking(move || file.read()).await,
        None => Vec::new(),
    };
    let mut reporter = Reporter {
        shared,
        tracker: Tracker::new(saved),
        file,
        has_unsaved_changes: false,
        is_saving: false,
        ticks: 0,
        observations_posted: 0,
        clients: BTreeMap::new(),
        posts: FuturesUnordered::new(),
    };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            Some(outcome) = reporter.posts.next() => reporter.record(outcome),
            _ = ticks.tick() => reporter.tick(),
        }
    }
}

impl Reporter {
    fn tick(&mut self) {
        let shared = Arc::clone(&self.shared);
        if !shared.records_outages.load(Ordering::Relaxed) {
            return;
        }
        let traffic = shared.traffic_snapshot();
        let regions = region_facts(&shared, traffic.started_ms);
        let tables_of = |region: &str| {
            shared.position(region).map(|index| shared.tables().names(index)).unwrap_or_default()
        };
        self.has_unsaved_changes |= self.tracker.update(&regions, &traffic, tables_of);
        if self.has_unsaved_changes && !self.is_saving {
            self.save();
        }
        self.ticks += 1;
        if let Some(heartbeat) = self.tracker.heartbeat(&traffic) {
            let request = calls::post_heartbeat(&heartbeat).request;
            self.post_heartbeats(Arc::new(request), traffic.now_ms);
        }
        for observation in self.tracker.take_due(traffic.now_ms) {
            self.post_observation(PostedObservation { now_ms: traffic.now_ms, observation });
        }
    }

    /// Writes the file on another thread, so that a slow disk stops neither the probes nor the requests.
    fn save(&mut self) {
        self.has_unsaved_changes = false;
        let Some(file) = self.file.clone() else { return };
        self.is_saving = true;
        let observations = self.tracker.published();
        let save = meridian_runtime::blocking(move || file.write(&observations));
        self.posts.push(save.map(|()| Outcome::Saved).boxed());
    }

    fn post_heartbeats(&mut self, request: Arc<calls::RawCall>, sent_ms: u64) {
        let shared = &self.shared;
        let regions = 0..shared.config.regions.len();
        let addresses = Vec::from_iter(regions.flat_map(|index| shared.admin_endpoints(index)));
        self.clients.retain(|known, _| addresses.iter().any(|address| address.as_str() == known));
        let timeout = HEARTBEAT_TIMEOUT + shared.config.latency;
        for address in addresses.iter().skip(self.ticks % HEARTBEAT_TICKS).step_by(HEARTBEAT_TICKS)
        {
            let new = || Arc::new(NodeAdmin::new(shared, address, timeout));
            let address = address.to_string();
            let client = Arc::clone(self.clients.entry(address.clone()).or_insert_with(new));
            let request = Arc::clone(&request);
            let post = async move {
                let response = client.send(&request).await.ok();
                match response.and_then(|response| HeardRouters::from_json(&response).ok()) {
                    Some(routers) => Outcome::Heard { sent_ms, routers },
                    None => Outcome::Unheard { address },
                }
            };
            self.posts.push(post.boxed());
        }
    }

    /// Posts to the nodes of the responding regions in turn, because any of them may lack a majority of the global group.
    fn post_observation(&mut self, posted: PostedObservation) {
        let shared = &self.shared;
        let regions = (0..shared.config.regions.len()).filter(|it| shared.has_healthy_node(*it));
        let addresses: Vec<Address> = regions.flat_map(|it| shared.admin_endpoints(it)).collect();
        self.observations_posted += 1;
        let address = addresses.get(self.observations_posted % addresses.len().max(1));
        let timeout = OBSERVATION_TIMEOUT + shared.config.latency;
        let client = address.map(|address| NodeAdmin::new(shared, address, timeout));
        let request = calls::post_observation(&posted).request;
        let Observation { id, version, .. } = posted.observation;
        let post = async move {
            let is_stored = match client {
                Some(client) => client.send(&request).await.is_ok(),
                None => false,
            };
            Outcome::Observed { id, version, is_stored }
        };
        self.posts.push(post.boxed());
    }

    fn record(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Saved => self.is_saving = false,
            Outcome::Heard { sent_ms, routers } => self.tracker.record_heard(sent_ms, &routers),
            // The next attempt uses the certificates that are current then.
            Outcome::Unheard { address } => drop(self.clients.remove(&address)),
            Outcome::Observed { id, version, is_stored } => {
                self.tracker.record_posted(&id, version, is_stored);
            }
        }
    }
}

/// The facts about each region whose record the router has read. `started_ms` is the time from which its uptime counts.
fn region_facts(shared: &Shared, started_ms: u64) -> Vec<RegionFacts> {
    let removed = shared.removed().clone();
    let now = shared.uptime();
    let selector = shared.selector();
    let abandoned = selector.abandoned_regions();
    let facts = |index: usize| {
        let summary = selector.summary(index, now);
        let name = shared.name(index);
        let reason = abandoned.iter().find(|it| it.region == name).and_then(|it| it.reason.clone());
        Some(RegionFacts {
            name: name.to_owned(),
            record: summary.record?,
            responds: summary.is_healthy,
            last_response_ms: summary.last_response.map(|at| started_ms + at.as_millis() as u64),
            // A region that the traffic only passed over has had no outage.
            departure: reason.filter(|reason| reason != "skipped"),
            is_removed: removed.contains(&index),
        })
    };
    (0..shared.config.regions.len()).filter_map(facts).collect()
}
