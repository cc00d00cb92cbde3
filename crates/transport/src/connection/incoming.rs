//! Accepted connections in the form that tonic expects, after the TLS handshake if there is one.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt as _, stream};
use meridian_client::open_files::Budget;
use meridian_client::tls::{self, Encryption, MaybeTls};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::transport::server::Connected;

use crate::connection::encryption::{PeerCertificate, Refusals};
use crate::connection::frame_reader::{Activity, ActivityIo};
use crate::injection::faults::Path;
use crate::{Acceptor, PeerConfig, SwitchedIo};

/// The maximum number of concurrent TLS handshakes. Further connections wait.
const HANDSHAKES_MAX: usize = 64;
/// The first byte of a TLS handshake. HTTP/2 begins with a different byte.
const TLS_HANDSHAKE: u8 = 0x16;

type Io = MaybeTls<ActivityIo<SwitchedIo<TcpStream>>>;

/// Accepted connections; no more than [`Budget::peers`] at a time.
pub(crate) fn incoming(
    acceptor: Acceptor,
    config: PeerConfig,
    refusals: Arc<Refusals>,
) -> impl Stream<Item = io::Result<PeerSocket>> {
    let slots = Arc::new(Semaphore::new(Budget::current().peers));
    let accepted = stream::unfold((acceptor, slots), |(acceptor, slots)| async move {
        // The semaphore is never closed; if it were, nothing would be accepted.
        let permit = slots.clone().acquire_owned().await.ok()?;
        let (io, remote) = acceptor.accept().await;
        Some(((io, remote, permit), (acceptor, slots)))
    });
    let opened = accepted.map(move |(io, remote, permit)| {
        let config = config.clone();
        let refusals = refusals.clone();
        async move {
            let activity = Activity::new();
            let path = io.peer_path();
            let io = open(io, remote, &config, &activity, &refusals).await?;
            let certificate = if io.is_encrypted() {
                PeerCertificate::Verified(io.holder())
            } else {
                PeerCertificate::Unencrypted
            };
            let remote = Remote { address: remote.ip(), activity, certificate, path };
            Some(Ok(PeerSocket { io, remote, _permit: permit }))
        }
    });
    opened.buffer_unordered(HANDSHAKES_MAX).filter_map(std::future::ready)
}

/// Performs the TLS handshake if the connection begins with one. Returns `None` if the connection fails or times out.
async fn open(
    io: SwitchedIo<TcpStream>,
    remote: SocketAddr,
    config: &PeerConfig,
    activity: &Arc<Activity>,
    refusals: &Refusals,
) -> Option<Io> {
    let accepting =
        config.encryption.as_ref().and_then(|Encryption { tls, .. }| tls.node_server_config());
    let Some(accepting) = accepting else {
        return Some(MaybeTls::Plain(ActivityIo::new(io, activity.clone())));
    };
    // The caller's location is known only after the handshake.
    let max = config.timing.handshake_timeout + config.extra_timeout_for("");
    let first = timeout(max, io.first_byte()).await.ok()?.ok()??;
    let io = ActivityIo::new(io, activity.clone());
    if first != TLS_HANDSHAKE {
        return Some(MaybeTls::Plain(io));
    }
    match timeout(max, tls::accept(io, accepting)).await {
        Ok(Ok(encrypted)) => Some(encrypted),
        Ok(Err(error)) => {
            refusals.log(remote.ip(), &tls::explain(&error));
            None
        }
        Err(_) => {
            tracing::debug!(%remote, "a peer did not finish its TLS handshake");
            None
        }
    }
}

/// An accepted connection.
pub(crate) struct PeerSocket {
    io: Io,
    remote: Remote,
    _permit: OwnedSemaphorePermit,
}

/// The address, activity and certificate of an accepted connection's peer.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) address: IpAddr,
    pub(crate) activity: Arc<Activity>,
    pub(crate) certificate: PeerCertificate,
    pub(crate) path: Path,
}

impl Connected for PeerSocket {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        self.remote.clone()
    }
}

impl AsyncRead for PeerSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeerSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
