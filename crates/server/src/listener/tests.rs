//! Tests of `listener`.

use super::*;
use crate::responses::text;
use http::StatusCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

/// Answers with the path; panics, or waits, when asked to.
#[derive(Default)]
pub(super) struct Paths {
    pub(super) arrived: Notify,
    pub(super) go_on: Notify,
    pub(super) left: Notify,
    requests: std::sync::atomic::AtomicUsize,
}

impl HttpHandler for Paths {
    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        self.requests.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        match request.uri().clone().path() {
            "/panic" => panic!("as the test asks"),
            "/wait" => {
                self.arrived.notify_one();
                self.go_on.notified().await;
                text(StatusCode::OK, "waited")
            }
            "/known" => {
                connection_auth.mark_authenticated();
                text(StatusCode::OK, "/known")
            }
            "/caller" => {
                let Caller { is_encrypted, role, .. } = caller;
                text(StatusCode::OK, format!("encrypted: {is_encrypted}, role: {role:?}"))
            }
            "/until-left" => {
                let (head, _) = request.into_parts();
                assert!(!has_client_left(&head));
                self.arrived.notify_one();
                client_left(&head).await;
                assert!(has_client_left(&head));
                self.left.notify_one();
                text(StatusCode::OK, "left")
            }
            path => text(StatusCode::OK, path.to_owned()),
        }
    }

    fn panic_response(&self) -> HttpResponse {
        text(StatusCode::INTERNAL_SERVER_ERROR, "panicked")
    }
}

async fn server(limits: ListenLimits, switch: Switch) -> (HttpServer, Arc<Paths>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let paths = Arc::new(Paths::default());
    (HttpServer::start(listener, switch, limits, paths.clone()).unwrap(), paths)
}

async fn plain() -> (HttpServer, Arc<Paths>) {
    server(ListenLimits::default(), Switch::new()).await
}

pub(super) fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: test\r\n\r\n")
}

/// Reads until `end` was seen or the connection is closed.
pub(super) async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut seen = Vec::new();
    let mut buffer = [0u8; 1024];
    let reading = async {
        while !String::from_utf8_lossy(&seen).ends_with(end) {
            match stream.read(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(n) => seen.extend_from_slice(&buffer[..n]),
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reading).await.expect("no answer in time");
    String::from_utf8(seen).unwrap()
}

#[tokio::test]
async fn a_connection_is_kept_and_survives_a_panic() {
    let (server, _) = plain().await;
    let mut stream = TcpStream::connect(server.local()).await.unwrap();
    stream.write_all(get("/one").as_bytes()).await.unwrap();
    assert!(read_until(&mut stream, "/one").await.starts_with("HTTP/1.1 200"));
    stream.write_all(get("/panic").as_bytes()).await.unwrap();
    assert!(read_until(&mut stream, "panicked").await.starts_with("HTTP/1.1 500"));
    stream.write_all(get("/two").as_bytes()).await.unwrap();
    assert!(read_until(&mut stream, "/two").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn a_client_that_has_said_everything_is_answered() {
    let (server, paths) = plain().await;
    let mut stream = TcpStream::connect(server.local()).await.unwrap();
    stream.write_all(get("/wait").as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let arrived = tokio::time::timeout(Duration::from_secs(20), paths.arrived.notified());
    arrived.await.expect("the request was dropped");
    paths.go_on.notify_one();
    assert!(read_until(&mut stream, "waited").await.ends_with("waited"));
}

#[tokio::test]
async fn a_busy_server_skips_new_connections_whose_clients_have_left() {
    let (server, paths) = plain().await;
    for _ in 0..100 {
        let mut stream = std::net::TcpStream::connect(server.local()).unwrap();
        std::io::Write::write_all(&mut stream, get("/one").as_bytes()).unwrap();
    }
    let busy = tokio::spawn(async {
        for _ in 0..8 {
            std::thread::sleep(Duration::from_millis(120));
            tokio::task::yield_now().await;
        }
    });
    busy.await.unwrap();
    let mut stream = TcpStream::connect(server.local()).await.unwrap();
    stream.write_all(get("/two").as_bytes()).await.unwrap();
    assert!(read_until(&mut stream, "/two").await.starts_with("HTTP/1.1 200"));
    let served = paths.requests.load(std::sync::atomic::Ordering::Relaxed);
    let cores = std::thread::available_parallelism().unwrap().get();
    assert!(served <= 16 * cores.max(2), "{served} requests were served");
}

#[tokio::test]
async fn stopping_finishes_what_is_in_flight() {
    let (server, paths) = plain().await;
    let address = server.local();
    let mut busy = TcpStream::connect(address).await.unwrap();
    let mut idle = TcpStream::connect(address).await.unwrap();
    idle.write_all(get("/idle").as_bytes()).await.unwrap();
    read_until(&mut idle, "/idle").await;
    busy.write_all(get("/wait").as_bytes()).await.unwrap();
    paths.arrived.notified().await;
    let stopping = tokio::spawn(server.stop(Duration::from_secs(60)));
    assert_eq!(read_until(&mut idle, "never").await, "", "the idle one is closed");
    paths.go_on.notify_one();
    assert!(read_until(&mut busy, "waited").await.ends_with("waited"));
    stopping.await.unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn stopping_drops_what_does_not_finish() {
    let (server, paths) = plain().await;
    let mut busy = TcpStream::connect(server.local()).await.unwrap();
    busy.write_all(get("/wait").as_bytes()).await.unwrap();
    paths.arrived.notified().await;
    server.stop(Duration::from_millis(10)).await;
    assert_eq!(read_until(&mut busy, "waited").await, "");
}

#[tokio::test]
async fn a_half_sent_head_is_dropped_and_a_slow_handler_is_not() {
    let limits = ListenLimits { head: Duration::from_millis(100), ..ListenLimits::default() };
    let (server, paths) = server(limits, Switch::new()).await;
    let mut busy = TcpStream::connect(server.local()).await.unwrap();
    busy.write_all(get("/wait").as_bytes()).await.unwrap();
    paths.arrived.notified().await;
    let mut half = TcpStream::connect(server.local()).await.unwrap();
    half.write_all(b"GET /half HTTP/1.1\r\nhost:").await.unwrap();
    assert_eq!(read_until(&mut half, "never").await, "");
    paths.go_on.notify_one();
    assert!(read_until(&mut busy, "waited").await.ends_with("waited"));
}

#[tokio::test]
async fn only_unauthenticated_connections_are_evicted() {
    let unauthenticated_grace = Duration::from_millis(10);
    let limits =
        ListenLimits { unauthenticated_max: 1, unauthenticated_grace, ..ListenLimits::default() };
    let (server, _) = server(limits, Switch::new()).await;
    let mut known = TcpStream::connect(server.local()).await.unwrap();
    known.write_all(get("/known").as_bytes()).await.unwrap();
    assert!(read_until(&mut known, "/known").await.starts_with("HTTP/1.1 200"));
    let mut silent = TcpStream::connect(server.local()).await.unwrap();
    silent.write_all(b"GET /half HTTP/1.1\r\n").await.unwrap();
    let mut next = TcpStream::connect(server.local()).await.unwrap();
    next.write_all(get("/next").as_bytes()).await.unwrap();
    assert!(read_until(&mut next, "/next").await.starts_with("HTTP/1.1 200"));
    assert_eq!(read_until(&mut silent, "never").await, "", "it had to go");
    known.write_all(get("/one").as_bytes()).await.unwrap();
    assert!(read_until(&mut known, "/one").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn a_pair_of_listeners_shares_its_limits_and_stops_together() {
    let unauthenticated_grace = Duration::from_millis(10);
    let limits =
        ListenLimits { unauthenticated_max: 2, unauthenticated_grace, ..ListenLimits::default() };
    let paths = Arc::new(Paths::default());
    let bind = async || Binding {
        listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        handler: paths.clone(),
    };
    let first = bind().await;
    let second = bind().await;
    let addresses = [&first, &second].map(|it| it.listener.local_addr().unwrap());
    let server = HttpServer::start_pair(first, Some(second), None, Switch::new(), limits).unwrap();
    let mut older = TcpStream::connect(addresses[0]).await.unwrap();
    older.write_all(get("/one").as_bytes()).await.unwrap();
    read_until(&mut older, "/one").await;
    let mut busy = TcpStream::connect(addresses[1]).await.unwrap();
    busy.write_all(get("/wait").as_bytes()).await.unwrap();
    paths.arrived.notified().await;
    assert_eq!(read_until(&mut older, "never").await, "", "the two connections reach the limit");
    let mut stopping = pin!(server.stop(Duration::from_secs(60)));
    let early = tokio::time::timeout(Duration::from_millis(50), &mut stopping).await;
    assert!(early.is_err(), "it waits for the request of the second listener");
    paths.go_on.notify_one();
    assert!(read_until(&mut busy, "waited").await.ends_with("waited"));
    stopping.await;
}

#[tokio::test]
async fn too_large_a_head_is_refused() {
    let (server, _) = plain().await;
    let mut stream = TcpStream::connect(server.local()).await.unwrap();
    let head = format!("GET /one HTTP/1.1\r\nhost: t\r\nx: {}\r\n\r\n", "x".repeat(40 << 10));
    stream.write_all(head.as_bytes()).await.unwrap();
    assert!(read_until(&mut stream, "never").await.starts_with("HTTP/1.1 431"));
}

#[tokio::test]
async fn an_idle_connection_is_closed() {
    let limits = ListenLimits { idle: Duration::from_secs(1), ..ListenLimits::default() };
    let (server, _) = server(limits, Switch::new()).await;
    let mut idle = TcpStream::connect(server.local()).await.unwrap();
    idle.write_all(get("/idle").as_bytes()).await.unwrap();
    assert!(read_until(&mut idle, "never").await.ends_with("/idle"));
}

#[tokio::test]
async fn a_black_hole_neither_answers_nor_closes() {
    let switch = Switch::new();
    let (server, _) = server(ListenLimits::default(), switch.clone()).await;
    let mut old = TcpStream::connect(server.local()).await.unwrap();
    old.write_all(get("/one").as_bytes()).await.unwrap();
    read_until(&mut old, "/one").await;
    switch.set(true);
    let mut new = TcpStream::connect(server.local()).await.unwrap();
    let mut byte = [0u8; 1];
    for stream in [&mut old, &mut new] {
        stream.write_all(get("/two").as_bytes()).await.unwrap();
        let silence = tokio::time::timeout(Duration::from_millis(100), stream.read(&mut byte));
        assert!(silence.await.is_err(), "a black hole said something");
    }
    switch.set(false);
    assert!(read_until(&mut old, "/two").await.starts_with("HTTP/1.1 200"));
    assert!(read_until(&mut new, "/two").await.starts_with("HTTP/1.1 200"));
}
