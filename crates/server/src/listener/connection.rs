//! A client's connection: HTTP/1.1, or HTTP/2 where both sides agreed on it during the TLS handshake.

use super::TlsIo;
use super::activity::WatchedIo;
use http::uri::Uri;
use http::{HeaderValue, Request, Version, header};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper::service::HttpService;
use hyper_util::rt::TokioIo;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::watch;

/// The maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 100;
/// The maximum size of an HTTP/1.1 request head. With HTTP/2, hyper's limit of 16 KiB applies.
const HEAD_BYTES_MAX: usize = 32 << 10;

type Io = TokioIo<WatchedIo<TlsIo>>;

/// A connection that serves its requests until it is closed.
pub(super) enum Connection<S: HttpService<Incoming>> {
    Http1(Pin<Box<http1::Connection<Io, S>>>),
    Http2 {
        connection: Pin<Box<http2::Connection<Io, S, Streams>>>,
        /// Dropping this with the connection cancels the connection's requests.
        _end: watch::Sender<()>,
    },
}

impl<S> Connection<S>
where
    S: HttpService<Incoming, ResBody = super::Body, Error = !> + Send,
    S::Future: Send + 'static,
{
    pub(super) fn new(io: WatchedIo<TlsIo>, speaks_http2: bool, service: S) -> Self {
        let io = TokioIo::new(io);
        if !speaks_http2 {
            let mut builder = http1::Builder::new();
            builder.half_close(true).max_buf_size(HEAD_BYTES_MAX).max_header_size(HEAD_BYTES_MAX);
            return Connection::Http1(Box::pin(builder.serve_connection(io, service)));
        }
        let (end, ended) = watch::channel(());
        let mut builder = http2::Builder::new(Streams(ended));
        builder.max_concurrent_streams(STREAMS_MAX);
        let connection = Box::pin(builder.serve_connection(io, service));
        Connection::Http2 { connection, _end: end }
    }

    /// Closes the connection once the requests in flight have their responses.
    pub(super) fn finish(&mut self) {
        match self {
            Connection::Http1(connection) => connection.as_mut().graceful_shutdown(),
            Connection::Http2 { connection, .. } => connection.as_mut().graceful_shutdown(),
        }
    }
}

impl<S> Future for Connection<S>
where
    S: HttpService<Incoming, ResBody = super::Body, Error = !> + Send,
    S::Future: Send + 'static,
{
    type Output = hyper::Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        match &mut *self {
            Connection::Http1(connection) => connection.as_mut().poll(cx),
            Connection::Http2 { connection, .. } => connection.as_mut().poll(cx),
        }
    }
}

/// Runs the requests of an HTTP/2 connection, and cancels them when the connection is dropped.
#[derive(Clone)]
pub(super) struct Streams(watch::Receiver<()>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let mut connection = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = stream => {}
                // Nothing is ever sent, so this completes only when the connection drops the sender.
                _ = connection.changed() => {}
            }
        });
    }
}

/// Converts an HTTP/2 request to its HTTP/1.1 form, so that handlers need not distinguish them. The authority, which
/// clients sign as `Host`, becomes a header, and the URI loses its scheme and host.
pub(super) fn as_http1(request: &mut Request<Incoming>) {
    if request.version() != Version::HTTP_2 {
        return;
    }
    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    let authority = parts.authority.take();
    parts.scheme = None;
    // The path and query of a valid URI form a valid URI.
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    let host = authority.and_then(|host| HeaderValue::from_str(host.as_str()).ok());
    if let Some(host) = host {
        request.headers_mut().entry(header::HOST).or_insert(host);
    }
    *request.version_mut() = Version::HTTP_11;
}
