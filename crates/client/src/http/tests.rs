//! Tests of connections and their pool.

use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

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
) -> Result<Response<Bytes>, NoResponse> {
    endpoint.call_over(connect, Request::default(), |_| true, &AtomicBool::new(false), None).await
}

#[tokio::test]
async fn a_kept_connection_that_was_closed_is_replaced() {
    let endpoint = curt().await;
    assert_eq!(endpoint.call(Request::default(), TIME).await.unwrap().body(), "{}");
    // The pool notices the closed connection before it is used, so nothing was sent in vain.
    let deadline = Instant::now() + TIME;
    while endpoint.pool.take().map(|idle| endpoint.pool.put(idle)).is_some() {
        assert!(Instant::now() < deadline);
        tokio::task::yield_now().await;
    }
    assert_eq!(endpoint.call(Request::default(), TIME).await.unwrap().body(), "{}");
}

#[tokio::test]
async fn an_old_connection_is_not_used_again() {
    for (age_max, is_used) in [(Duration::from_secs(3600), true), (Duration::ZERO, false)] {
        let endpoint = curt().await.with_connection_age_max(age_max);
        let stream = TcpStream::connect(endpoint.address()).await.unwrap();
        endpoint.pool.put(Connection::over(stream).await.unwrap());
        assert_eq!(endpoint.pool.take().is_some(), is_used);
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn who_does_not_take_the_connection_got_no_request() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    // Has room for one connection, which nobody accepts.
    let silent = socket.listen(0).unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let _first = TcpStream::connect(&address).await.unwrap();
    let endpoint = Endpoint::new(address);
    let failed = endpoint.call(Request::default(), Duration::from_millis(100)).await;
    let Err(NoResponse::NotSent(why)) = &failed else { panic!("{failed:?}") };
    assert_eq!(why.kind(), io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn who_waits_to_connect_takes_a_connection_that_is_free_again() {
    let endpoint = curt().await.with_connect_limit(1);
    let handshake = call(&endpoint, std::future::pending());
    let waiting = call(&endpoint, async { panic!("a second handshake at the same time") });
    let freeing = async {
        let stream = TcpStream::connect(endpoint.address()).await.unwrap();
        endpoint.pool.put(Connection::over(stream).await.unwrap());
    };
    tokio::select! {
        biased;
        _ = handshake => panic!("it never ends"),
        (response, ()) = async { tokio::join!(waiting, freeing) } => {
            assert_eq!(response.unwrap().body(), "{}");
        }
    }
}

#[tokio::test]
async fn a_connection_is_made_also_when_the_request_that_began_it_gave_up() {
    let endpoint = curt().await.with_connect_limit(1);
    let address = endpoint.address().to_owned();
    let (go, gone) = oneshot::channel::<()>();
    let slow = async move {
        gone.await.unwrap();
        Connection::over(TcpStream::connect(address).await?).await
    };
    assert!(timeout(Duration::from_millis(10), call(&endpoint, slow)).await.is_err());
    go.send(()).unwrap();
    let response = call(&endpoint, async { panic!("a second handshake") }).await;
    assert_eq!(response.unwrap().body(), "{}");
}

#[tokio::test]
async fn a_request_on_a_kept_connection_holds_up_no_handshake() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let endpoint = Endpoint::new(address.clone()).with_connect_limit(1);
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
        |target: String| async move { Connection::over(TcpStream::connect(target).await?).await };
    let (go, gone) = oneshot::channel::<()>();
    let target = address.clone();
    let slow = async move {
        gone.await.unwrap();
        connect(target).await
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
        response = next => assert_eq!(response.unwrap().body(), "{}"),
    }
}

#[tokio::test]
async fn a_request_that_was_given_up_costs_no_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let endpoint = Endpoint::new(address.clone()).with_connect_limit(1);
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

#[tokio::test]
async fn a_withdrawn_request_is_not_sent_and_keeps_its_connection() {
    let endpoint = curt().await;
    let stream = TcpStream::connect(endpoint.address()).await.unwrap();
    let may_be_sent = AtomicBool::new(false);
    let connect = Connection::over(stream);
    let result = endpoint.call_over(connect, Request::default(), |_| false, &may_be_sent, None);
    let Err(NoResponse::NotSent(error)) = result.await else { panic!("it was sent") };
    assert_eq!(error.kind(), ErrorKind::Interrupted);
    let response = call(&endpoint, async { panic!("a second connection") }).await;
    assert_eq!(response.unwrap().body(), "{}");
}

#[tokio::test]
async fn only_an_aging_connection_is_renewed() {
    let endpoint = curt().await;
    let stream = TcpStream::connect(endpoint.address()).await.unwrap();
    endpoint.add_connection(Connection::over(stream).await.unwrap());
    assert!(!endpoint.renew_connection(Request::default()).await);
    tokio::time::pause();
    tokio::time::advance(SPARE_IDLE_MAX + Duration::from_secs(1)).await;
    tokio::time::resume();
    assert_eq!(endpoint.spare_connections(), 0);
    assert!(endpoint.renew_connection(Request::default()).await);
}

#[test]
fn an_endpoint_is_named_by_its_url() {
    assert_eq!(authority("http://127.0.0.1:8000/").unwrap(), "127.0.0.1:8000");
    assert_eq!(authority("http://node.example").unwrap(), "node.example:80");
    assert_eq!(authority("https://node.example/").unwrap(), "https://node.example:443");
    assert!(authority("127.0.0.1:8000").is_err());
}
