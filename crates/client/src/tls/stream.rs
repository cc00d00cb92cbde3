//! An optionally encrypted stream.
//!
//! # Invariants
//!
//! - The reason why TLS closed a connection remains available even if the libraries above have
//!   reduced the error to a few words.
//! - A write to a connection that the peer has closed returns the peer's reason, if it sent one.

use super::failure::{explain, is_closed_by_peer};
use super::holder::Holder;
use rustls::client::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::server::ServerConfig;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// An optionally encrypted stream.
pub enum MaybeTls<S> {
    Plain(S),
    Tls(Box<Encrypted<S>>),
}

/// A stream after its handshake.
pub struct Encrypted<S> {
    stream: TlsStream<S>,
    failure: Failure,
    /// The error of a write to a closed connection. It is held back until the data that the peer sent earlier has been
    /// read.
    pending_write_error: Option<io::Error>,
}

/// The reason why TLS ended a connection, if it has. A server refuses a certificate only after the client has finished
/// its handshake.
#[derive(Debug, Clone, Default)]
pub struct Failure(Arc<OnceLock<String>>);

impl Failure {
    pub fn reason(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

/// Performs the server's side of the handshake.
pub async fn accept<S>(stream: S, config: Arc<ServerConfig>) -> io::Result<MaybeTls<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    Ok(MaybeTls::encrypted(TlsAcceptor::from(config).accept(stream).await?.into()))
}

/// Performs the client's side of the handshake. The server's certificate must be valid for `name`.
pub async fn connect<S>(
    stream: S,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<MaybeTls<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    Ok(MaybeTls::encrypted(TlsConnector::from(config).connect(name, stream).await?.into()))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Encrypted<S> {
    /// Reads, and records the reason for a failure.
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        Poll::Ready(read.inspect_err(|error| {
            self.failure.0.get_or_init(|| explain(error));
        }))
    }

    /// Writes. If the peer has closed the connection, it may first have sent an alert with the reason, so the error is
    /// held back until a read completes. That read uses an empty buffer, and therefore loses no data.
    fn poll_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut TlsStream<S>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.pending_write_error.is_none() {
            match ready!(write(Pin::new(&mut self.stream), cx)) {
                Err(error) if is_closed_by_peer(&error) => self.pending_write_error = Some(error),
                written => return Poll::Ready(written),
            }
        }
        ready!(self.poll_read(cx, &mut ReadBuf::new(&mut [])))?;
        Poll::Ready(Err(self
            .pending_write_error
            .take()
            .unwrap_or_else(|| io::ErrorKind::BrokenPipe.into())))
    }
}

impl<S> MaybeTls<S> {
    fn encrypted(stream: TlsStream<S>) -> Self {
        MaybeTls::Tls(Box::new(Encrypted {
            stream,
            failure: Failure::default(),
            pending_write_error: None,
        }))
    }

    /// A handle that later reports why TLS ended the connection.
    pub fn failure(&self) -> Failure {
        match self {
            MaybeTls::Plain(_) => Failure::default(),
            MaybeTls::Tls(encrypted) => encrypted.failure.clone(),
        }
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(self, MaybeTls::Tls(_))
    }

    /// The holder of the peer's certificate, if the peer presented one that names a holder.
    pub fn holder(&self) -> Option<Holder> {
        let MaybeTls::Tls(encrypted) = self else { return None };
        Holder::of(encrypted.stream.get_ref().1.peer_certificates()?.first()?)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MaybeTls<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTls::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            MaybeTls::Tls(encrypted) => encrypted.poll_read(cx, buf),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MaybeTls<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            MaybeTls::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            MaybeTls::Tls(encrypted) => {
                encrypted.poll_write(cx, |stream, cx| stream.poll_write(cx, buf))
            }
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            MaybeTls::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            MaybeTls::Tls(encrypted) => {
                encrypted.poll_write(cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            MaybeTls::Plain(stream) => stream.is_write_vectored(),
            MaybeTls::Tls(encrypted) => encrypted.stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTls::Plain(stream) => Pin::new(stream).poll_flush(cx),
            MaybeTls::Tls(encrypted) => {
                encrypted.poll_write(cx, |stream, cx| stream.poll_flush(cx))
            }
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTls::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            MaybeTls::Tls(encrypted) => Pin::new(&mut encrypted.stream).poll_shutdown(cx),
        }
    }
}
