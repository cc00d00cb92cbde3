//! Polls the cluster and records its history: every second while a page is open, and every 15 s otherwise.
//!
//! # Invariants
//!
//! - Each source is polled by a task of its own, so one that hangs delays no other.
//! - A source that is slow to respond is polled less often.
//! - A viewer's credentials are used only while that viewer has a page open. Otherwise the console uses its own
//!   credentials, or polls only the routes that need none.
//! - No poll needs more than the permission `read`, and none wakes a partition.
//!
//! Tested by `tests/console`.

pub mod health;
pub mod history;
mod own_access;
pub mod partition_load;
pub mod poll;
pub mod rates;
pub mod snapshot;
mod traffic;

use crate::access::credentials::Credentials;
use crate::access::probes::{self, Permission};
use crate::options::Source;
use history::History;
use meridian_admin::members;
use meridian_admin::types::Readiness;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::url::is_confidential;
use own_access::OwnAccess;
use partition_load::PartitionLoads;
use snapshot::{Observed, Poll, Snapshot};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The backoff after a successful poll, as a multiple of the time that it took.
const BACKOFF_FACTOR: u32 = 4;
/// The interval and the backoff while no page is open.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(15);
const BACKGROUND_BACKOFF_MAX: Duration = Duration::from_secs(45);
const BACKGROUND_BACKOFF_FACTOR: u32 = 20;
/// How long a sample waits for the polls of a background round, or for the first polls after a page is opened.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(6);
/// Polling slows down this long after the last page view.
const IDLE_AFTER: Duration = Duration::from_secs(8);
/// How long the first page after a pause waits for current data.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_millis(300);
const FIRST_POLL_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// An assessment asks every node and covers every table, so it takes at most a tenth of the time.
const ASSESSMENT_BACKOFF_FACTOR: u32 = 10;
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Members,
    Node(u64),
    Region(String),
    Router(String),
    /// The long operations that a region knows.
    Operations(String),
    /// The requests of each table at all nodes.
    Traffic,
    /// The assessments of the tables.
    Assessments,
}

struct State {
    snapshot: Snapshot,
    /// The latest viewer and the time of its request, or `None` while no page is open.
    viewer: Option<(Arc<Credentials>, Instant)>,
    /// When the first page after a pause was last requested.
    resumed: Instant,
    own_access: OwnAccess,
    /// When each target may be polled again, or `None` while it is being polled.
    due: BTreeMap<Target, Option<Instant>>,
}

pub struct Monitor {
    source: Source,
    state: Mutex<State>,
    history: Mutex<History>,
    viewed: Notify,
    /// The credentials of the user who started the console.
    owner_credentials: Arc<Credentials>,
    unauthenticated: Arc<Credentials>,
    pub partition_loads: PartitionLoads,
}

impl Monitor {
    pub fn new(source: Source, owner_credentials: Arc<Credentials>) -> anyhow::Result<Monitor> {
        let mut snapshot = Snapshot::of(Arc::new(source.read()?));
        let routers = snapshot.cluster.all_router_admins().into_iter();
        snapshot.routers = routers.map(|url| (url, Default::default())).collect();
        let state = State {
            snapshot,
            viewer: None,
            resumed: Instant::now(),
            own_access: OwnAccess::Unknown,
            due: BTreeMap::new(),
        };
        Ok(Monitor {
            source,
            state: Mutex::new(state),
            history: Mutex::new(History::new(Instant::now(), SystemTime::now())),
            viewed: Notify::new(),
            owner_credentials,
            unauthenticated: Arc::default(),
            partition_loads: PartitionLoads::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.state().snapshot.cluster)
    }

    /// Only for sessions that have the permission `read`.
    pub fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&self.history())
    }

    /// Whether the cluster refuses the console's own credentials, so that only nodes and routers are recorded while no
    /// page is open.
    pub fn are_own_credentials_refused(&self) -> bool {
        matches!(self.state().own_access, OwnAccess::Refused { .. })
    }

    /// Starts or continues polling every second. The credentials must have the permission `read`.
    pub async fn view(&self, credentials: &Arc<Credentials>) -> Snapshot {
        let began = Instant::now();
        if self.note_viewer(credentials, began) {
            self.viewed.notify_one();
            while began.elapsed() < FIRST_POLL_TIMEOUT && self.state().snapshot.is_pending() {
                sleep(FIRST_POLL_CHECK_INTERVAL).await;
            }
        }
        self.state().snapshot.clone()
    }

    /// Stores a prediction that a page has just made, so that no page shows an older one. Returns the new snapshot.
    pub fn record_readiness(&self, readiness: Readiness) -> Snapshot {
        let snapshot = &mut self.state().snapshot;
        let grace = snapshot.readiness.grace;
        snapshot.readiness.record(Ok(readiness));
        snapshot.readiness.grace = grace;
        snapshot.clone()
    }

    /// Records a page view, and returns whether no page was open before. In that case the data of background polls is
    /// marked as pending, because it is too old to be shown as current.
    fn note_viewer(&self, credentials: &Arc<Credentials>, now: Instant) -> bool {
        let State { snapshot, viewer, resumed, due, .. } = &mut *self.state();
        let is_first = viewer.replace((Arc::clone(credentials), now)).is_none();
        if is_first {
            snapshot.nodes.values_mut().for_each(|node| node.poll = Poll::Pending);
            snapshot.regions.values_mut().for_each(|region| region.poll = Poll::Pending);
            snapshot.routers.values_mut().for_each(|router| router.poll = Poll::Pending);
            snapshot.readiness.poll = Poll::Pending;
            due.retain(|_, due_at| due_at.is_none());
            *resumed = now;
        }
        is_first
    }

    /// The credentials of the latest viewer, or `None` if no page has been viewed recently.
    fn viewer(&self) -> Option<Arc<Credentials>> {
        let mut state = self.state();
        state.viewer.take_if(|(_, viewed)| viewed.elapsed() > IDLE_AFTER);
        state.viewer.as_ref().map(|(credentials, _)| Arc::clone(credentials))
    }

    pub async fn run(self: Arc<Self>) {
        let mut polls = JoinSet::new();
        // Check the credentials first, because even a page that is opened immediately must explain an incomplete
        // history.
        self.own_credentials().await;
        loop {
            if let Some(credentials) = self.viewer() {
                self.start_polls(&mut polls, Some(credentials));
                sleep(INTERVAL).await;
                self.sample();
                while polls.try_join_next().is_some() {}
            } else {
                tokio::select! {
                    () = self.background_round(&mut polls) => {}
                    () = self.viewed.notified() => {}
                }
            }
        }
    }

    async fn background_round(self: &Arc<Self>, polls: &mut JoinSet<()>) {
        let began = Instant::now();
        let credentials = self.own_credentials().await;
        self.start_polls(polls, credentials);
        // A poll that takes longer continues, and counts for the next sample.
        let _ = timeout(SAMPLE_TIMEOUT, async { while polls.join_next().await.is_some() {} }).await;
        self.sample();
        sleep(BACKGROUND_INTERVAL.saturating_sub(began.elapsed())).await;
    }

    /// The console's own credentials, or `None` unless the cluster accepts them.
    async fn own_credentials(&self) -> Option<Arc<Credentials>> {
        let mut access = self.state().own_access;
        if access.needs_probe(Instant::now()) {
            let cluster = self.cluster();
            let response =
                probes::has_permission(&self.owner_credentials, &cluster, Permission::Read).await;
            access = access.after_probe(
                response,
                !self.owner_credentials.flags.is_empty(),
                Instant::now(),
            );
            self.state().own_access = access;
        }
        (access == OwnAccess::Granted).then(|| Arc::clone(&self.owner_credentials))
    }

    fn sample(&self) {
        let (snapshot, is_resuming) = {
            let state = self.state();
            let is_resuming = state.viewer.is_some() && state.resumed.elapsed() < SAMPLE_TIMEOUT;
            (state.snapshot.clone(), is_resuming)
        };
        // Wait for the first polls after a page is opened, so that the history does not miss a sample.
        if !(is_resuming && snapshot.is_pending()) {
            self.history().sample(&snapshot, Instant::now(), SystemTime::now());
        }
    }

    /// Starts the polls that are due. Without credentials, only nodes and routers are polled.
    fn start_polls(
        self: &Arc<Self>,
        polls: &mut JoinSet<()>,
        credentials: Option<Arc<Credentials>>,
    ) {
        let State { snapshot, due, viewer, .. } = &mut *self.state();
        let now = Instant::now();
        let mut targets: Vec<Target> = snapshot.nodes.keys().copied().map(Target::Node).collect();
        targets.extend(snapshot.routers.keys().cloned().map(Target::Router));
        if credentials.is_some() {
            targets.extend(snapshot.regions.keys().cloned().map(Target::Region));
            targets.extend(snapshot.regions.keys().cloned().map(Target::Operations));
            targets.extend([Target::Members, Target::Traffic]);
            // An assessment uses the results of the other polls.
            if viewer.is_some() && !snapshot.is_pending() {
                targets.push(Target::Assessments);
            }
        } else {
            snapshot.regions.values_mut().for_each(|region| region.poll = Poll::Pending);
        }
        due.retain(|_, due_at| due_at.is_none_or(|due_at| due_at > now));
        targets.retain(|target| !due.contains_key(target));
        for target in targets {
            due.insert(target.clone(), None);
            polls.spawn(Arc::clone(self).poll(target, credentials.clone()));
        }
    }

    async fn poll(self: Arc<Self>, target: Target, credentials: Option<Arc<Credentials>>) {
        let last_snapshot = self.state().snapshot.clone();
        let is_signed = credentials.is_some();
        let credentials = credentials.unwrap_or_else(|| Arc::clone(&self.unauthenticated));
        let began = Instant::now();
        let target = &target;
        match target {
            Target::Members => {
                self.poll_members(&credentials).await;
                self.finish(target, began, Ok(()), |_| None);
            }
            Target::Node(id) => {
                let (Ok(node), Some(previous)) =
                    (last_snapshot.cluster.node(*id), last_snapshot.nodes.get(id))
                else {
                    self.state().due.remove(target);
                    return;
                };
                let result = poll::node(&credentials.admin(&node.admin), previous, is_signed).await;
                self.finish(target, began, result, |snapshot| snapshot.nodes.get_mut(id));
            }
            Target::Region(name) => {
                let urls = last_snapshot.admin_urls(name);
                if urls.is_empty() {
                    // Do not record a failure, which would still be reported as a problem when the first node is ready
                    // again.
                    let State { snapshot, due, .. } = &mut *self.state();
                    snapshot.regions.entry(name.clone()).and_modify(|it| it.poll = Poll::Pending);
                    due.remove(target);
                    return;
                }
                let result = poll::region(&credentials, &urls).await;
                self.finish(target, began, result, |snapshot| snapshot.regions.get_mut(name));
            }
            Target::Router(url) => {
                let Some(previous) = last_snapshot.routers.get(url) else { return };
                let may_sign = is_signed && !credentials.uses_access_key();
                let signed = may_sign.then(|| credentials.admin(url));
                let client = self.unauthenticated.admin(url);
                let result = poll::router(&client, signed.as_deref(), previous).await;
                self.finish(target, began, result, |snapshot| snapshot.routers.get_mut(url));
            }
            Target::Operations(name) => {
                let urls = last_snapshot.admin_urls(name);
                let result = poll::operations(&credentials, &urls).await;
                self.finish(target, began, result, |snapshot| snapshot.operations.get_mut(name));
            }
            Target::Assessments => {
                let result = poll::assessments(&credentials, &last_snapshot).await;
                self.finish(target, began, result, |snapshot| Some(&mut snapshot.readiness));
            }
            Target::Traffic => {
                let urls: Vec<String> = last_snapshot
                    .regions
                    .keys()
                    .flat_map(|name| last_snapshot.admin_urls(name))
                    .collect();
                let result = poll::traffic(&credentials, &urls).await;
                self.finish(target, began, result, |snapshot| Some(&mut snapshot.traffic));
            }
        }
    }

    /// Stores the result of a poll, and schedules the next one. The target may have left the cluster meanwhile.
    fn finish<T>(
        &self,
        target: &Target,
        began: Instant,
        result: Result<T, poll::Failure>,
        select: impl FnOnce(&mut Snapshot) -> Option<&mut Observed<T>>,
    ) {
        let State { snapshot, viewer, own_access, due, .. } = &mut *self.state();
        let is_watched = viewer.is_some();
        let backoff = match &result {
            Ok(_) => backoff_after(target, began.elapsed(), is_watched),
            Err(_) if *target == Target::Assessments => INTERVAL_MAX,
            Err(_) => Duration::ZERO,
        };
        due.insert(target.clone(), Some(Instant::now() + backoff));
        let Some(observed) = select(snapshot) else { return };
        match result {
            // A page has recorded a newer result meanwhile.
            _ if observed.last.as_ref().is_some_and(|last| last.1 > began) => {}
            // The console's own key has been revoked, which says nothing about the cluster.
            Err(failure) if failure.is_denied && !is_watched => {
                observed.poll = Poll::Pending;
                if *own_access == OwnAccess::Granted {
                    *own_access = OwnAccess::Unknown;
                }
            }
            // If a viewer's key has just been revoked, the cluster must not appear down to other viewers.
            Err(failure) if failure.is_denied && observed.current().is_some() => {}
            result => {
                observed.record(result.map_err(|failure| failure.message));
                if !is_watched || *target == Target::Assessments {
                    observed.grace = backoff + BACKGROUND_INTERVAL;
                }
            }
        }
    }

    async fn poll_members(&self, credentials: &Credentials) {
        // The file may be unreadable while it is being replaced.
        let Ok(file) = self.source.read() else { return };
        let client = |url: &str| credentials.new_admin_client(url, MEMBERS_TIMEOUT);
        let mut current = members::refresh_members_with(file.clone(), client).await;
        for region in &mut current.regions {
            // The secret is not sent in clear text to an address that the file does not name.
            region.nodes.retain(|node| file.node(node.id).is_ok() || is_confidential(&node.admin));
        }
        current.regions.retain(|region| !region.nodes.is_empty());
        let cluster = if current.regions.is_empty() { file } else { current };
        self.state().snapshot.set_cluster(Arc::new(cluster));
    }
}

/// The minimum time between the end of a successful poll and the start of the next.
fn backoff_after(target: &Target, took: Duration, is_watched: bool) -> Duration {
    match (target, is_watched) {
        (Target::Assessments, _) => {
            (took * ASSESSMENT_BACKOFF_FACTOR).clamp(INTERVAL_MAX, BACKGROUND_BACKOFF_MAX)
        }
        (Target::Members | Target::Operations(_) | Target::Traffic, true) => INTERVAL_MAX,
        (_, true) => (took * BACKOFF_FACTOR).min(INTERVAL_MAX),
        (Target::Members, false) => BACKGROUND_BACKOFF_MAX,
        // A rate needs the counters of every round.
        (Target::Node(_) | Target::Router(_), false) => Duration::ZERO,
        (_, false) => (took * BACKGROUND_BACKOFF_FACTOR).min(BACKGROUND_BACKOFF_MAX),
    }
}
