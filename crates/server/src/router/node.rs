//! One node as a router sees it: its address, its health, and its latency.
//!
//! Tested by `router/tests.rs`.

use super::ejection::NodePath;
use super::liveness::Liveness;
use crate::config::{Address, RouterConfig};
use crate::router::simulation::Environment;
use crate::write_expiry::{EXPIRES, ProbedClock};
use bytes::Bytes;
use futures_util::future::join_all;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Full;
use meridian_base::NodeId;
use meridian_client::http::{Connection, Endpoint, HANDSHAKES_MAX, NoAnswer, Progress};
use meridian_client::tls::{Encryption, Trust};
use meridian_control::health::ProbeCurrency;
use meridian_transport::DelayedIo;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

/// Connect timeout, in addition to the injected delay.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A stopping node gets no requests in this last part of its lease, plus a round trip, so that none meets a closing
/// connection.
const DRAIN_MARGIN: Duration = Duration::from_millis(50);

/// A node of a region.
pub(super) struct Node {
    pub(super) address: Address,
    /// Position of its region in the order of preference.
    pub(super) region: usize,
    id: AtomicU64,
    one_way: Duration,
    healthy: AtomicBool,
    ejected: AtomicBool,
    was_probed: AtomicBool,
    /// As its last probe reported it.
    currency: Mutex<ProbeCurrency>,
    /// The same, for requests: whether it refuses routed writes and strong reads.
    behind: AtomicBool,
    /// Whether it was sent a write since the router last asked.
    was_written: AtomicBool,
    path: Mutex<NodePath>,
    /// While it shuts down: until when, since the router started, a request surely finds its port open. Otherwise zero.
    usable_until: Mutex<Duration>,
    liveness: Mutex<Liveness>,
    clock: Mutex<Option<ProbedClock>>,
    /// Estimated from the probes; zero before the first response.
    round_trip: Mutex<Duration>,
    endpoint: Endpoint,
    /// Has a connection of its own, for which probes never wait behind requests.
    probed: Endpoint,
    /// Replaces both endpoints.
    simulation: Option<Arc<dyn Environment>>,
    encryption: Option<Encryption>,
    /// Why it could not be spoken to over TLS, as it was logged last.
    problem: Mutex<Option<String>>,
    /// Told when the node turns unhealthy.
    pub(super) fell: Notify,
}

impl Node {
    /// A node of a region, by its place in the configuration: all but the first are as far away as that says.
    pub(super) fn in_region(
        config: &RouterConfig,
        address: Address,
        region: usize,
        simulation: Option<Arc<dyn Environment>>,
    ) -> Self {
        let one_way = if region == 0 { Duration::ZERO } else { config.latency / 2 };
        let encryption = config.tls.for_nodes();
        let probed = Endpoint::new(address.as_str());
        let endpoint = Endpoint::new(address.as_str());
        let endpoint = match &encryption {
            Some(_) => endpoint.connecting_at_most(HANDSHAKES_MAX),
            None => endpoint,
        };
        Node {
            address,
            region,
            id: AtomicU64::new(0),
            one_way,
            healthy: AtomicBool::new(false),
            ejected: AtomicBool::new(false),
            was_probed: AtomicBool::new(false),
            currency: Mutex::default(),
            behind: AtomicBool::new(false),
            was_written: AtomicBool::new(false),
            path: Mutex::default(),
            usable_until: Mutex::default(),
            liveness: Mutex::default(),
            clock: Mutex::default(),
            round_trip: Mutex::default(),
            endpoint,
            probed,
            simulation,
            encryption,
            problem: Mutex::default(),
            fell: Notify::new(),
        }
    }

    /// As its last probe reported it. Releases before 0.4.0 report none, and no node has the id 0.
    pub(super) fn id(&self) -> NodeId {
        NodeId(self.id.load(Ordering::Relaxed))
    }

    pub(super) fn set_id(&self, id: Option<u64>) {
        self.id.store(id.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether its last probe was answered and no request met a dead end since.
    pub(super) fn is_healthy(&self) -> bool {
        self.healthy.load(Ordering::Relaxed)
    }

    /// Whether it is slow, and gets requests only if no other node can take them.
    pub(super) fn is_ejected(&self) -> bool {
        self.ejected.load(Ordering::Relaxed)
    }

    /// Whether a probe has ended since the router started, with or without a response.
    pub(super) fn was_probed(&self) -> bool {
        self.was_probed.load(Ordering::Relaxed)
    }

    pub(super) fn mark_probed(&self) {
        self.was_probed.store(true, Ordering::Relaxed);
    }

    pub(super) fn currency(&self) -> ProbeCurrency {
        self.currency.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_currency(&self, reported: ProbeCurrency) {
        self.behind.store(!reported.currency.serves(), Ordering::Relaxed);
        *self.currency.lock().unwrap_or_else(PoisonError::into_inner) = reported;
    }

    pub(super) fn is_behind(&self) -> bool {
        self.behind.load(Ordering::Relaxed)
    }

    /// Whether it was sent a write since the previous call.
    pub(super) fn take_was_written(&self) -> bool {
        self.was_written.swap(false, Ordering::Relaxed)
    }

    pub(super) fn set_ejected(&self, is_ejected: bool) {
        if self.ejected.swap(is_ejected, Ordering::Relaxed) == is_ejected {
            return;
        }
        if is_ejected {
            let verdict = self.path().verdict.map(|verdict| verdict.name());
            tracing::warn!(node = %self.address, verdict, "node is slow and was ejected");
        } else if self.is_healthy() {
            tracing::info!(node = %self.address, "node is no longer ejected");
        }
    }

    pub(super) fn path(&self) -> MutexGuard<'_, NodePath> {
        self.path.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A probe was answered.
    pub(super) fn mark_reachable(&self) {
        if !self.healthy.swap(true, Ordering::Relaxed) {
            tracing::info!(node = %self.address, "node answers");
        }
    }

    /// A probe failed, or a request met a dead end. Idle connections are given up, but for that of the probes: where
    /// connecting takes longer than they wait, the next one needs it.
    pub(super) fn fail(&self, reason: &'static str) {
        self.endpoint.close_idle();
        *self.usable_until() = Duration::ZERO;
        if self.healthy.swap(false, Ordering::Relaxed) {
            tracing::info!(node = %self.address, reason, "node does not respond");
        }
        self.fell.notify_waiters();
    }

    /// The node has announced its shutdown: it finishes the requests in flight, and gets new ones only as a last
    /// resort, while its last lease lasts.
    pub(super) fn drain(&self, leased_until: Option<Duration>) {
        let margin = self.round_trip() + DRAIN_MARGIN;
        let mut usable_until = self.usable_until();
        if self.healthy.swap(false, Ordering::Relaxed) {
            *usable_until = leased_until.unwrap_or_default().saturating_sub(margin);
            tracing::info!(node = %self.address, "node is shutting down");
        }
    }

    /// Whether it is shutting down, but still serves a request that is sent at `now`.
    pub(super) fn is_draining(&self, now: Duration) -> bool {
        now < *self.usable_until()
    }

    fn usable_until(&self) -> MutexGuard<'_, Duration> {
        self.usable_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn clock(&self) -> MutexGuard<'_, Option<ProbedClock>> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn round_trip(&self) -> Duration {
        *self.round_trip.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The estimate rises slowly: one late probe must not lengthen the lease, for which a shutdown waits.
    pub(super) fn record_round_trip(&self, sample: Duration) {
        let mut estimate = self.round_trip.lock().unwrap_or_else(PoisonError::into_inner);
        *estimate = if estimate.is_zero() { sample } else { sample.min(*estimate * 3 / 2) };
    }

    pub(super) fn spare_connections(&self) -> usize {
        self.endpoint.spare_connections()
    }

    /// Opens some of the connections that are missing for `wanted` idle ones. Failures are left to the probes.
    pub(super) async fn warm(self: &Arc<Self>, wanted: usize) {
        let missing = wanted.saturating_sub(self.spare_connections()).min(HANDSHAKES_MAX);
        let opened = join_all((0..missing).map(|_| Arc::clone(self).connect())).await;
        opened.into_iter().flatten().for_each(|new| self.endpoint.add_connection(new));
    }

    /// Sends a request and reads the whole response. `is_out` is true while the node may have it. The node refuses it
    /// after `expires`, a time since the router started.
    pub(super) async fn send(
        self: &Arc<Self>,
        head: &Parts,
        body: Bytes,
        expires: Option<Duration>,
        is_out: &AtomicBool,
        progress: Option<&Progress>,
    ) -> Result<Response<Bytes>, NoAnswer> {
        let mut request = Request::new(body);
        request.method_mut().clone_from(&head.method);
        request.uri_mut().clone_from(&head.uri);
        request.headers_mut().clone_from(&head.headers);
        if expires.is_some() {
            self.was_written.store(true, Ordering::Relaxed);
        }
        let clock = *self.clock();
        match clock.zip(expires) {
            Some((clock, at)) => request.headers_mut().insert(EXPIRES.clone(), clock.expiry(at)),
            None => request.headers_mut().remove(&EXPIRES),
        };
        if let Some(simulation) = &self.simulation {
            let result = simulation.send(self.address.as_str(), request, is_out).await;
            return result.map_err(|error| no_answer(error, is_out));
        }
        let request = request.map(Full::new);
        self.endpoint.call_over(Arc::clone(self).connect(), request, is_out, progress).await
    }

    /// Asks for a page, by the path that requests take.
    pub(super) async fn probe(
        self: &Arc<Self>,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, NoAnswer> {
        let is_out = AtomicBool::new(false);
        if let Some(simulation) = &self.simulation {
            let request = request.map(|_| Bytes::new());
            let result = simulation.send(self.address.as_str(), request, &is_out).await;
            return result.map_err(|error| no_answer(error, &is_out));
        }
        self.probed.call_over(Arc::clone(self).connect(), request, &is_out, None).await
    }

    /// Connects over TLS, or without it where that is wanted, or where it is optional and the node does not agree.
    async fn connect(self: Arc<Self>) -> io::Result<Connection> {
        let encryption = self.encryption.as_ref();
        let trust = encryption.and_then(|encryption| Trust::of_nodes(&encryption.tls));
        let Some(trust) = trust else { return self.connect_by(None).await };
        let encrypted = self.connect_by(Some(trust)).await;
        self.report(encrypted.as_ref().err());
        match encrypted {
            Err(error) if is_of_tls(&error) && encryption.is_some_and(|e| !e.is_required) => {
                self.connect_by(None).await
            }
            ended => ended,
        }
    }

    async fn connect_by(&self, trust: Option<Trust>) -> io::Result<Connection> {
        let connecting = meridian_client::tcp::connect(self.address.as_str());
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await??;
        // Only a matter of speed: a socket that is gone says so at the first write.
        let _ = stream.set_nodelay(true);
        if self.one_way.is_zero() {
            return self.speak(stream, trust).await;
        }
        // The handshake of TCP takes a round trip too.
        tokio::time::sleep(self.one_way * 2).await;
        self.speak(DelayedIo::new(stream, self.one_way), trust).await
    }

    async fn speak<S>(&self, stream: S, trust: Option<Trust>) -> io::Result<Connection>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(trust) = trust else { return Connection::over(stream).await };
        let shaking = trust.encrypt(stream, self.address.as_str());
        // Two round trips at most.
        let time = CONNECT_TIMEOUT + self.one_way * 4;
        let shaken = tokio::time::timeout(time, shaking).await?;
        Connection::over(shaken.map_err(|error| io::Error::other(NoTls(error)))?).await
    }

    /// Logs why there is no TLS, once as long as it is the same.
    fn report(&self, error: Option<&io::Error>) {
        let problem = error.filter(|error| is_of_tls(error)).map(ToString::to_string);
        let mut known = self.problem.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reason) = problem.as_ref().filter(|new| known.as_ref() != Some(*new)) {
            tracing::warn!(node = %self.address, reason, "TLS connection to node failed");
        }
        *known = problem;
    }
}

fn no_answer(error: io::Error, is_out: &AtomicBool) -> NoAnswer {
    if is_out.load(Ordering::Relaxed) { NoAnswer::Unknown(error) } else { NoAnswer::NotSent(error) }
}

/// Somebody answers, and the two sides do not agree on TLS.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NoTls(io::Error);

fn is_of_tls(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<NoTls>())
}
