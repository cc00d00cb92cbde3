//! Dialling a peer: socket, TLS, HTTP/2, peer handshake.
//!
//! # Invariants
//!
//! - A connection carries one call (a session or a transfer), so that a snapshot never blocks a
//!   heartbeat.
//! - Where TLS is optional, it is tried first; if the peer does not support it, the connection is
//!   unencrypted.
//! - Dropping a [`Dialled`] ends its tasks and closes its socket at once, whatever the peer does.
//!
//! Tested by `tests/`.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use meridian_base::{NodeId, boxed};
use meridian_client::tls::{self, ClientConfig, MaybeTls, ServerName};
use meridian_client::{name_cache, tcp};
use meridian_runtime as rt;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::codegen::{Service, http::Uri};
use tonic::transport::{Channel, Endpoint};

use crate::config::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, H2_FRAME_BYTES, STREAM_WINDOW_BYTES,
};
use crate::connection::encryption::PeerCertificate;
use crate::connection::frame_reader::{Activity, ActivityIo, FrameReader, Inbound};
use crate::connection::outbound::{Body, FrameWriter, Outbound};
use crate::handshake::{self, HandshakeError, Peer};
use crate::injection::faults::{Party, Path};
use crate::poison::lock;
use crate::proto::peer_client::PeerClient;
use crate::simulated::{Duplex, send_frames};
use crate::{PeerAddress, PeerConfig, SwitchedIo};

/// The kind of gRPC call that a connection carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Session,
    Transfer,
}

impl Purpose {
    /// The first message of a simulated connection.
    pub(crate) fn name(self) -> Bytes {
        Bytes::from_static(match self {
            Purpose::Session => b"session",
            Purpose::Transfer => b"transfer",
        })
    }
}

/// A connection that has completed the handshake.
pub(crate) struct Dialled {
    pub(crate) peer: Peer,
    /// The delay to the peer's region.
    pub(crate) delay: Duration,
    /// Whether the peer is in another region.
    pub(crate) is_other_region: bool,
    pub(crate) path: Path,
    /// Reads the peer's frames.
    pub(crate) frame_reader: FrameReader,
    /// Accepts the stream of frames that this side sends.
    pub(crate) body: oneshot::Sender<Body>,
    pub(crate) guard: ConnectionGuard,
    pub(crate) tls_status: TlsStatus,
}

/// Whether a connection is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TlsStatus {
    /// TLS is not configured.
    Off,
    Encrypted,
    /// TLS was attempted and failed for this reason, so the connection is unencrypted.
    Missing(String),
}

/// Keeps a connection open. Dropping it aborts the connection's tasks.
pub(crate) struct ConnectionGuard {
    /// None for a simulated connection.
    client: Option<PeerClient<Channel>>,
    tasks: Tasks,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        lock(&self.tasks.0).drain(..).for_each(|task| task.abort());
    }
}

/// The reason why a peer could not be dialled.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum DialError {
    /// No node responds at the address.
    #[error("cannot connect to {address}: {reason}")]
    Unreachable { address: String, reason: String },
    /// A node responds, but one side refused the other or their TLS settings are incompatible.
    #[error("the handshake with {address} failed: {reason}")]
    Refused { address: String, reason: String, is_same_id: bool },
}

/// Whether a connection attempt uses TLS.
#[derive(Clone)]
enum Security {
    Plain,
    Tls(Arc<ClientConfig>, ServerName<'static>),
}

/// A connection before any handshake.
enum Socket {
    Tcp(TcpStream),
    Simulated(Duplex),
}

/// A connection that carries frames, before the peer handshake.
struct Opened {
    guard: ConnectionGuard,
    sender: FrameWriter,
    inbound: Inbound,
    certificate: PeerCertificate,
}

/// Dials an address. `to` is 0 if the id of the node there is unknown. Received data is recorded in `activity`.
#[boxed]
pub(crate) async fn dial(
    config: &PeerConfig,
    address: &PeerAddress,
    to: NodeId,
    purpose: Purpose,
    activity: Arc<Activity>,
) -> Result<Dialled, DialError> {
    let dialling = config.encryption.as_ref().and_then(|ours| ours.tls.node_client_config());
    let Some((tls, cluster)) = dialling else {
        return attempt(config, address, to, purpose, activity, Security::Plain).await;
    };
    let security = Security::Tls(tls, cluster.server_name());
    let refused = match attempt(config, address, to, purpose, activity.clone(), security).await {
        Err(DialError::Refused { reason, .. })
            if config.encryption.as_ref().is_some_and(|ours| !ours.is_required) =>
        {
            reason
        }
        ended => return ended,
    };
    let mut dialled = attempt(config, address, to, purpose, activity, Security::Plain).await?;
    dialled.tls_status = TlsStatus::Missing(refused);
    Ok(dialled)
}

async fn attempt(
    config: &PeerConfig,
    address: &PeerAddress,
    to: NodeId,
    purpose: Purpose,
    activity: Arc<Activity>,
    security: Security,
) -> Result<Dialled, DialError> {
    let unreachable =
        |reason: String| DialError::Unreachable { address: address.addr.clone(), reason };
    // A node opens no connections while the blackhole fault is active.
    config.switch.wait_until_off().await;
    let known = !address.region.is_empty();
    let delay = if known { config.delay_to(&address.region) } else { Duration::ZERO };
    let extra_timeout = config.extra_timeout_for(&address.region);
    let connecting = async {
        if known {
            config.switch.faults().wait_until_reachable(to, &address.region).await;
        }
        connect(config, &address.addr).await
    };
    let socket = timeout(config.timing.connect_max + extra_timeout, connecting)
        .await
        .map_err(|_| unreachable("it does not respond".to_owned()))??;
    if config.identity.is_stopped() {
        return Err(unreachable("this node has stopped".to_owned()));
    }
    // The injected delay applies only to frames, so add one round trip for the lower layers'
    // handshakes.
    sleep(delay * 2).await;
    match timeout(
        config.timing.handshake_timeout + extra_timeout,
        handshake(config, socket, to, purpose, activity, security),
    )
    .await
    {
        Ok(Ok(dialled)) => Ok(dialled),
        Ok(Err(HandshakeError::Refused(reason))) => {
            Err(DialError::Refused { address: address.addr.clone(), reason, is_same_id: false })
        }
        Ok(Err(HandshakeError::SameId(reason))) => {
            Err(DialError::Refused { address: address.addr.clone(), reason, is_same_id: true })
        }
        Ok(Err(broken @ HandshakeError::Broken(_))) => Err(unreachable(broken.to_string())),
        Err(_) => Err(unreachable("it does not complete the handshake".to_owned())),
    }
}

/// Resolves an address, and connects to the first result that accepts.
async fn connect(config: &PeerConfig, address: &str) -> Result<Socket, DialError> {
    let unreachable =
        |reason: String| DialError::Unreachable { address: address.to_owned(), reason };
    if let Some(network) = &config.simulated {
        let connected = network.connect(address).await;
        return connected.map(Socket::Simulated).map_err(|error| unreachable(error.to_string()));
    }
    let found = name_cache::resolve(address).await;
    let mut found = found.map_err(|error| unreachable(error.to_string()))?;
    if config.secret.is_none() && !found.is_empty() {
        found.retain(|candidate| handshake::is_loopback(candidate.ip()));
        if found.is_empty() {
            let reason =
                "without a cluster secret this node connects only to loopback peers".to_owned();
            return Err(DialError::Refused {
                address: address.to_owned(),
                reason,
                is_same_id: false,
            });
        }
    }
    let socket = tcp::connect_any(found).await.map_err(|error| unreachable(error.to_string()))?;
    // An error is ignored, because the first write reports a closed socket.
    let _ = socket.set_nodelay(true);
    Ok(Socket::Tcp(socket))
}

/// Encrypts the connection, opens the stream and performs the peer handshake.
async fn handshake(
    config: &PeerConfig,
    socket: Socket,
    to: NodeId,
    purpose: Purpose,
    activity: Arc<Activity>,
    security: Security,
) -> Result<Dialled, HandshakeError> {
    let socket = match socket {
        Socket::Tcp(socket) => socket,
        Socket::Simulated(duplex) => {
            let path = Path::new(config.switch.faults().clone(), Party::Unidentified);
            let opened = open_simulated(duplex, purpose, activity.clone());
            return introduce(config, opened, to, activity, path).await;
        }
    };
    let socket = SwitchedIo::new(socket, config.switch.clone());
    let path = socket.peer_path();
    let socket = ActivityIo::new(socket, activity.clone());
    let socket = match security {
        Security::Plain => MaybeTls::Plain(socket),
        Security::Tls(tls, name) => tls::connect(socket, tls, name)
            .await
            .map_err(|error| HandshakeError::Refused(tls::explain(&error)))?,
    };
    let failure = socket.failure();
    let established =
        async { introduce(config, open_grpc(socket, purpose).await?, to, activity, path).await };
    established.await.map_err(|error| match (error, failure.reason()) {
        // The peer refused the certificate of this node.
        (HandshakeError::Broken(_), Some(reason)) => HandshakeError::Refused(reason.to_owned()),
        (error, _) => error,
    })
}

async fn open_grpc(socket: PeerIo, purpose: Purpose) -> Result<Opened, HandshakeError> {
    let broken = |error: &dyn std::error::Error| HandshakeError::Broken(error.to_string());
    let tasks = Tasks::default();
    let certificate = if socket.is_encrypted() {
        PeerCertificate::Verified(socket.holder())
    } else {
        PeerCertificate::Unencrypted
    };
    let channel = Endpoint::from_static("http://meridian.peer")
        .executor(tasks.clone())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(H2_FRAME_BYTES)
        .connect_with_connector(SingleUseConnector(Some(socket)))
        .await
        .map_err(|error| broken(&error))?;
    let client = PeerClient::new(channel)
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX);
    let mut guard = ConnectionGuard { client: None, tasks };
    let client = guard.client.insert(client);
    let (sender, outbound) = Outbound::new();
    let opened = match purpose {
        Purpose::Session => client.session(outbound).await,
        Purpose::Transfer => client.transfer(outbound).await,
    };
    let inbound = Inbound::Grpc(Box::new(opened.map_err(|status| broken(&status))?.into_inner()));
    Ok(Opened { guard, sender, inbound, certificate })
}

fn open_simulated(
    Duplex { mut sink, stream }: Duplex,
    purpose: Purpose,
    activity: Arc<Activity>,
) -> Opened {
    sink(purpose.name());
    let (sender, outbound) = Outbound::new();
    let guard = ConnectionGuard { client: None, tasks: Tasks::default() };
    guard.tasks.spawn(send_frames(outbound, sink));
    Opened {
        guard,
        sender,
        inbound: Inbound::Simulated(stream, activity),
        certificate: PeerCertificate::Unencrypted,
    }
}

/// Performs the peer handshake.
async fn introduce(
    config: &PeerConfig,
    Opened { guard, sender, mut inbound, certificate }: Opened,
    to: NodeId,
    activity: Arc<Activity>,
    path: Path,
) -> Result<Dialled, HandshakeError> {
    let tls_status = if certificate == PeerCertificate::Unencrypted {
        TlsStatus::Off
    } else {
        TlsStatus::Encrypted
    };
    let peer =
        handshake::introduce(config, to, &certificate, &path, &sender.handshake, &mut inbound)
            .await?;
    let delay = config.delay_to(&peer.region);
    let frame_reader = FrameReader::new(
        inbound,
        activity,
        config.silence_max(&peer.region),
        peer.incarnation_check.clone(),
    );
    let is_other_region = config.silence_max(&peer.region) > config.timing.silence_max;
    Ok(Dialled {
        peer,
        delay,
        is_other_region,
        path,
        frame_reader,
        body: sender.body,
        guard,
        tls_status,
    })
}

/// Spawns a connection's tasks, and keeps the handles that abort them.
#[derive(Clone, Default)]
struct Tasks(Arc<Mutex<Vec<AbortHandle>>>);

impl Tasks {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        lock(&self.0).push(rt::spawn(task).abort_handle());
    }
}

impl hyper::rt::Executor<Pin<Box<dyn Future<Output = ()> + Send>>> for Tasks {
    fn execute(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.spawn(task);
    }
}

type PeerIo = MaybeTls<ActivityIo<SwitchedIo<TcpStream>>>;

/// A connector that returns one already connected socket.
struct SingleUseConnector(Option<PeerIo>);

impl Service<Uri> for SingleUseConnector {
    type Response = TokioIo<PeerIo>;
    type Error = std::io::Error;
    type Future = std::future::Ready<Result<Self::Response, std::io::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), std::io::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let socket = self.0.take().map(TokioIo::new);
        std::future::ready(socket.ok_or_else(|| std::io::ErrorKind::NotConnected.into()))
    }
}
