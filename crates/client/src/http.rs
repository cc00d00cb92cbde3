//! A client for one HTTP/1.1 endpoint, with or without TLS, with a pool of keep-alive connections.
//!
//! # Invariants
//!
//! - A request is sent at most once. Only one whose bytes certainly never left (its pooled
//!   connection was already closed) is sent again, on a new connection.
//! - A connection carries one request at a time and returns to the pool only after the whole
//!   response was read.
//! - An abandoned request does not cost a handshake. A handshake in progress continues, and over
//!   TLS so does the wait for the response, for a bounded number of requests. A TLS connection
//!   costs more than a request, so under load clients would otherwise spend their time
//!   reconnecting, which would make every request late.
//!
//! Tested by `http/tests.rs` against sockets that respond, close the connection, or accept no connection.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Body;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use crate::aws_profile::Environment;
use crate::route::Route;
use crate::tls::{MaybeTls, Trust};

/// The header that names the region whose node responded.
pub const REGION_HEADER: &str = "x-meridian-region";
/// The header in which an overloaded server asks for a backoff, in milliseconds.
pub const RETRY_AFTER_HEADER: &str = "x-amz-retry-after";
/// The header of `/health/ready` that has the id of the node. A router's response lacks it.
pub const NODE_HEADER: &str = "x-meridian-node";

/// The largest response that is read. DynamoDB's pages end at 1 MB, and its batch reads at 16 MB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The most idle connections in a pool.
const IDLE_CONNECTIONS_MAX: usize = 2048;
/// A connection that was idle for longer is not used again: the peer may be closing it.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A connection that has been idle for longer will expire unless it is renewed, and does not count as spare.
const SPARE_IDLE_MAX: Duration = Duration::from_secs(30);
/// How long the response to an abandoned request is awaited, so that its connection can be reused.
const ABANDONED_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The most abandoned requests per endpoint whose responses are awaited. The connections of any others are closed.
const ABANDONED_REQUESTS_MAX: usize = 64;
/// Maximum concurrent TLS handshakes with one endpoint. After a failover all clients of the region
/// reconnect, and a handshake costs more than a request.
pub const HANDSHAKES_MAX: usize = 8;
/// The connect timeout. An unreachable machine sends no refusal, so only a timeout ends the attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The connect timeout outside the cluster, where it includes the connection that a proxy opens.
const EXTERNAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum NoResponse {
    /// No byte of the request was written. The kind is `WouldBlock` if too many other requests were connecting, and
    /// `Interrupted` if the caller withdrew the request.
    #[error("not sent: {0}")]
    NotSent(io::Error),
    /// The request may have been received. The kind is `TimedOut` if no response arrived in time, and
    /// `OutOfMemory` if [`ReserveBody`] refused the response.
    #[error("no answer: {0}")]
    Unknown(io::Error),
}

/// Reserves memory for a response body of the given length until the result is dropped. Returns `None` if there is none.
pub type ReserveBody = Arc<dyn Fn(usize) -> Option<Box<dyn Send>> + Send + Sync>;

/// When the latest part of a response arrived. Clones share that time.
#[derive(Clone)]
pub struct Progress(Arc<ProgressState>);

struct ProgressState {
    latest: Mutex<Option<Instant>>,
    reserve: ReserveBody,
}

impl Progress {
    /// A response for which `reserve` has no memory is not read, and its connection is closed.
    pub fn new(reserve: ReserveBody) -> Self {
        Progress(Arc::new(ProgressState { latest: Mutex::new(None), reserve }))
    }

    /// `None` until the response has begun.
    pub fn latest(&self) -> Option<Instant> {
        *self.0.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self) {
        *self.0.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// An HTTP/1.1 connection.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    opened: Instant,
}

impl Connection {
    /// Starts an HTTP connection over a stream. Requires a tokio runtime.
    pub async fn over<S>(stream: S) -> io::Result<Connection>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // The task ends when the sender is dropped or the peer closes the connection. The call receives its error.
        tokio::spawn(connection);
        sender.ready().await.map_err(io::Error::other)?;
        Ok(Connection { sender, opened: Instant::now() })
    }
}

/// The prefix of an address that requires TLS.
const HTTPS_PREFIX: &str = "https://";

/// Connects to `host:port`, or with TLS to `https://host:port`, in which case the server's certificate must name the
/// host.
pub async fn connect(target: &str, trust: Option<&Trust>) -> io::Result<MaybeTls<TcpStream>> {
    let address = target.strip_prefix(HTTPS_PREFIX);
    let stream = crate::tcp::connect(address.unwrap_or(target)).await?;
    // This option affects only latency, and a closed socket fails at the first write anyway.
    let _ = stream.set_nodelay(true);
    let Some(address) = address else { return Ok(MaybeTls::Plain(stream)) };
    let trust = trust.cloned().map_or_else(|| Trust::of_address(address), Ok)?;
    trust.encrypt(stream, address).await
}

/// Accepts a certificate from an authority of the system, as well as from the cluster's, at the load balancer's URL. Call
/// this before the first connection to it.
pub fn trust_load_balancer(url: &str) -> anyhow::Result<()> {
    match authority(url)?.strip_prefix(HTTPS_PREFIX) {
        Some(address) => Trust::install_for_load_balancer(address).map_err(anyhow::Error::msg),
        None => Ok(()),
    }
}

/// Boxed, so that it is not compiled again in every crate that calls an endpoint.
fn connect_external(
    route: Arc<Route>,
    trust: Option<Trust>,
) -> BoxFuture<'static, io::Result<Connection>> {
    Box::pin(async move {
        Connection::over(timeout(EXTERNAL_CONNECT_TIMEOUT, route.connect(trust)).await??).await
    })
}

/// Removes the scheme from `https://host:port`, and returns `host:port` unchanged.
pub fn address(target: &str) -> &str {
    target.strip_prefix(HTTPS_PREFIX).unwrap_or(target)
}

/// An endpoint: `host:port`, or `https://host:port`.
pub struct Endpoint {
    target: String,
    /// The trusted CAs, or `None` for the default of the process.
    trust: Option<Trust>,
    /// `None` for an endpoint inside the cluster.
    route: Option<Arc<Route>>,
    pool: Arc<Pool>,
    /// Limits the concurrent connection attempts.
    connecting: Arc<Semaphore>,
    /// Limits the abandoned requests whose responses are still awaited.
    abandoned_permits: Arc<Semaphore>,
}

/// Idle connections for later requests.
#[derive(Default)]
struct Pool {
    /// Each connection with the time at which it became idle, oldest first.
    idle: Mutex<VecDeque<(Connection, Instant)>>,
    /// Notified when a connection becomes idle.
    freed: Notify,
    /// See [`Endpoint::with_connection_age_max`].
    age_max: Option<Duration>,
}

impl Endpoint {
    /// Creates an endpoint without connecting to it.
    pub fn new(target: impl Into<String>) -> Endpoint {
        let target = target.into();
        let is_encrypted = target.starts_with(HTTPS_PREFIX);
        let plain = Endpoint {
            target,
            trust: None,
            route: None,
            pool: Arc::default(),
            connecting: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            abandoned_permits: Arc::new(Semaphore::new(0)),
        };
        if is_encrypted { plain.with_connect_limit(HANDSHAKES_MAX) } else { plain }
    }

    /// Limits the concurrent connection attempts. Other requests wait for a permit or for an idle connection, because a
    /// handshake for every request would overload the server if handshakes cost more than requests. For the same
    /// reason, a connection then outlives an abandoned request.
    pub fn with_connect_limit(self, connections: usize) -> Endpoint {
        let permits = |number| Arc::new(Semaphore::new(number));
        Endpoint {
            connecting: permits(connections),
            abandoned_permits: permits(ABANDONED_REQUESTS_MAX),
            ..self
        }
    }

    /// Starts no request on a connection of this age. A new connection resolves the host name again, so even a busy
    /// client follows a change in DNS or in a TCP load balancer.
    pub fn with_connection_age_max(self, age_max: Duration) -> Endpoint {
        Endpoint { pool: Arc::new(Pool { age_max: Some(age_max), ..Pool::default() }), ..self }
    }

    /// Uses these CAs instead of the default of the process.
    pub fn with_trust(self, trust: Trust) -> Endpoint {
        Endpoint { trust: Some(trust), ..self }
    }

    /// For an endpoint outside the cluster: [`Endpoint::call`] uses the environment's proxy, and TCP keep-alive.
    pub fn external(self) -> Endpoint {
        let is_encrypted = self.target.starts_with(HTTPS_PREFIX);
        let route = Route::find(&Environment::of_process(), self.address(), is_encrypted);
        Endpoint { route: Some(Arc::new(route)), ..self }
    }

    /// The value of the header `Host`. It omits the default port, which a proxy would remove.
    pub fn host(&self) -> &str {
        let port = if self.target.starts_with(HTTPS_PREFIX) { ":443" } else { ":80" };
        self.address().strip_suffix(port).unwrap_or(self.address())
    }

    /// `host:port`.
    pub fn address(&self) -> &str {
        address(&self.target)
    }

    /// `http://host:port` or `https://host:port`.
    pub fn url(&self) -> String {
        if self.target.starts_with(HTTPS_PREFIX) {
            self.target.clone()
        } else {
            format!("http://{}", self.target)
        }
    }

    /// Sends one request and reads its whole response. `time` is the timeout, and includes connecting.
    pub async fn call(
        &self,
        mut request: Request<Full<Bytes>>,
        time: Duration,
    ) -> Result<Response<Bytes>, NoResponse> {
        let target = self.target.clone();
        let trust = self.trust.clone();
        let route = self.route.clone();
        if let Some(route) = &route {
            route.prepare(&mut request).map_err(NoResponse::NotSent)?;
        }
        let connect = async move {
            if let Some(route) = route {
                return connect_external(route, trust).await;
            }
            let stream = timeout(CONNECT_TIMEOUT, connect(&target, trust.as_ref())).await??;
            Connection::over(stream).await
        };
        let may_be_sent = AtomicBool::new(false);
        match timeout(time, self.call_over(connect, request, |_| true, &may_be_sent, None)).await {
            Ok(Ok(response)) => {
                let checked = self.route.as_ref().map(|it| it.check(response.status().as_u16()));
                checked.transpose().map(|_| response).map_err(NoResponse::Unknown)
            }
            Ok(result) => result,
            Err(elapsed) if may_be_sent.load(Ordering::Relaxed) => {
                Err(NoResponse::Unknown(elapsed.into()))
            }
            Err(elapsed) => Err(NoResponse::NotSent(elapsed.into())),
        }
    }

    /// Sends one request over an idle connection, or over the one that `connect` opens, and reads the whole response.
    /// There is no timeout. A caller that drops the future learns from `may_be_sent` whether the server may have
    /// received the request.
    ///
    /// `confirm` is called once a connection is ready. It completes the headers, or returns false to withdraw the request.
    pub async fn call_over(
        &self,
        connect: impl Future<Output = io::Result<Connection>> + Send + 'static,
        mut request: Request<Full<Bytes>>,
        mut confirm: impl FnMut(&mut HeaderMap) -> bool,
        may_be_sent: &AtomicBool,
        progress: Option<&Progress>,
    ) -> Result<Response<Bytes>, NoResponse> {
        let connect_deadline = Instant::now() + CONNECT_TIMEOUT;
        let mut connect_permit = None;
        let connect_permit = loop {
            if let Some(connection) = self.pool.take() {
                // Release the permit, so that another request can connect meanwhile.
                connect_permit = None;
                if !confirm(request.headers_mut()) {
                    return Err(self.withdraw(connection));
                }
                match self.exchange(connection, request, may_be_sent, progress).await {
                    Ok(result) => return result,
                    Err(unsent) => request = unsent,
                }
                continue;
            }
            if let Some(connect_permit) = connect_permit {
                break connect_permit;
            }
            tokio::select! {
                biased;
                acquired = Arc::clone(&self.connecting).acquire_owned() => connect_permit = Some(acquired),
                () = self.pool.freed.notified() => {}
                () = sleep_until(connect_deadline) => return Err(NoResponse::NotSent(ErrorKind::WouldBlock.into())),
            }
        };
        let (sender, receiver) = oneshot::channel();
        let pool = Arc::clone(&self.pool);
        tokio::spawn(async move {
            if let Err(Ok(unused)) = sender.send(connect.await) {
                pool.put(unused);
            }
            drop(connect_permit);
        });
        let connection =
            receiver.await.unwrap_or_else(|_| Err(io::Error::other("connecting ended")));
        let connection = connection.map_err(NoResponse::NotSent)?;
        if !confirm(request.headers_mut()) {
            return Err(self.withdraw(connection));
        }
        self.exchange(connection, request, may_be_sent, progress).await.unwrap_or_else(|_unsent| {
            Err(NoResponse::NotSent(io::Error::other(
                "the connection was closed before the request was sent",
            )))
        })
    }

    fn withdraw(&self, unused: Connection) -> NoResponse {
        self.pool.put(unused);
        NoResponse::NotSent(ErrorKind::Interrupted.into())
    }

    #[expect(clippy::result_large_err, reason = "the response is as large as the request")]
    async fn exchange(
        &self,
        connection: Connection,
        request: Request<Full<Bytes>>,
        may_be_sent: &AtomicBool,
        progress: Option<&Progress>,
    ) -> ExchangeResult {
        may_be_sent.store(true, Ordering::Relaxed);
        let in_flight = exchange(Arc::clone(&self.pool), connection, request, progress.cloned());
        let result = Exchange {
            in_flight: Some(Box::pin(in_flight)),
            abandoned_permits: &self.abandoned_permits,
        }
        .await;
        may_be_sent.store(result.is_ok(), Ordering::Relaxed);
        result
    }

    /// Closes the idle connections that have expired, and counts those that will be usable for some more seconds.
    pub fn spare_connections(&self) -> usize {
        let mut idle = self.pool.idle();
        idle.retain(|(connection, since)| {
            !connection.sender.is_closed() && since.elapsed() <= IDLE_MAX
        });
        idle.iter().filter(|(_, since)| since.elapsed() <= SPARE_IDLE_MAX).count()
    }

    /// Makes the oldest idle connection a spare one again, by sending `request` over it, which costs far less than a
    /// handshake. Returns false if no connection needed that, or if it has failed.
    pub async fn renew_connection(&self, request: Request<Full<Bytes>>) -> bool {
        let aging = self.pool.idle().pop_front_if(|(_, since)| since.elapsed() > SPARE_IDLE_MAX);
        let Some((connection, _)) = aging else { return false };
        let renewal = exchange(Arc::clone(&self.pool), connection, request, None);
        matches!(timeout(CONNECT_TIMEOUT, renewal).await, Ok(Ok(Ok(_))))
    }

    /// Adds a connection for later requests.
    pub fn add_connection(&self, connection: Connection) {
        self.pool.put(connection);
    }

    /// Closes the connections that are idle.
    pub fn close_idle(&self) {
        self.pool.idle().clear();
    }
}

/// The outcome of a request, or the request itself if it was not sent.
type ExchangeResult = Result<Result<Response<Bytes>, NoResponse>, Request<Full<Bytes>>>;

#[expect(clippy::result_large_err, reason = "the response is as large as the request")]
async fn exchange(
    pool: Arc<Pool>,
    mut connection: Connection,
    request: Request<Full<Bytes>>,
    progress: Option<Progress>,
) -> ExchangeResult {
    let response = match connection.sender.try_send_request(request).await {
        Ok(response) => response,
        Err(mut error) => {
            return match error.take_message() {
                Some(unsent) => Err(unsent),
                None => Ok(Err(NoResponse::Unknown(io::Error::other(error.into_error())))),
            };
        }
    };
    let (head, body) = response.into_parts();
    let length = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let reservation = progress.as_ref().map(|progress| (progress.0.reserve)(length));
    if matches!(reservation, Some(None)) {
        return Ok(Err(NoResponse::Unknown(ErrorKind::OutOfMemory.into())));
    }
    let body = body.map_frame(move |frame| {
        if let Some(progress) = &progress {
            progress.record();
        }
        frame
    });
    Ok(match Limited::new(body, RESPONSE_BYTES_MAX).collect().await {
        Ok(body) => {
            pool.put(connection);
            Ok(Response::from_parts(head, body.to_bytes()))
        }
        Err(error) => Err(NoResponse::Unknown(io::Error::other(error))),
    })
}

/// An exchange that continues in the background when it is dropped, if a permit is available.
struct Exchange<'e> {
    in_flight: Option<Pin<Box<dyn Future<Output = ExchangeResult> + Send>>>,
    abandoned_permits: &'e Arc<Semaphore>,
}

impl Future for Exchange<'_> {
    type Output = ExchangeResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ExchangeResult> {
        let Some(in_flight) = &mut self.in_flight else { return Poll::Pending };
        let result = ready!(in_flight.as_mut().poll(cx));
        self.in_flight = None;
        Poll::Ready(result)
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        let Some(in_flight) = self.in_flight.take() else { return };
        let permit = Arc::clone(self.abandoned_permits).try_acquire_owned();
        if let (Ok(permit), Ok(runtime)) = (permit, Handle::try_current()) {
            runtime.spawn(async move {
                // A timeout or an error closes the connection.
                let _ = timeout(ABANDONED_RESPONSE_TIMEOUT, in_flight).await;
                drop(permit);
            });
        }
    }
}

impl Pool {
    fn idle(&self) -> MutexGuard<'_, VecDeque<(Connection, Instant)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_too_old(&self, connection: &Connection) -> bool {
        self.age_max.is_some_and(|age_max| connection.opened.elapsed() >= age_max)
    }

    fn take(&self) -> Option<Connection> {
        let mut idle = self.idle();
        while let Some((connection, since)) = idle.pop_back() {
            if since.elapsed() > IDLE_MAX {
                // The remaining connections are even older.
                idle.clear();
                return None;
            }
            if connection.sender.is_ready() && !self.is_too_old(&connection) {
                return Some(connection);
            }
        }
        None
    }

    /// Returns a connection to the pool.
    fn put(&self, connection: Connection) {
        let mut idle = self.idle();
        if !connection.sender.is_closed() && idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push_back((connection, Instant::now()));
            self.freed.notify_one();
        }
    }
}

/// Converts `http://host:port/` to `host:port`, and `https://host:port/` to `https://host:port`.
pub fn authority(url: &str) -> anyhow::Result<String> {
    let uri: http::Uri = url.parse()?;
    let (prefix, port) = match uri.scheme_str() {
        Some("http") => ("", 80),
        Some("https") => (HTTPS_PREFIX, 443),
        _ => anyhow::bail!("{url} is neither an http:// nor an https:// address"),
    };
    let host = uri.host().ok_or_else(|| anyhow::anyhow!("{url} has no host"))?;
    Ok(format!("{prefix}{host}:{}", uri.port_u16().unwrap_or(port)))
}

#[cfg(test)]
mod tests;
