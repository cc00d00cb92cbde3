//! Polls the cluster while someone is looking, with the credentials of the latest viewer.
//!
//! # Invariants
//!
//! - Each source is polled by a task of its own, so one that hangs delays no other.
//! - A source that is slow to respond is polled less often.
//!
//! Tested by `tests/console`.

pub mod health;
pub mod history;
pub mod partition_load;
mod poll;
pub mod rates;
pub mod snapshot;

use crate::access::credentials::Credentials;
use crate::options::Source;
use history::History;
use meridian_admin::members;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::url::is_confidential;
use partition_load::PartitionLoads;
use snapshot::{Poll, Snapshot};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The backoff after a successful poll, as a multiple of the time that it took.
const BACKOFF_FACTOR: u32 = 4;
/// Polling stops this long after the last page view.
const IDLE_AFTER: Duration = Duration::from_secs(8);
/// How long the first page after a pause waits for current data.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_millis(300);
const FIRST_POLL_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Members,
    Node(u64),
    Region(String),
    Router(String),
}

struct State {
    snapshot: Snapshot,
    history: History,
    /// The latest viewer and the time of its request; none while polling is paused.
    viewer: Option<(Arc<Credentials>, Instant)>,
    /// When each target may be polled again; none while it is being polled.
    due: BTreeMap<Target, Option<Instant>>,
}

pub struct Monitor {
    source: Source,
    state: Mutex<State>,
    viewed: Notify,
    unauthenticated: Credentials,
    pub partition_loads: PartitionLoads,
}

impl Monitor {
    pub fn new(source: Source, routers: &[String]) -> anyhow::Result<Monitor> {
        let mut snapshot = Snapshot::of(Arc::new(source.read()?));
        let routers = snapshot.cluster.router_admin.iter().chain(routers);
        snapshot.routers = routers.map(|url| (url.clone(), Default::default())).collect();
        let state =
            State { snapshot, history: History::default(), viewer: None, due: BTreeMap::new() };
        Ok(Monitor {
            source,
            state: Mutex::new(state),
            viewed: Notify::new(),
            unauthenticated: Credentials::default(),
            partition_loads: PartitionLoads::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.state().snapshot.cluster)
    }

    pub fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&self.state().history)
    }

    /// Starts or continues polling. The credentials must have the permission `read`.
    pub async fn view(&self, credentials: &Arc<Credentials>) -> Snapshot {
        let began = Instant::now();
        if self.state().viewer.replace((Arc::clone(credentials), began)).is_none() {
            self.viewed.notify_one();
            while began.elapsed() < FIRST_POLL_TIMEOUT && self.state().snapshot.is_pending() {
                tokio::time::sleep(FIRST_POLL_CHECK_INTERVAL).await;
            }
        }
        self.state().snapshot.clone()
    }

    pub async fn run(self: Arc<Self>) {
        loop {
            self.viewed.notified().await;
            let mut polls = JoinSet::new();
            let mut ticks = tokio::time::interval(INTERVAL);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let Some((credentials, targets)) = self.tick() else { break };
                for target in targets {
                    polls.spawn(Arc::clone(&self).poll(target, Arc::clone(&credentials)));
                }
                while polls.try_join_next().is_some() {}
            }
            polls.shutdown().await;
        }
    }

    /// Samples the history and returns the targets that are due, or pauses polling.
    fn tick(&self) -> Option<(Arc<Credentials>, Vec<Target>)> {
        let (State { snapshot, history, viewer, due }, now) = (&mut *self.state(), Instant::now());
        viewer.take_if(|(_, viewed)| viewed.elapsed() > IDLE_AFTER);
        let Some((credentials, _)) = viewer else {
            snapshot.nodes.values_mut().for_each(|node| node.poll = Poll::Pending);
            snapshot.regions.values_mut().for_each(|region| region.poll = Poll::Pending);
            snapshot.routers.values_mut().for_each(|router| router.poll = Poll::Pending);
            history.forget_states();
            due.clear();
            return None;
        };
        history.sample(snapshot, now);
        let mut targets = vec![Target::Members];
        targets.extend(snapshot.nodes.keys().copied().map(Target::Node));
        targets.extend(snapshot.regions.keys().cloned().map(Target::Region));
        targets.extend(snapshot.routers.keys().cloned().map(Target::Router));
        targets.retain(|target| due.get(target).is_none_or(|at| at.is_some_and(|at| at <= now)));
        due.extend(targets.iter().map(|target| (target.clone(), None)));
        Some((Arc::clone(credentials), targets))
    }

    async fn poll(self: Arc<Self>, target: Target, credentials: Arc<Credentials>) {
        let known = self.state().snapshot.clone();
        let began = Instant::now();
        let succeeded = match &target {
            Target::Members => {
                self.poll_members(&credentials).await;
                true
            }
            Target::Node(id) => {
                let (Ok(node), Some(previous)) = (known.cluster.node(*id), known.nodes.get(id))
                else {
                    self.state().due.remove(&target);
                    return;
                };
                let result = poll::node(&credentials.admin(&node.admin), previous).await;
                record(self.state().snapshot.nodes.get_mut(id), result)
            }
            Target::Region(name) => {
                let mut nodes: Vec<_> = known.nodes_of(name).iter().collect();
                nodes.retain(|node| known.is_ready(node.id) != Some(false));
                let urls: Vec<String> = nodes.iter().map(|node| node.admin.clone()).collect();
                let result = poll::region(&credentials, &urls).await;
                record(self.state().snapshot.regions.get_mut(name), result)
            }
            Target::Router(url) => {
                let Some(previous) = known.routers.get(url) else { return };
                // A router's metrics need no credentials, so it gets none.
                let result = poll::router(&self.unauthenticated.admin(url), previous).await;
                record(self.state().snapshot.routers.get_mut(url), result)
            }
        };
        let backoff = match target {
            Target::Members => INTERVAL_MAX,
            _ if succeeded => (began.elapsed() * BACKOFF_FACTOR).min(INTERVAL_MAX),
            _ => Duration::ZERO,
        };
        self.state().due.entry(target).and_modify(|due| *due = Some(Instant::now() + backoff));
    }

    async fn poll_members(&self, credentials: &Credentials) {
        // The file may be unreadable while it is being replaced.
        let Ok(file) = self.source.read() else { return };
        let client = |url: &str| credentials.new_admin_client(url, MEMBERS_TIMEOUT);
        let mut current = members::refreshed_by(file.clone(), client).await;
        for region in &mut current.regions {
            // The secret is not sent in clear text to an address that the file does not name.
            region.nodes.retain(|node| file.node(node.id).is_ok() || is_confidential(&node.admin));
        }
        current.regions.retain(|region| !region.nodes.is_empty());
        let cluster = if current.regions.is_empty() { file } else { current };
        self.state().snapshot.set_cluster(Arc::new(cluster));
    }
}

/// Returns whether the poll succeeded. The target may have left the cluster meanwhile.
fn record<T>(
    observed: Option<&mut snapshot::Observed<T>>,
    result: Result<T, poll::Failure>,
) -> bool {
    let succeeded = result.is_ok();
    // A viewer whose key has just been revoked must not make the cluster look down to the others.
    let is_denied = result.as_ref().is_err_and(|failure| failure.is_denied);
    if let Some(observed) = observed.filter(|observed| !is_denied || observed.current().is_none()) {
        observed.record(result.map_err(|failure| failure.message));
    }
    succeeded
}
