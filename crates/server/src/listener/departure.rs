//! Tells a request that is waiting whether its client has left.
//!
//! The HTTP server reads nothing from a connection during a request, and never cancels one. Only the handler knows
//! whether a request has begun, so the handler decides whether to drop it.
//!
//! Tested by `listener/tls_tests.rs`.

use futures_util::FutureExt;
use http::request::Parts;
use meridian_transport::SwitchedIo;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until};

/// A client that closes only its sending side looks like one that has left, so a younger request is always served.
const REQUEST_AGE_MIN: Duration = Duration::from_millis(100);
/// The interval between checks of a socket that has unread bytes, and therefore reports no further event.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A client's socket, which the HTTP server shares with the connection's current request.
#[derive(Clone)]
pub(super) struct ClientSocket(Arc<Mutex<SwitchedIo<TcpStream>>>);

impl ClientSocket {
    pub(super) fn new(stream: SwitchedIo<TcpStream>) -> Self {
        ClientSocket(Arc::new(Mutex::new(stream)))
    }

    fn stream(&self) -> MutexGuard<'_, SwitchedIo<TcpStream>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the client has closed or reset the connection, even if bytes remain to be read.
    pub(super) fn is_closed(&self) -> bool {
        match self.stream().inner().ready(Interest::READABLE).now_or_never() {
            Some(Ok(ready)) => ready.is_read_closed(),
            Some(Err(_)) => true,
            None => false,
        }
    }

    async fn closed(&self) {
        loop {
            let readable = poll_fn(|cx| self.stream().inner().poll_read_ready(cx)).await;
            if readable.is_err() || self.is_closed() {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// The listener adds this to the extensions of every request. A simulated client has none, and never leaves.
#[derive(Clone)]
pub(super) struct Departure {
    socket: ClientSocket,
    counts_from: Instant,
}

impl Departure {
    pub(super) fn of_new_request(socket: &ClientSocket) -> Self {
        Departure::of_request_since(socket, Instant::now())
    }

    pub(super) fn of_request_since(socket: &ClientSocket, since: Instant) -> Self {
        Departure { socket: socket.clone(), counts_from: since + REQUEST_AGE_MIN }
    }

    pub(super) fn has_happened(&self) -> bool {
        Instant::now() >= self.counts_from && self.socket.is_closed()
    }
}

/// Whether the client of a request no longer waits for the response.
pub fn has_client_left(head: &Parts) -> bool {
    head.extensions.get::<Departure>().is_some_and(Departure::has_happened)
}

/// Returns once [`has_client_left`] is true.
pub async fn client_left(head: &Parts) {
    let Some(departure) = head.extensions.get::<Departure>() else {
        return std::future::pending().await;
    };
    sleep_until(departure.counts_from).await;
    departure.socket.closed().await;
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_read(cx, buf)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream()).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream()).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_shutdown(cx)
    }
}
