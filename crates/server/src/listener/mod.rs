//! Serves HTTP/1.1 connections with or without TLS: accepts them, times out slow clients and shuts down
//! gracefully.
//!
//! # Invariants
//!
//! - Connections are limited in number, TLS handshake time, time and size of the request head, and
//!   idle time. Unauthenticated clients cannot lock out other clients.
//! - A client's departure never cancels a handler. A handler that has not begun its work can ask [`client_left`].
//! - A panic in a handler produces the response [`HttpHandler::panic_response`] and is logged as an ERROR.
//! - After [`HttpServer::stop`] no connection is left.
//! - After [`HttpServer::wind_down`], only long-idle connections remain.
//!
//! Tested by `listener/tests.rs` and `listener/tls_tests.rs`.

mod activity;
mod deferred_writes;
mod departure;
mod exhaustion;
mod handshakes;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;
mod unauthenticated;

use activity::{Activity, ConnectionStatus, Watch, WatchedIo};
use bytes::Bytes;
use departure::{ClientSocket, Departure};
use exhaustion::Resources;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use handshakes::Handshakes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::TokioIo;
use meridian_base::panics;
use meridian_client::open_files::{self, Budget};
use meridian_client::tls::{self, Encryption, MaybeTls, Role};
use meridian_transport::{Acceptor, Switch, SwitchedIo};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinSet, coop};
use tokio::time::Instant;
use unauthenticated::ConnectionTracker;

pub use deferred_writes::record_idle_thread;
pub use departure::{client_left, has_client_left};
pub use unauthenticated::ConnectionAuth;

type Body = Full<Bytes>;
type TlsIo = MaybeTls<ClientSocket>;

/// The response type of every listener.
pub type HttpResponse = Response<Body>;

/// The client of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    pub address: SocketAddr,
    pub is_encrypted: bool,
    /// The role that the client's certificate grants in this cluster.
    pub role: Option<Role>,
}

/// The maximum size of a request head.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// The first byte of a TLS handshake; no request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The error message for an unencrypted request to a listener that requires TLS.
const TLS_REQUIRED_MESSAGE: &str =
    "this listener accepts only encrypted requests: use https:// in place of http://";

/// How long each response closes its connection before the listener stops accepting. Most clients send a request within
/// that time.
const WIND_DOWN_TIME: Duration = Duration::from_secs(1);
/// How long a connection that was accepted last may take to send its request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Handles the requests of a listener.
pub trait HttpHandler: Send + Sync + 'static {
    fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> impl Future<Output = HttpResponse> + Send;

    /// The response to a request whose handling panicked.
    fn panic_response(&self) -> HttpResponse;

    /// Whether a small request would now get the memory that it needs.
    fn has_memory(&self) -> bool {
        true
    }

    /// The response to an unencrypted request where TLS is required. `text` is the error message.
    fn tls_required_response(&self, text: &'static str) -> HttpResponse {
        let mut response = HttpResponse::new(Full::from(text));
        *response.status_mut() = StatusCode::BAD_REQUEST;
        response
    }
}

/// Limits on the connections of clients.
#[derive(Debug, Clone, Copy)]
pub struct ListenLimits {
    /// The maximum number of concurrent connections. Further ones wait in the kernel's queue.
    pub connections_max: usize,
    /// The maximum number of unauthenticated connections.
    pub unauthenticated_max: usize,
    pub unauthenticated_per_address_max: usize,
    /// How long an unauthenticated connection is safe from eviction even if others are waiting.
    pub unauthenticated_grace: Duration,
    /// Timeout from the first byte of a request to the end of its head, and for a TLS handshake.
    pub head: Duration,
    /// Idle timeout between requests.
    pub idle: Duration,
}

impl Default for ListenLimits {
    fn default() -> Self {
        ListenLimits {
            connections_max: open_files::HTTP_CONNECTIONS_MAX,
            unauthenticated_max: 2000,
            unauthenticated_per_address_max: 1000,
            unauthenticated_grace: Duration::from_secs(1),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(180),
        }
    }
}

impl ListenLimits {
    /// The limits of an admin listener under the process's limit on open files.
    pub fn for_admin() -> Self {
        ListenLimits { connections_max: Budget::current().admin, ..ListenLimits::default() }
    }

    /// The limits of a listener for clients, with its share of the [`Budget`]. Logs a warning if that is a restriction.
    pub fn for_clients(connections_max: usize) -> Self {
        if connections_max < open_files::HTTP_CONNECTIONS_MAX {
            tracing::warn!(
                target: "meridian_server::listener::open_files",
                connections_max,
                limit = Budget::current().limit,
                recommended = open_files::RECOMMENDED,
                "the limit on open files restricts client connections: raise the hard limit \
                 (`LimitNOFILE=`, `ulimit -Hn`, `--ulimit nofile=`)"
            );
        }
        ListenLimits { connections_max, ..ListenLimits::default() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Serving,
    /// Each connection is closed after its next response.
    Ending,
    /// Like `Ending`, and no connections are accepted.
    Closed,
    /// No connections are accepted, and the requests in flight are completed.
    Finishing,
    Dropping,
}

/// A socket, and the handler of its requests.
pub struct Binding<A> {
    pub listener: TcpListener,
    pub handler: Arc<A>,
}

/// A running listener. Dropping it closes its connections immediately.
pub struct HttpServer {
    local: SocketAddr,
    stage: watch::Sender<Stage>,
    connections: mpsc::Receiver<()>,
    resources: Resources,
    /// Dropping the server aborts these tasks.
    tasks: JoinSet<()>,
}

impl HttpServer {
    /// Serves `listener` with `handler`. While `switch` is on, nothing is read, written or accepted.
    pub fn start<A: HttpHandler>(
        listener: TcpListener,
        switch: Switch,
        limits: ListenLimits,
        handler: Arc<A>,
    ) -> std::io::Result<Self> {
        Self::start_with(listener, None, switch, limits, handler)
    }

    /// Like [`HttpServer::start`], with TLS if `encryption` is given.
    pub fn start_with<A: HttpHandler>(
        listener: TcpListener,
        encryption: Option<Encryption>,
        switch: Switch,
        limits: ListenLimits,
        handler: Arc<A>,
    ) -> std::io::Result<Self> {
        Self::start_pair(Binding { listener, handler }, None, encryption, switch, limits)
    }

    /// Like [`HttpServer::start_with`], with an optional second listener. The limits apply to both together, and both
    /// stop together.
    pub fn start_pair<A: HttpHandler>(
        first: Binding<A>,
        second: Option<Binding<A>>,
        encryption: Option<Encryption>,
        switch: Switch,
        limits: ListenLimits,
    ) -> std::io::Result<Self> {
        let local = first.listener.local_addr()?;
        // Prometheus detects an increase only in a series that it has already scraped.
        metrics::counter!("meridian_http_panics_total").increment(0);
        let (stage, seen) = watch::channel(Stage::Serving);
        let (alive, connections) = mpsc::channel(1);
        let tracker = ConnectionTracker::new(limits);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let handshakes = Arc::new(NewConnections {
            encrypted: Handshakes::new(cores),
            plain: Handshakes::plain(cores),
        });
        let handler = Arc::clone(&first.handler);
        let has_memory = Arc::new(move || handler.has_memory());
        let resources = Resources { tracker: Arc::clone(&tracker), has_memory };
        let mut tasks = JoinSet::new();
        for Binding { listener, handler } in std::iter::once(first).chain(second) {
            let encryption = encryption.clone();
            let stage = seen.clone();
            let alive = alive.clone();
            let handshakes = handshakes.clone();
            let serving = Serving { handler, encryption, handshakes, limits, stage, alive };
            let acceptor = Acceptor::new(listener, switch.clone());
            tasks.spawn(accept(acceptor, tracker.clone(), serving));
        }
        Ok(HttpServer { local, stage, connections, resources, tasks })
    }

    /// From now on, `exhausted` names the resource for lack of which the server refuses all new work, if there is one.
    pub fn report_exhaustion(&mut self, exhausted: watch::Sender<Option<&'static str>>) {
        self.tasks.spawn(exhaustion::monitor(self.resources.clone(), exhausted));
    }

    /// The address of its first listener.
    pub fn local(&self) -> SocketAddr {
        self.local
    }

    /// Moves clients to other connections: closes each connection after its next response, and finally stops accepting.
    /// Call [`HttpServer::stop`] afterwards.
    pub async fn wind_down(&self) {
        self.stage.send_replace(Stage::Ending);
        tokio::time::sleep(WIND_DOWN_TIME).await;
        self.stage.send_replace(Stage::Closed);
        tokio::time::sleep(FIRST_REQUEST_TIMEOUT).await;
    }

    /// Stops accepting, lets requests in flight finish within `grace`, then drops the rest.
    pub async fn stop(mut self, grace: Duration) {
        self.stage.send_replace(Stage::Finishing);
        if tokio::time::timeout(grace, self.connections.recv()).await.is_err() {
            self.stage.send_replace(Stage::Dropping);
            self.connections.recv().await;
        }
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.stage.send_replace(Stage::Dropping);
    }
}

/// The turns that new connections take.
struct NewConnections {
    encrypted: Handshakes,
    plain: Handshakes,
}

struct Serving<A> {
    handler: Arc<A>,
    encryption: Option<Encryption>,
    handshakes: Arc<NewConnections>,
    limits: ListenLimits,
    stage: watch::Receiver<Stage>,
    /// Each connection holds a clone, so the channel closes with the last connection.
    alive: mpsc::Sender<()>,
}

impl<A> Clone for Serving<A> {
    fn clone(&self) -> Self {
        Serving {
            handler: self.handler.clone(),
            encryption: self.encryption.clone(),
            handshakes: self.handshakes.clone(),
            limits: self.limits,
            stage: self.stage.clone(),
            alive: self.alive.clone(),
        }
    }
}

async fn accept<A: HttpHandler>(
    acceptor: Acceptor,
    tracker: Arc<ConnectionTracker>,
    mut serving: Serving<A>,
) {
    let at_limit = metrics::counter!("meridian_http_connection_limit_reached_total");
    // Since when the kernel's queue has not been empty. A connection may have waited in it for that long.
    let mut queued_since = Instant::now();
    loop {
        at_limit.increment(u64::from(tracker.is_at_limit()));
        let next = async {
            tracker.space().await;
            coop::consume_budget().await;
            let mut accepting = pin!(acceptor.accept());
            if let Some(queued) = coop::unconstrained(accepting.as_mut()).now_or_never() {
                return queued;
            }
            let arrived = accepting.await;
            queued_since = Instant::now();
            arrived
        };
        let (stream, remote) = tokio::select! {
            next = next => next,
            // An error means that the server is gone.
            _ = serving.stage.wait_for(|stage| *stage >= Stage::Closed) => return,
        };
        let (connection_auth, eviction) = tracker.enter(remote.ip().to_canonical());
        let connection = serve(serving.clone(), stream, remote, queued_since, connection_auth);
        tokio::spawn(async move {
            tokio::select! {
                () = connection => {}
                () = await_eviction(eviction) => record_slow_client(remote, "it is unauthenticated, and other connections are waiting"),
            }
        });
    }
}

/// Completes when the connection is evicted, and never if it becomes exempt from eviction.
async fn await_eviction(eviction: oneshot::Receiver<()>) {
    if eviction.await.is_err() {
        std::future::pending().await
    }
}

/// Waits for the turn of a new connection, and completes the TLS handshake if its first byte begins one. Returns `None`
/// after a failure or a timeout, or if the client has left.
async fn open(
    stream: SwitchedIo<TcpStream>,
    encryption: Option<&Encryption>,
    handshakes: &NewConnections,
    limits: &ListenLimits,
    remote: SocketAddr,
    queued_since: Instant,
) -> Option<(TlsIo, ClientSocket)> {
    let is_handshake = encryption.is_some()
        && tokio::time::timeout(limits.idle, stream.first_byte()).await.ok()?.ok()??
            == TLS_HANDSHAKE;
    let socket = ClientSocket::new(stream);
    let (Some(encryption), true) = (encryption, is_handshake) else {
        let departure = Departure::of_request_since(&socket, queued_since);
        handshakes.plain.run(async {}, || departure.has_happened()).await?;
        // If the turn was free, the state of the socket is known only now.
        if departure.has_happened() {
            return None;
        }
        return Some((MaybeTls::Plain(socket.clone()), socket));
    };
    let handshake = tls::accept(socket.clone(), encryption.tls.https());
    let handshake = Box::pin(handshakes.encrypted.run(handshake, || socket.is_closed()));
    let result = tokio::time::timeout(limits.head, handshake).await;
    match result {
        Ok(None) => None,
        Ok(Some(Ok(encrypted))) => Some((encrypted, socket)),
        Ok(Some(Err(error))) => {
            tracing::debug!(%remote, reason = tls::explain(&error), "a TLS handshake failed");
            metrics::counter!("meridian_tls_handshakes_failed_total").increment(1);
            None
        }
        Err(_) => {
            record_slow_client(remote, "the TLS handshake is incomplete");
            None
        }
    }
}

fn record_slow_client(remote: SocketAddr, reason: &str) {
    tracing::debug!(%remote, reason, "a client was too slow");
    metrics::counter!("meridian_http_slow_clients_total").increment(1);
}

async fn serve<A: HttpHandler>(
    serving: Serving<A>,
    stream: SwitchedIo<TcpStream>,
    remote: SocketAddr,
    queued_since: Instant,
    connection_auth: ConnectionAuth,
) {
    let Serving { handler, encryption, handshakes, limits, mut stage, alive } = serving;
    let opened = tokio::select! {
        biased;
        opened = open(stream, encryption.as_ref(), &handshakes, &limits, remote, queued_since) => opened,
        // The client has not sent a request yet, so none is lost.
        _ = stage.wait_for(|stage| *stage >= Stage::Finishing) => None,
    };
    let Some((stream, socket)) = opened else { return };
    let is_encrypted = stream.is_encrypted();
    let holder = stream.holder();
    let role =
        encryption.as_ref().zip(holder).and_then(|(encryption, it)| encryption.tls.role_of(&it));
    if role.is_some() {
        connection_auth.mark_authenticated();
    }
    let caller = Caller { address: remote, is_encrypted, role };
    let is_refused = !is_encrypted && encryption.is_some_and(|encryption| encryption.is_required);
    let activity = Arc::new(Activity::default());
    let io = WatchedIo::new(stream, activity.clone());
    // Each request increments a single reference count, which no other connection contends for.
    let shared = Arc::new((handler, activity.clone(), stage.clone(), connection_auth));
    let service = service_fn(move |mut request: Request<Incoming>| {
        let shared = Arc::clone(&shared);
        request.extensions_mut().insert(Departure::of_new_request(&socket));
        async move {
            let (handler, activity, stage, connection_auth) = &*shared;
            let _in_progress = activity.begin();
            let response = if is_refused {
                with_connection_close(handler.tls_required_response(TLS_REQUIRED_MESSAGE))
            } else {
                let in_progress = pin!(handler.answer(request, caller, connection_auth));
                let completed =
                    panics::catch_future(pin!(deferred_writes::batched(in_progress))).await;
                completed.unwrap_or_else(|panic| panic_response(&**handler, &*panic, remote))
            };
            if response.status().is_success() {
                connection_auth.record_success();
            }
            let is_last = *stage.borrow() > Stage::Serving;
            Ok::<_, !>(if is_last { with_connection_close(response) } else { response })
        }
    });
    let watch = Watch::new(activity, limits.head, limits.idle);
    let mut builder = http1::Builder::new();
    // Without `half_close`, hyper would drop the handler of a client that leaves, even halfway through an operation.
    builder.half_close(true).max_buf_size(HEAD_BYTES_MAX).max_header_size(HEAD_BYTES_MAX);
    let connection = Box::pin(builder.serve_connection(TokioIo::new(io), service));
    serve_connection(connection, watch, stage, remote).await;
    drop(alive);
}

/// Runs a connection until it closes or stalls, or the server stops.
async fn serve_connection<S>(
    mut connection: Pin<Box<http1::Connection<TokioIo<WatchedIo<TlsIo>>, S>>>,
    mut watch: Watch,
    mut stage: watch::Receiver<Stage>,
    remote: SocketAddr,
) where
    S: HttpService<Incoming, ResBody = Body, Error = !> + Send,
    S::Future: Send + 'static,
{
    let mut ticks = tokio::time::interval(watch.period());
    ticks.tick().await;
    loop {
        let event = when_woken(async {
            tokio::select! {
                _ = ticks.tick() => None,
                changed = stage.changed() => {
                    Some(if changed.is_ok() { *stage.borrow_and_update() } else { Stage::Dropping })
                }
            }
        });
        let next_stage = tokio::select! {
            biased;
            ended = &mut connection => {
                if let Err(error) = ended {
                    tracing::debug!(%remote, %error, "a client connection failed");
                }
                break;
            }
            next_stage = event => next_stage,
        };
        match next_stage {
            None => match watch.check() {
                ConnectionStatus::Active => {}
                ConnectionStatus::Idle => connection.as_mut().graceful_shutdown(),
                ConnectionStatus::Stuck(reason) => break record_slow_client(remote, reason),
            },
            Some(Stage::Serving | Stage::Ending | Stage::Closed) => {}
            Some(Stage::Finishing) => connection.as_mut().graceful_shutdown(),
            Some(Stage::Dropping) => break,
        }
    }
}

/// Awaits a rare event. The future is polled only when it was woken itself, not whenever its task is.
async fn when_woken<F: Future>(event: F) -> F::Output {
    FuturesUnordered::from_iter([event]).next().await.expect("the set has one future")
}

/// Marks a response so that the connection is closed after it.
pub fn with_connection_close(mut response: HttpResponse) -> HttpResponse {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

fn panic_response(
    handler: &impl HttpHandler,
    panic: &(dyn std::any::Any + Send),
    remote: SocketAddr,
) -> HttpResponse {
    tracing::error!(%remote, panic = panics::message(panic), "a request panicked");
    metrics::counter!("meridian_http_panics_total").increment(1);
    handler.panic_response()
}
