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
//! Tested below against sockets that answer, hang up and take nobody.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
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

/// The header in which a router names the region whose node responded.
pub const REGION_HEADER: &str = "x-meridian-region";

/// Largest answer that is read, in bytes: DynamoDB pages end at 1 MB, batch reads at 16 MB.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Most connections kept for the next requests.
const IDLE_CONNECTIONS_MAX: usize = 1024;
/// A connection that was idle for longer is not used again: the peer may be closing it.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A connection that has been idle for longer is about to expire, and does not count as spare.
const SPARE_IDLE_MAX: Duration = Duration::from_secs(50);
/// How long an answer is waited for that nobody wants any more, so that its connection can be used again.
const ABANDONED_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Such answers of one endpoint at the same time; the connections of others are closed.
const UNWANTED_MAX: usize = 64;
/// Maximum concurrent TLS handshakes with one endpoint. After a failover all clients of the region
/// reconnect, and a handshake costs more than a request.
pub const HANDSHAKES_MAX: usize = 8;
/// Connect timeout. A machine that is off the network does not even refuse the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The same outside the cluster, where it includes the connection that a proxy opens.
const EXTERNAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// Not a byte of the request was written. The kind is `WouldBlock` when too many others were connecting.
    #[error("not sent: {0}")]
    NotSent(io::Error),
    /// The request may have been received. The kind is `TimedOut` when no answer came in time.
    #[error("no answer: {0}")]
    Unknown(io::Error),
}

/// When the latest part of a response arrived. Clones share that time.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Mutex<Option<Instant>>>);

impl Progress {
    /// `None` until the response has begun.
    pub fn latest(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// A connection that speaks HTTP/1.1.
pub struct Connection(SendRequest<Full<Bytes>>);

impl Connection {
    /// Begins to speak HTTP over a stream. Needs a tokio runtime.
    pub async fn over<S>(stream: S) -> io::Result<Connection>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ends by itself when the sender is dropped or the peer closes; its error reaches the call.
        tokio::spawn(connection);
        sender.ready().await.map_err(io::Error::other)?;
        Ok(Connection(sender))
    }
}

/// What stands before an address to which everything is encrypted.
const ENCRYPTED: &str = "https://";

/// Connects to `host:port`, or to `https://host:port`, which has to prove that it is that host.
pub async fn connect(to: &str, trust: Option<&Trust>) -> io::Result<MaybeTls<TcpStream>> {
    let address = to.strip_prefix(ENCRYPTED);
    let stream = crate::tcp::connect(address.unwrap_or(to)).await?;
    // Only a matter of speed: a socket that is gone says so at the first write.
    let _ = stream.set_nodelay(true);
    let Some(address) = address else { return Ok(MaybeTls::Plain(stream)) };
    let trust = trust.cloned().map_or_else(Trust::of_process, Ok)?;
    trust.encrypt(stream, address).await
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

/// `host:port`, also of `https://host:port`.
pub fn address(to: &str) -> &str {
    to.strip_prefix(ENCRYPTED).unwrap_or(to)
}

/// An endpoint: `host:port`, or `https://host:port`.
pub struct Endpoint {
    to: String,
    /// Whom to trust; as the whole process where absent.
    trust: Option<Trust>,
    /// None inside the cluster.
    route: Option<Arc<Route>>,
    pool: Arc<Pool>,
    /// A permit for each connection that may be begun at the same time.
    connecting: Arc<Semaphore>,
    /// A permit for each answer that is waited for though nobody wants it.
    unwanted: Arc<Semaphore>,
}

/// Connections for the next requests.
#[derive(Default)]
struct Pool {
    /// With the time since when each is idle, the last used one last.
    idle: Mutex<Vec<(Connection, Instant)>>,
    /// Told when one becomes idle.
    freed: Notify,
}

impl Endpoint {
    /// Names an endpoint; connects to nothing yet.
    pub fn new(to: impl Into<String>) -> Endpoint {
        let to = to.into();
        let is_encrypted = to.starts_with(ENCRYPTED);
        let plain = Endpoint {
            to,
            trust: None,
            route: None,
            pool: Arc::default(),
            connecting: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            unwanted: Arc::new(Semaphore::new(0)),
        };
        if is_encrypted { plain.connecting_at_most(HANDSHAKES_MAX) } else { plain }
    }

    /// Begins at most so many connections at the same time. Other requests wait for that or for a connection that is
    /// idle again: where a handshake costs more than a request, one for each would keep everybody from being served.
    /// For the same reason a connection outlives a request that is given up.
    pub fn connecting_at_most(self, connections: usize) -> Endpoint {
        let permits = |number| Arc::new(Semaphore::new(number));
        Endpoint { connecting: permits(connections), unwanted: permits(UNWANTED_MAX), ..self }
    }

    /// Trusts others than the whole process does.
    pub fn trusting(self, trust: Trust) -> Endpoint {
        Endpoint { trust: Some(trust), ..self }
    }

    /// For an endpoint outside the cluster: [`Endpoint::call`] uses the environment's proxy, and TCP keep-alive.
    pub fn external(self) -> Endpoint {
        let is_encrypted = self.to.starts_with(ENCRYPTED);
        let route = Route::find(&Environment::of_process(), self.address(), is_encrypted);
        Endpoint { route: Some(Arc::new(route)), ..self }
    }

    /// The value of the header `Host`. It omits the default port, which a proxy would remove.
    pub fn host(&self) -> &str {
        let port = if self.to.starts_with(ENCRYPTED) { ":443" } else { ":80" };
        self.address().strip_suffix(port).unwrap_or(self.address())
    }

    /// `host:port`.
    pub fn address(&self) -> &str {
        address(&self.to)
    }

    /// `http://host:port` or `https://host:port`.
    pub fn url(&self) -> String {
        if self.to.starts_with(ENCRYPTED) { self.to.clone() } else { format!("http://{}", self.to) }
    }

    /// Sends one request and reads its whole answer within `time`, connecting included.
    pub async fn call(
        &self,
        mut request: Request<Full<Bytes>>,
        time: Duration,
    ) -> Result<Response<Bytes>, NoAnswer> {
        let (to, trust, route) = (self.to.clone(), self.trust.clone(), self.route.clone());
        if let Some(route) = &route {
            route.prepare(&mut request).map_err(NoAnswer::NotSent)?;
        }
        let connect = async move {
            if let Some(route) = route {
                return connect_external(route, trust).await;
            }
            let stream = timeout(CONNECT_TIMEOUT, connect(&to, trust.as_ref())).await??;
            Connection::over(stream).await
        };
        let is_out = AtomicBool::new(false);
        match timeout(time, self.call_over(connect, request, &is_out, None)).await {
            Ok(Ok(response)) => {
                let checked = self.route.as_ref().map(|it| it.check(response.status().as_u16()));
                checked.transpose().map(|_| response).map_err(NoAnswer::Unknown)
            }
            Ok(ended) => ended,
            Err(late) if is_out.load(Ordering::Relaxed) => Err(NoAnswer::Unknown(late.into())),
            Err(late) => Err(NoAnswer::NotSent(late.into())),
        }
    }

    /// Sends one request over a kept connection, or over the one that `connect` makes, and reads its whole answer. It
    /// has no limit of time: who drops the future has given up, and sees by `is_out` whether somebody may have the
    /// request.
    pub async fn call_over(
        &self,
        connect: impl Future<Output = io::Result<Connection>> + Send + 'static,
        mut request: Request<Full<Bytes>>,
        is_out: &AtomicBool,
        progress: Option<&Progress>,
    ) -> Result<Response<Bytes>, NoAnswer> {
        let connect_deadline = Instant::now() + CONNECT_TIMEOUT;
        let mut begun = None;
        let begun = loop {
            if let Some(kept) = self.pool.kept() {
                // Somebody else may connect meanwhile.
                begun = None;
                match self.exchange(kept, request, is_out, progress).await {
                    Ok(ended) => return ended,
                    Err(unsent) => request = unsent,
                }
                continue;
            }
            if let Some(begun) = begun {
                break begun;
            }
            tokio::select! {
                biased;
                permit = Arc::clone(&self.connecting).acquire_owned() => begun = Some(permit),
                () = self.pool.freed.notified() => {}
                () = sleep_until(connect_deadline) => return Err(NoAnswer::NotSent(ErrorKind::WouldBlock.into())),
            }
        };
        let (tell, told) = oneshot::channel();
        let pool = Arc::clone(&self.pool);
        tokio::spawn(async move {
            if let Err(Ok(unwanted)) = tell.send(connect.await) {
                pool.keep(unwanted);
            }
            drop(begun);
        });
        let connection = told.await.unwrap_or_else(|_| Err(io::Error::other("connecting ended")));
        let connection = connection.map_err(NoAnswer::NotSent)?;
        self.exchange(connection, request, is_out, progress).await.unwrap_or_else(|_unsent| {
            Err(NoAnswer::NotSent(io::Error::other(
                "the connection was closed before the request was sent",
            )))
        })
    }

    async fn exchange(
        &self,
        connection: Connection,
        request: Request<Full<Bytes>>,
        is_out: &AtomicBool,
        progress: Option<&Progress>,
    ) -> Exchanged {
        is_out.store(true, Ordering::Relaxed);
        let going = exchange(Arc::clone(&self.pool), connection, request, progress.cloned());
        let ended = Exchange { going: Some(Box::pin(going)), unwanted: &self.unwanted }.await;
        is_out.store(ended.is_ok(), Ordering::Relaxed);
        ended
    }

    /// Closes the idle connections that have expired, and counts those that will be usable for some more seconds.
    pub fn spare_connections(&self) -> usize {
        let mut idle = self.pool.idle();
        idle.retain(|(connection, since)| !connection.0.is_closed() && since.elapsed() <= IDLE_MAX);
        idle.iter().filter(|(_, since)| since.elapsed() <= SPARE_IDLE_MAX).count()
    }

    /// Adds a connection for later requests.
    pub fn add_connection(&self, connection: Connection) {
        self.pool.keep(connection);
    }

    /// Closes the connections that are idle.
    pub fn close_idle(&self) {
        self.pool.idle().clear();
    }
}

/// The answer, or the request back if it never left.
type Exchanged = Result<Result<Response<Bytes>, NoAnswer>, Request<Full<Bytes>>>;

async fn exchange(
    pool: Arc<Pool>,
    mut connection: Connection,
    request: Request<Full<Bytes>>,
    progress: Option<Progress>,
) -> Exchanged {
    let answer = match connection.0.try_send_request(request).await {
        Ok(answer) => answer,
        Err(mut error) => {
            return match error.take_message() {
                Some(unsent) => Err(unsent),
                None => Ok(Err(NoAnswer::Unknown(io::Error::other(error.into_error())))),
            };
        }
    };
    let (head, body) = answer.into_parts();
    let body = body.map_frame(move |frame| {
        if let Some(progress) = &progress {
            progress.record();
        }
        frame
    });
    Ok(match Limited::new(body, ANSWER_BYTES_MAX).collect().await {
        Ok(body) => {
            pool.keep(connection);
            Ok(Response::from_parts(head, body.to_bytes()))
        }
        Err(error) => Err(NoAnswer::Unknown(io::Error::other(error))),
    })
}

/// An exchange that goes on for a while when it is dropped, if there is a permit for that.
struct Exchange<'e> {
    going: Option<Pin<Box<dyn Future<Output = Exchanged> + Send>>>,
    unwanted: &'e Arc<Semaphore>,
}

impl Future for Exchange<'_> {
    type Output = Exchanged;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Exchanged> {
        let Some(going) = &mut self.going else { return Poll::Pending };
        let ended = ready!(going.as_mut().poll(cx));
        self.going = None;
        Poll::Ready(ended)
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        let Some(going) = self.going.take() else { return };
        let permit = Arc::clone(self.unwanted).try_acquire_owned();
        if let (Ok(permit), Ok(runtime)) = (permit, Handle::try_current()) {
            runtime.spawn(async move {
                // Late or broken, it is the end of its connection.
                let _ = timeout(ABANDONED_RESPONSE_TIMEOUT, going).await;
                drop(permit);
            });
        }
    }
}

impl Pool {
    fn idle(&self) -> MutexGuard<'_, Vec<(Connection, Instant)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kept(&self) -> Option<Connection> {
        let mut idle = self.idle();
        while let Some((connection, since)) = idle.pop() {
            if since.elapsed() > IDLE_MAX {
                // Those below are older still.
                idle.clear();
                return None;
            }
            if connection.0.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    /// Keeps a connection for the next request.
    fn keep(&self, connection: Connection) {
        let mut idle = self.idle();
        if !connection.0.is_closed() && idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((connection, Instant::now()));
            self.freed.notify_one();
        }
    }
}

/// `host:port` of `http://host:port/`, and `https://host:port` of `https://host:port/`.
pub fn authority(url: &str) -> anyhow::Result<String> {
    let uri: http::Uri = url.parse()?;
    let (before, port) = match uri.scheme_str() {
        Some("http") => ("", 80),
        Some("https") => (ENCRYPTED, 443),
        _ => anyhow::bail!("{url} is neither an http:// nor an https:// address"),
    };
    let host = uri.host().ok_or_else(|| anyhow::anyhow!("{url} has no host"))?;
    Ok(format!("{before}{host}:{}", uri.port_u16().unwrap_or(port)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    const TIME: Duration = Duration::from_secs(20);

    /// Answers one request on each connection, then hangs up.
    async fn curt() -> Endpoint {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::new(listener.local_addr().unwrap().to_string());
        tokio::spawn(async move {
            loop {
                let (mut socket, _) = listener.accept().await.unwrap();
                read_request(&mut socket).await;
                socket.write_all(ANSWER).await.unwrap();
            }
        });
        endpoint
    }

    const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

    async fn read_request(socket: &mut TcpStream) {
        let mut seen = Vec::new();
        while !seen.ends_with(b"\r\n\r\n") {
            assert!(socket.read_buf(&mut seen).await.unwrap() > 0, "the client hung up");
        }
    }

    async fn call(
        endpoint: &Endpoint,
        connect: impl Future<Output = io::Result<Connection>> + Send + 'static,
    ) -> Result<Response<Bytes>, NoAnswer> {
        endpoint.call_over(connect, Request::default(), &AtomicBool::new(false), None).await
    }

    #[tokio::test]
    async fn a_kept_connection_that_was_closed_is_replaced() {
        let endpoint = curt().await;
        assert_eq!(endpoint.call(Request::default(), TIME).await.unwrap().body(), "{}");
        // The pool notices the closed connection before it is used, so nothing was sent in vain.
        let deadline = Instant::now() + TIME;
        while endpoint.pool.kept().map(|kept| endpoint.pool.keep(kept)).is_some() {
            assert!(Instant::now() < deadline);
            tokio::task::yield_now().await;
        }
        assert_eq!(endpoint.call(Request::default(), TIME).await.unwrap().body(), "{}");
    }

    #[tokio::test]
    async fn who_does_not_take_the_connection_got_no_request() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        // Has room for one connection, which nobody accepts.
        let silent = socket.listen(0).unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let _first = TcpStream::connect(&address).await.unwrap();
        let endpoint = Endpoint::new(address);
        let failed = endpoint.call(Request::default(), Duration::from_millis(100)).await;
        let Err(NoAnswer::NotSent(why)) = &failed else { panic!("{failed:?}") };
        assert_eq!(why.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn who_waits_to_connect_takes_a_connection_that_is_free_again() {
        let endpoint = curt().await.connecting_at_most(1);
        let handshake = call(&endpoint, std::future::pending());
        let waiting = call(&endpoint, async { panic!("a second handshake at the same time") });
        let freeing = async {
            let stream = TcpStream::connect(endpoint.address()).await.unwrap();
            endpoint.pool.keep(Connection::over(stream).await.unwrap());
        };
        tokio::select! {
            biased;
            _ = handshake => panic!("it never ends"),
            (answer, ()) = async { tokio::join!(waiting, freeing) } => {
                assert_eq!(answer.unwrap().body(), "{}");
            }
        }
    }

    #[tokio::test]
    async fn a_connection_is_made_also_when_the_request_that_began_it_gave_up() {
        let endpoint = curt().await.connecting_at_most(1);
        let address = endpoint.address().to_owned();
        let (go, gone) = oneshot::channel::<()>();
        let slow = async move {
            gone.await.unwrap();
            Connection::over(TcpStream::connect(address).await?).await
        };
        assert!(timeout(Duration::from_millis(10), call(&endpoint, slow)).await.is_err());
        go.send(()).unwrap();
        let answer = call(&endpoint, async { panic!("a second handshake") }).await;
        assert_eq!(answer.unwrap().body(), "{}");
    }

    #[tokio::test]
    async fn a_request_on_a_kept_connection_holds_up_no_handshake() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let endpoint = Endpoint::new(address.clone()).connecting_at_most(1);
        let (see, seen) = oneshot::channel::<()>();
        // Answers on the second connection only.
        tokio::spawn(async move {
            let (mut silent, _) = listener.accept().await.unwrap();
            read_request(&mut silent).await;
            see.send(()).unwrap();
            let (mut socket, _) = listener.accept().await.unwrap();
            read_request(&mut socket).await;
            socket.write_all(ANSWER).await.unwrap();
            std::future::pending::<()>().await;
        });
        let connect =
            |to: String| async move { Connection::over(TcpStream::connect(to).await?).await };
        let (go, gone) = oneshot::channel::<()>();
        let to = address.clone();
        let slow = async move {
            gone.await.unwrap();
            connect(to).await
        };
        assert!(timeout(Duration::from_millis(10), call(&endpoint, slow)).await.is_err());
        let waiting = call(&endpoint, async { panic!("the connection is made already") });
        let next = async {
            go.send(()).unwrap();
            seen.await.unwrap();
            call(&endpoint, connect(address)).await
        };
        tokio::select! {
            _ = waiting => panic!("nobody answers it"),
            answer = next => assert_eq!(answer.unwrap().body(), "{}"),
        }
    }

    #[tokio::test]
    async fn a_request_that_was_given_up_costs_no_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let endpoint = Endpoint::new(address.clone()).connecting_at_most(1);
        let (see, seen) = oneshot::channel::<()>();
        let (go, gone) = oneshot::channel::<()>();
        // Takes a single connection.
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            read_request(&mut socket).await;
            see.send(()).unwrap();
            gone.await.unwrap();
            socket.write_all(ANSWER).await.unwrap();
            read_request(&mut socket).await;
            socket.write_all(ANSWER).await.unwrap();
            std::future::pending::<()>().await;
        });
        let connect = async move { Connection::over(TcpStream::connect(address).await?).await };
        tokio::select! {
            _ = call(&endpoint, connect) => panic!("nobody has answered"),
            seen = seen => seen.unwrap(),
        }
        go.send(()).unwrap();
        timeout(TIME, endpoint.pool.freed.notified()).await.unwrap();
        assert_eq!(endpoint.call(Request::default(), TIME).await.unwrap().body(), "{}");
    }

    #[test]
    fn an_endpoint_is_named_by_its_url() {
        assert_eq!(authority("http://127.0.0.1:8000/").unwrap(), "127.0.0.1:8000");
        assert_eq!(authority("http://node.example").unwrap(), "node.example:80");
        assert_eq!(authority("https://node.example/").unwrap(), "https://node.example:443");
        assert!(authority("127.0.0.1:8000").is_err());
    }
}
