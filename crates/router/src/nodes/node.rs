//! One node as a router sees it: its address, its health, and its latency.
//!
//! Tested by `tests.rs`.

use crate::nodes::admission::Admission;
use crate::nodes::ejection::NodePath;
use crate::nodes::liveness::Liveness;
use crate::simulation::Environment;
use bytes::Bytes;
use futures_util::future::join_all;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::Full;
use meridian_base::NodeId;
use meridian_client::http::{Connection, Endpoint, HANDSHAKES_MAX, NoResponse, Progress};
use meridian_client::tls::{Encryption, Trust};
use meridian_config::{Address, RouterConfig};
use meridian_control::health::ProbeCurrency;
use meridian_server::http::THROTTLING;
use meridian_server::write_expiry::{EXPIRES, ProbedClock};
use meridian_transport::DelayedIo;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

/// Connect timeout, in addition to the injected delay.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A stopping node gets no requests in this last part of its shutdown lease, plus a round trip, so that no request is
/// sent on a connection that is closing.
const DRAIN_MARGIN: Duration = Duration::from_millis(50);

/// What a request tells its node, as of the moment at which it is sent.
pub(crate) struct Dispatch {
    /// The time since the router started after which the node refuses the request.
    pub(crate) expires: Duration,
    pub(crate) is_throttling: bool,
}

/// A node of a region.
pub(crate) struct Node {
    pub(crate) address: Address,
    /// The index of the node's region in the order of preference.
    pub(crate) region: usize,
    id: AtomicU64,
    one_way: Duration,
    healthy: AtomicBool,
    ejected: AtomicBool,
    was_probed: AtomicBool,
    /// Whether the node's region has the other regions' writes, as the node reported to the last probe.
    currency: Mutex<ProbeCurrency>,
    /// Whether the node refuses routed writes and strong reads. Requests read this instead of locking `currency`.
    catching_up: AtomicBool,
    /// Whether the node was sent a write since the last call of `take_was_written`.
    was_written: AtomicBool,
    path: Mutex<NodePath>,
    /// While the node shuts down, the router's time until which its port is certain to be open. Otherwise zero.
    usable_until: Mutex<Duration>,
    liveness: Mutex<Liveness>,
    clock: Mutex<Option<ProbedClock>>,
    /// Estimated from the probes; zero before the first response.
    round_trip: Mutex<Duration>,
    pub(crate) admission: Admission,
    endpoint: Endpoint,
    /// A separate connection, so that probes never wait behind requests.
    probe_endpoint: Endpoint,
    /// In a simulation, this replaces both endpoints.
    simulation: Option<Arc<dyn Environment>>,
    encryption: Option<Encryption>,
    /// The TLS error that was logged last.
    tls_error: Mutex<Option<String>>,
    /// Notified when the node becomes unhealthy.
    pub(crate) node_failed: Notify,
}

impl Node {
    /// `region` is an index into the configured regions. The injected latency applies to every region but the first.
    pub(crate) fn in_region(
        config: &RouterConfig,
        address: Address,
        region: usize,
        simulation: Option<Arc<dyn Environment>>,
    ) -> Self {
        let one_way = if region == 0 { Duration::ZERO } else { config.latency / 2 };
        let encryption = config.tls.for_nodes();
        let probe_endpoint = Endpoint::new(address.as_str());
        let endpoint = Endpoint::new(address.as_str());
        let endpoint = match &encryption {
            Some(_) => endpoint.with_connect_limit(HANDSHAKES_MAX),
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
            catching_up: AtomicBool::new(false),
            was_written: AtomicBool::new(false),
            path: Mutex::default(),
            usable_until: Mutex::default(),
            liveness: Mutex::default(),
            clock: Mutex::default(),
            round_trip: Mutex::default(),
            admission: Admission::new(),
            endpoint,
            probe_endpoint,
            simulation,
            encryption,
            tls_error: Mutex::default(),
            node_failed: Notify::new(),
        }
    }

    /// The id that the node reported to the last probe. It is 0, which no node has, before the first response.
    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.id.load(Ordering::Relaxed))
    }

    pub(crate) fn set_id(&self, id: Option<u64>) {
        self.id.store(id.unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether the last probe succeeded and no request has failed to connect since.
    pub(crate) fn is_healthy(&self) -> bool {
        self.healthy.load(Ordering::Relaxed)
    }

    /// Whether the node is slow, and therefore gets requests only if no other node can take them.
    pub(crate) fn is_ejected(&self) -> bool {
        self.ejected.load(Ordering::Relaxed)
    }

    /// Whether a probe has ended since the router started, with or without a response.
    pub(crate) fn was_probed(&self) -> bool {
        self.was_probed.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_probed(&self) {
        self.was_probed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn currency(&self) -> ProbeCurrency {
        self.currency.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_currency(&self, reported: ProbeCurrency) {
        self.catching_up.store(!reported.currency.serves(), Ordering::Relaxed);
        *self.currency.lock().unwrap_or_else(PoisonError::into_inner) = reported;
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        self.catching_up.load(Ordering::Relaxed)
    }

    /// Whether the node was sent a write since the previous call.
    pub(crate) fn take_was_written(&self) -> bool {
        self.was_written.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_ejected(&self, is_ejected: bool) {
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

    pub(crate) fn path(&self) -> MutexGuard<'_, NodePath> {
        self.path.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a successful probe.
    pub(crate) fn mark_reachable(&self) {
        if !self.healthy.swap(true, Ordering::Relaxed) {
            tracing::info!(node = %self.address, "node answers");
        }
    }

    /// Records that a probe failed or a request could not connect, and closes the idle connections. The probe
    /// connection stays open, because a new connection may take longer than the probe timeout.
    pub(crate) fn fail(&self, reason: &'static str) {
        self.endpoint.close_idle();
        self.suspend(reason);
    }

    /// Records that the node is late or not ready. Its connections stay open, because it probably still has them, and
    /// handshakes would slow it further.
    pub(crate) fn suspend(&self, reason: &'static str) {
        *self.usable_until() = Duration::ZERO;
        if self.healthy.swap(false, Ordering::Relaxed) {
            tracing::info!(node = %self.address, reason, "node does not respond");
        }
        self.node_failed.notify_waiters();
    }

    /// The node has announced its shutdown: it finishes the requests in flight, and gets new ones only as a last
    /// resort, while its last lease lasts.
    pub(crate) fn drain(&self, leased_until: Option<Duration>) {
        let margin = self.round_trip() + DRAIN_MARGIN;
        let mut usable_until = self.usable_until();
        if self.healthy.swap(false, Ordering::Relaxed) {
            *usable_until = leased_until.unwrap_or_default().saturating_sub(margin);
            tracing::info!(node = %self.address, "node is shutting down");
        }
    }

    /// Whether the node is shutting down, but still serves a request that is sent at `now`.
    pub(crate) fn is_draining(&self, now: Duration) -> bool {
        now < *self.usable_until()
    }

    fn usable_until(&self) -> MutexGuard<'_, Duration> {
        self.usable_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn clock(&self) -> MutexGuard<'_, Option<ProbedClock>> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn round_trip(&self) -> Duration {
        *self.round_trip.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The estimate rises slowly: one late probe must not lengthen the lease, for which a shutdown waits.
    pub(crate) fn record_round_trip(&self, sample: Duration) {
        let mut estimate = self.round_trip.lock().unwrap_or_else(PoisonError::into_inner);
        *estimate = if estimate.is_zero() { sample } else { sample.min(*estimate * 3 / 2) };
    }

    pub(crate) fn spare_connections(&self) -> usize {
        self.endpoint.spare_connections()
    }

    /// Renews or opens connections until `wanted` exist, a limited number per call. Errors are ignored, because the
    /// probes detect failures.
    ///
    /// Beyond `minimum`, a call opens only one connection. A handshake costs as much as ten requests, and the
    /// requests that are being served must not wait for connections that may never be used.
    pub(crate) async fn warm(self: &Arc<Self>, minimum: usize, wanted: usize) {
        let open = self.spare_connections() + self.admission.in_flight();
        let missing = wanted.saturating_sub(open).min(HANDSHAKES_MAX);
        let handshakes = minimum.saturating_sub(open).max(1);
        let additions = (0..missing).map(|position| async move {
            if !self.endpoint.renew_connection(self.readiness_request()).await
                && position < handshakes
                && let Ok(connection) = Arc::clone(self).connect().await
            {
                self.endpoint.add_connection(connection);
            }
        });
        join_all(additions).await;
    }

    pub(crate) fn readiness_request(&self) -> Request<Full<Bytes>> {
        let request = Request::get("/health/ready").header(header::HOST, self.address.as_str());
        request.body(Full::default()).expect("an address has no character that a header lacks")
    }

    /// Sends a request and reads the whole response. `may_have_arrived` is true while the node may have received the
    /// request. `progress` is `None` for a write.
    ///
    /// `confirm` is called once a connection is ready. It returns `None` to withdraw the request.
    pub(crate) async fn send(
        self: &Arc<Self>,
        head: &Parts,
        body: Bytes,
        mut confirm: impl FnMut() -> Option<Dispatch>,
        may_have_arrived: &AtomicBool,
        progress: Option<&Progress>,
    ) -> Result<Response<Bytes>, NoResponse> {
        let mut request = Request::new(body);
        request.method_mut().clone_from(&head.method);
        request.uri_mut().clone_from(&head.uri);
        request.headers_mut().clone_from(&head.headers);
        if progress.is_none() {
            self.was_written.store(true, Ordering::Relaxed);
        }
        let mut confirm = |headers: &mut HeaderMap| {
            let Some(dispatch) = confirm() else { return false };
            self.complete_headers(headers, dispatch);
            true
        };
        if let Some(simulation) = &self.simulation {
            if !confirm(request.headers_mut()) {
                return Err(NoResponse::NotSent(ErrorKind::Interrupted.into()));
            }
            let result = simulation.send(self.address.as_str(), request, may_have_arrived).await;
            return result.map_err(|error| no_response_error(error, may_have_arrived));
        }
        let request = request.map(Full::new);
        // The future of a handshake is large and rarely needed. Unboxed, it would be copied with that of every request.
        let node = Arc::clone(self);
        let connect = async move { Box::pin(node.connect()).await };
        self.endpoint.call_over(connect, request, confirm, may_have_arrived, progress).await
    }

    fn complete_headers(&self, headers: &mut HeaderMap, dispatch: Dispatch) {
        let clock = *self.clock();
        match clock {
            Some(clock) => headers.insert(EXPIRES.clone(), clock.expiry(dispatch.expires)),
            None => headers.remove(&EXPIRES),
        };
        if dispatch.is_throttling {
            headers.insert(THROTTLING.clone(), HeaderValue::from_static("true"));
        } else {
            headers.remove(&THROTTLING);
        }
    }

    /// Sends a probe to the node's client port, so that it takes the same network path as requests.
    pub(crate) async fn probe(
        self: &Arc<Self>,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, NoResponse> {
        let may_have_arrived = AtomicBool::new(false);
        if let Some(simulation) = &self.simulation {
            let request = request.map(|_| Bytes::new());
            let result = simulation.send(self.address.as_str(), request, &may_have_arrived).await;
            return result.map_err(|error| no_response_error(error, &may_have_arrived));
        }
        self.probe_endpoint
            .call_over(Arc::clone(self).connect(), request, |_| true, &may_have_arrived, None)
            .await
    }

    /// Connects over TLS if that is configured. Falls back to plaintext if TLS is optional and the handshake fails.
    async fn connect(self: Arc<Self>) -> io::Result<Connection> {
        let encryption = self.encryption.as_ref();
        let trust = encryption.and_then(|encryption| Trust::of_nodes(&encryption.tls));
        let Some(trust) = trust else { return self.connect_with(None).await };
        let encrypted = self.connect_with(Some(trust)).await;
        self.log_tls_error(encrypted.as_ref().err());
        match encrypted {
            Err(error) if is_tls_error(&error) && encryption.is_some_and(|e| !e.is_required) => {
                self.connect_with(None).await
            }
            result => result,
        }
    }

    async fn connect_with(&self, trust: Option<Trust>) -> io::Result<Connection> {
        let connecting = meridian_client::tcp::connect(self.address.as_str());
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await??;
        // This option only reduces latency. A closed socket is detected at the first write.
        let _ = stream.set_nodelay(true);
        if self.one_way.is_zero() {
            return self.open_http(stream, trust).await;
        }
        // The TCP handshake also takes a round trip.
        tokio::time::sleep(self.one_way * 2).await;
        self.open_http(DelayedIo::new(stream, self.one_way), trust).await
    }

    async fn open_http<S>(&self, stream: S, trust: Option<Trust>) -> io::Result<Connection>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(trust) = trust else { return Connection::over(stream).await };
        let handshake = trust.encrypt(stream, self.address.as_str());
        // The TLS handshake takes at most two round trips.
        let time = CONNECT_TIMEOUT + self.one_way * 4;
        let encrypted = tokio::time::timeout(time, handshake).await?;
        Connection::over(encrypted.map_err(|error| io::Error::other(TlsError(error)))?).await
    }

    /// Logs a TLS error unless it equals the previous one.
    fn log_tls_error(&self, error: Option<&io::Error>) {
        let tls_error = error.filter(|error| is_tls_error(error)).map(ToString::to_string);
        let mut known = self.tls_error.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reason) = tls_error.as_ref().filter(|new| known.as_ref() != Some(*new)) {
            tracing::warn!(node = %self.address, reason, "TLS connection to node failed");
        }
        *known = tls_error;
    }
}

fn no_response_error(error: io::Error, may_have_arrived: &AtomicBool) -> NoResponse {
    if may_have_arrived.load(Ordering::Relaxed) {
        NoResponse::Unknown(error)
    } else {
        NoResponse::NotSent(error)
    }
}

/// The peer accepted the connection, but the TLS handshake failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct TlsError(io::Error);

fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<TlsError>())
}
