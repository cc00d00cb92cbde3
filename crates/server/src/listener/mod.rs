//! Serves HTTP connections with or without TLS: accepts them, times out slow clients and shuts down
//! gracefully.
//!
//! # Invariants
//!
//! - Connections are limited in number, TLS handshake time, time and size of the request head, and
//!   idle time. Unauthenticated clients cannot lock out other clients.
//! - Requests arrive at [`Answer`] in the form of HTTP/1.1.
//! - A client that half-closes its connection after a request still gets the response.
//! - A panic in a handler produces the response [`Answer::panicked`] and is logged as an ERROR.
//! - After [`HttpServer::stop`] no connection is left.
//! - After [`HttpServer::wind_down`], only long-idle connections remain.
//!
//! Tested by `listener/tests.rs` and `listener/tls_tests.rs`.

mod activity;
mod connection;
mod deferred_writes;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;
mod unauthenticated;

use activity::{Activity, Verdict, Watch, WatchedIo};
use bytes::Bytes;
use connection::{Connection, as_http1};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::{HttpService, service_fn};
use meridian_base::panics;
use meridian_client::open_files::{self, Budget};
use meridian_client::tls::{self, Encryption, MaybeTls, Role};
use meridian_transport::{Acceptor, Switch, SwitchedIo};
use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use unauthenticated::ConnectionTracker;

pub use deferred_writes::note_idle_thread;
pub use unauthenticated::Standing;

type Body = Full<Bytes>;
type TlsIo = MaybeTls<SwitchedIo<TcpStream>>;

/// What every answer is made of.
pub type HttpResponse = Response<Body>;

/// Who is at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    pub address: SocketAddr,
    pub is_encrypted: bool,
    /// What its certificate says that it may do in this cluster.
    pub role: Option<Role>,
}

/// The first byte of a TLS handshake; no request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// The answer to a request that is not encrypted and has to be.
const NEEDS_TLS: &str =
    "this listener accepts only encrypted requests: use https:// in place of http://";

/// How long clients are told to use another connection. Most send something within that time.
const ENDING: Duration = Duration::from_secs(1);
/// How long a connection that was accepted last may take to send its request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Answers the requests of a listener.
pub trait Answer: Send + Sync + 'static {
    fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        standing: &Standing,
    ) -> impl Future<Output = HttpResponse> + Send;

    /// The answer to a request whose handling panicked.
    fn panicked(&self) -> HttpResponse;

    /// The answer to a request that is not encrypted where it has to be; `text` says so.
    fn needs_tls(&self, text: &'static str) -> HttpResponse {
        let mut response = HttpResponse::new(Full::from(text));
        *response.status_mut() = StatusCode::BAD_REQUEST;
        response
    }
}

/// Limits on what a client may hold.
#[derive(Debug, Clone, Copy)]
pub struct ListenLimits {
    /// Most connections at once; more wait in the kernel's queue.
    pub connections_max: usize,
    /// Most of them on which nobody has proven yet who they are.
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
    /// Serve, and end each connection with its next answer.
    Ending,
    /// The same, and accept nothing.
    Closed,
    /// Accept nothing; finish what is in flight.
    Finishing,
    Dropping,
}

/// A running listener. Dropping it ends it without grace.
pub struct HttpServer {
    local: SocketAddr,
    stage: watch::Sender<Stage>,
    connections: mpsc::Receiver<()>,
    /// Dropped with the server, which ends the tasks.
    _accepting: JoinSet<()>,
}

impl HttpServer {
    /// Serves `listener` with `answer`. While `switch` is on, nothing is read, written or accepted.
    pub fn start<A: Answer>(
        listener: TcpListener,
        switch: Switch,
        limits: ListenLimits,
        answer: Arc<A>,
    ) -> std::io::Result<Self> {
        Self::start_with(listener, None, switch, limits, answer)
    }

    /// The same, with TLS where `encryption` is given.
    pub fn start_with<A: Answer>(
        listener: TcpListener,
        encryption: Option<Encryption>,
        switch: Switch,
        limits: ListenLimits,
        answer: Arc<A>,
    ) -> std::io::Result<Self> {
        Self::start_pair((listener, answer), None, encryption, switch, limits)
    }

    /// The same, with an optional second listener. The limits apply to both together, and both stop together.
    pub fn start_pair<A: Answer>(
        first: (TcpListener, Arc<A>),
        second: Option<(TcpListener, Arc<A>)>,
        encryption: Option<Encryption>,
        switch: Switch,
        limits: ListenLimits,
    ) -> std::io::Result<Self> {
        let local = first.0.local_addr()?;
        // Prometheus sees an increase only of what it has read before.
        metrics::counter!("meridian_http_panics_total").increment(0);
        let (stage, seen) = watch::channel(Stage::Serving);
        let (alive, connections) = mpsc::channel(1);
        let tracker = ConnectionTracker::new(limits);
        let mut accepting = JoinSet::new();
        for (listener, answer) in std::iter::once(first).chain(second) {
            let (encryption, stage, alive) = (encryption.clone(), seen.clone(), alive.clone());
            let serving = Serving { answer, encryption, limits, stage, alive };
            let acceptor = Acceptor::new(listener, switch.clone());
            accepting.spawn(accept(acceptor, tracker.clone(), serving));
        }
        Ok(HttpServer { local, stage, connections, _accepting: accepting })
    }

    /// The address of its first listener.
    pub fn local(&self) -> SocketAddr {
        self.local
    }

    /// Has clients use other connections: each ends with its next answer, and at last none is accepted any more. To be
    /// followed by [`HttpServer::stop`].
    pub async fn wind_down(&self) {
        self.stage.send_replace(Stage::Ending);
        tokio::time::sleep(ENDING).await;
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

struct Serving<A> {
    answer: Arc<A>,
    encryption: Option<Encryption>,
    limits: ListenLimits,
    stage: watch::Receiver<Stage>,
    /// Dropped with the last connection.
    alive: mpsc::Sender<()>,
}

impl<A> Clone for Serving<A> {
    fn clone(&self) -> Self {
        Serving {
            answer: self.answer.clone(),
            encryption: self.encryption.clone(),
            limits: self.limits,
            stage: self.stage.clone(),
            alive: self.alive.clone(),
        }
    }
}

async fn accept<A: Answer>(
    acceptor: Acceptor,
    tracker: Arc<ConnectionTracker>,
    mut serving: Serving<A>,
) {
    let at_limit = metrics::counter!("meridian_http_connection_limit_reached_total");
    loop {
        at_limit.increment(u64::from(tracker.connections() >= serving.limits.connections_max));
        let next = async {
            tracker.space().await;
            acceptor.accept().await
        };
        let (stream, remote) = tokio::select! {
            next = next => next,
            // An error means that the server is gone.
            _ = serving.stage.wait_for(|stage| *stage >= Stage::Closed) => return,
        };
        let (standing, leave) = tracker.enter(remote.ip().to_canonical());
        let connection = serve(serving.clone(), stream, remote, standing);
        tokio::spawn(async move {
            tokio::select! {
                () = connection => {}
                () = evicted(leave) => slow(remote, "it is unauthenticated, and other connections are waiting"),
            }
        });
    }
}

/// Waits until a connection has to end; for ever if it need not.
async fn evicted(leave: oneshot::Receiver<()>) {
    if leave.await.is_err() {
        std::future::pending().await
    }
}

/// Waits for the first byte of a connection, and for the TLS handshake that it begins. None where nothing comes of it.
async fn open(
    stream: SwitchedIo<TcpStream>,
    encryption: &Encryption,
    limits: &ListenLimits,
    remote: SocketAddr,
) -> Option<TlsIo> {
    let first = tokio::time::timeout(limits.idle, stream.first_byte()).await.ok()?.ok()??;
    if first != TLS_HANDSHAKE {
        return Some(MaybeTls::Plain(stream));
    }
    let shaking = tls::accept(stream, encryption.tls.https());
    match tokio::time::timeout(limits.head, shaking).await {
        Ok(Ok(encrypted)) => Some(encrypted),
        Ok(Err(error)) => {
            tracing::debug!(%remote, reason = tls::explain(&error), "a TLS handshake failed");
            metrics::counter!("meridian_tls_handshakes_failed_total").increment(1);
            None
        }
        Err(_) => {
            slow(remote, "the TLS handshake is incomplete");
            None
        }
    }
}

fn slow(remote: SocketAddr, reason: &str) {
    tracing::debug!(%remote, reason, "a client was too slow");
    metrics::counter!("meridian_http_slow_clients_total").increment(1);
}

async fn serve<A: Answer>(
    serving: Serving<A>,
    stream: SwitchedIo<TcpStream>,
    remote: SocketAddr,
    standing: Standing,
) {
    let Serving { answer, encryption, limits, mut stage, alive } = serving;
    let stream = match &encryption {
        None => MaybeTls::Plain(stream),
        Some(encryption) => {
            let opened = tokio::select! {
                opened = open(stream, encryption, &limits, remote) => opened,
                // It has asked nothing yet.
                _ = stage.wait_for(|stage| *stage >= Stage::Finishing) => None,
            };
            let Some(stream) = opened else { return };
            stream
        }
    };
    let (is_encrypted, speaks_http2) = (stream.is_encrypted(), stream.speaks_http2());
    let holder = stream.holder();
    let role = encryption.as_ref().zip(holder).and_then(|(ours, it)| ours.tls.role_of(&it));
    if role.is_some() {
        standing.become_known();
    }
    let caller = Caller { address: remote, is_encrypted, role };
    let is_refused = !is_encrypted && encryption.is_some_and(|ours| ours.is_required);
    let activity = Arc::new(Activity::new(speaks_http2));
    let io = WatchedIo::new(stream, activity.clone());
    // One count of references for each request, which no other connection touches.
    let shared = Arc::new((answer, activity.clone(), stage.clone(), standing));
    let service = service_fn(move |mut request: Request<Incoming>| {
        let shared = Arc::clone(&shared);
        async move {
            let (answer, activity, stage, standing) = &*shared;
            let _answering = activity.begin();
            as_http1(&mut request);
            let response = if is_refused {
                closing(answer.needs_tls(NEEDS_TLS))
            } else {
                let answering = pin!(answer.answer(request, caller, standing));
                let answered =
                    panics::catch_future(pin!(deferred_writes::in_turn(answering))).await;
                answered.unwrap_or_else(|panic| panicked(&**answer, &*panic, remote))
            };
            if response.status().is_success() {
                standing.served();
            }
            let is_last = !speaks_http2 && *stage.borrow() > Stage::Serving;
            Ok::<_, Infallible>(if is_last { closing(response) } else { response })
        }
    });
    let watch = Watch::new(activity, limits.head, limits.idle);
    let connection = Connection::new(io, speaks_http2, service);
    serve_connection(connection, watch, stage, remote).await;
    drop(alive);
}

/// Runs a connection until it ends, stands still, or the server stops.
async fn serve_connection<S>(
    mut connection: Connection<S>,
    mut watch: Watch,
    mut stage: watch::Receiver<Stage>,
    remote: SocketAddr,
) where
    S: HttpService<Incoming, ResBody = Body, Error = Infallible> + Send,
    S::Future: Send + 'static,
{
    let speaks_http2 = matches!(connection, Connection::Two { .. });
    let mut ticks = tokio::time::interval(watch.period());
    ticks.tick().await;
    loop {
        let event = seldom(async {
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
                Verdict::Fine => {}
                Verdict::Idle => connection.finish(),
                Verdict::Stuck(reason) => break slow(remote, reason),
            },
            // HTTP/2 has a message for it, after which no request is lost either.
            Some(Stage::Ending) if speaks_http2 => connection.finish(),
            Some(Stage::Serving | Stage::Ending | Stage::Closed) => {}
            Some(Stage::Finishing) => connection.finish(),
            Some(Stage::Dropping) => break,
        }
    }
}

/// Waits for what happens seldom: it is polled when it was woken itself, not whenever its task is.
async fn seldom<F: Future>(event: F) -> F::Output {
    FuturesUnordered::from_iter([event]).next().await.expect("it has one future")
}

/// Ends the connection after an answer.
pub(crate) fn closing(mut response: HttpResponse) -> HttpResponse {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

fn panicked(
    answer: &impl Answer,
    panic: &(dyn std::any::Any + Send),
    remote: SocketAddr,
) -> HttpResponse {
    tracing::error!(%remote, panic = panics::message(panic), "a request panicked");
    metrics::counter!("meridian_http_panics_total").increment(1);
    answer.panicked()
}
