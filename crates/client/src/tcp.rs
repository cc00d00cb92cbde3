//! TCP connections to host names that have several addresses.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// How long a connection attempt may be pending before the next address is tried as well (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to `host:port`, at whichever of its addresses accepts first.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    connect_any(crate::name_cache::resolve(address).await?).await
}

/// Tries the addresses in order, without waiting for an unresponsive one to time out. Fails with the last error.
pub async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut error = io::Error::new(io::ErrorKind::NotFound, "its host name resolves to no address");
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(failure)) => error = failure,
                None => return Err(error),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

// Only Linux lets a backlog of 0 hold exactly one connection.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    fn bound() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn silent_and_closed_addresses_do_not_hide_one_that_accepts() {
        let (socket, silent) = bound();
        let (_not_listening, closed) = bound();
        // Its backlog holds one connection, which is never accepted.
        let _full = socket.listen(0).unwrap();
        let _first = TcpStream::connect(silent).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let connecting = connect_any(vec![silent, closed, open]);
        let stream = tokio::time::timeout(Duration::from_secs(60), connecting).await.unwrap();
        assert_eq!(stream.unwrap().peer_addr().unwrap(), open);

        let refused = connect_any(vec![closed]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect_any(Vec::new()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
