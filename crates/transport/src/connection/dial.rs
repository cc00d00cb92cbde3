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
use crate::connection::encryption::Shown;
use crate::connection::frame_reader::{FrameReader, Heard, HeardIo, Inbound};
use crate::connection::outbound::{Body, FrameWriter, Outbound};
use crate::handshake::{self, HandshakeError, Peer};
use crate::injection::faults::{Party, Path};
use crate::poison::lock;
use crate::proto::peer_client::PeerClient;
use crate::simulated::{Duplex, send_frames};
use crate::{PeerAddress, PeerConfig, SwitchedIo};

/// What a connection is for.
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
    pub(crate) is_far: bool,
    pub(crate) path: Path,
    /// What the peer sends.
    pub(crate) ear: FrameReader,
    /// Takes what this side sends.
    pub(crate) body: oneshot::Sender<Body>,
    pub(crate) line: Line,
    pub(crate) secrecy: Secrecy,
}

/// Whether others can read a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Secrecy {
    /// Nobody wanted it encrypted.
    Off,
    Encrypted,
    /// This side wanted it encrypted, and why it is not.
    Missing(String),
}

/// A connection's tasks; they end with it.
pub(crate) struct Line {
    /// None for a simulated connection.
    client: Option<PeerClient<Channel>>,
    tasks: Tasks,
}

impl Drop for Line {
    fn drop(&mut self) {
        lock(&self.tasks.0).drain(..).for_each(|task| task.abort());
    }
}

/// Why nobody could be reached.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum DialError {
    /// Nobody answers at the address.
    #[error("cannot connect to {address}: {reason}")]
    Unreachable { address: String, reason: String },
    /// Somebody answers, and one side refused the other, or they do not agree on TLS.
    #[error("the handshake with {address} failed: {reason}")]
    Refused { address: String, reason: String, is_same_id: bool },
}

/// How one attempt connects.
#[derive(Clone)]
enum Way {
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
    line: Line,
    sender: FrameWriter,
    inbound: Inbound,
    shown: Shown,
}

/// Dials an address. `to` is 0 when it is not known who answers there; what comes in is noted in
/// `heard`.
#[boxed]
pub(crate) async fn dial(
    config: &PeerConfig,
    address: &PeerAddress,
    to: NodeId,
    purpose: Purpose,
    heard: Arc<Heard>,
) -> Result<Dialled, DialError> {
    let dialling = config.encryption.as_ref().and_then(|ours| ours.tls.dialling_nodes());
    let Some((tls, cluster)) = dialling else {
        return attempt(config, address, (to, purpose), heard, Way::Plain).await;
    };
    let way = Way::Tls(tls, cluster.asked_for());
    let refused = match attempt(config, address, (to, purpose), heard.clone(), way).await {
        Err(DialError::Refused { reason, .. })
            if config.encryption.as_ref().is_some_and(|ours| !ours.is_required) =>
        {
            reason
        }
        ended => return ended,
    };
    let mut dialled = attempt(config, address, (to, purpose), heard, Way::Plain).await?;
    dialled.secrecy = Secrecy::Missing(refused);
    Ok(dialled)
}

async fn attempt(
    config: &PeerConfig,
    address: &PeerAddress,
    (to, purpose): (NodeId, Purpose),
    heard: Arc<Heard>,
    way: Way,
) -> Result<Dialled, DialError> {
    let unreachable =
        |reason: String| DialError::Unreachable { address: address.addr.clone(), reason };
    // A black hole dials nobody.
    config.switch.off().await;
    let known = !address.region.is_empty();
    let delay = if known { config.delay_to(&address.region) } else { Duration::ZERO };
    let extra_timeout = config.extra_timeout_for(&address.region);
    let connecting = async {
        if known {
            config.switch.faults().reachable(to, &address.region).await;
        }
        connect(config, &address.addr).await
    };
    let socket = timeout(config.timing.connect_max + extra_timeout, connecting)
        .await
        .map_err(|_| unreachable("it does not respond".to_owned()))??;
    // The handshakes of the lower layers are not frames, so their round trip is injected here.
    sleep(delay * 2).await;
    match timeout(
        config.timing.handshake_timeout + extra_timeout,
        handshake(config, socket, (to, purpose), heard, way),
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

/// Connects to the first address that answers.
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
            let reason = "without a cluster secret only loopback peers are spoken to".to_owned();
            return Err(DialError::Refused {
                address: address.to_owned(),
                reason,
                is_same_id: false,
            });
        }
    }
    let socket = tcp::connect_any(found).await.map_err(|error| unreachable(error.to_string()))?;
    // A socket that is gone already says so at the first write.
    let _ = socket.set_nodelay(true);
    Ok(Socket::Tcp(socket))
}

/// Encrypts the connection, opens the stream and performs the peer handshake.
async fn handshake(
    config: &PeerConfig,
    socket: Socket,
    (to, purpose): (NodeId, Purpose),
    heard: Arc<Heard>,
    way: Way,
) -> Result<Dialled, HandshakeError> {
    let socket = match socket {
        Socket::Tcp(socket) => socket,
        Socket::Simulated(duplex) => {
            let path = Path::new(config.switch.faults().clone(), Party::Unidentified);
            let opened = open_simulated(duplex, purpose, heard.clone());
            return introduce(config, opened, to, heard, path).await;
        }
    };
    let socket = SwitchedIo::new(socket, config.switch.clone());
    let path = socket.peer_path();
    let socket = HeardIo::new(socket, heard.clone());
    let socket = match way {
        Way::Plain => MaybeTls::Plain(socket),
        Way::Tls(tls, name) => tls::connect(socket, tls, name)
            .await
            .map_err(|error| HandshakeError::Refused(tls::explain(&error)))?,
    };
    let failure = socket.failure();
    let established =
        async { introduce(config, open_grpc(socket, purpose).await?, to, heard, path).await };
    established.await.map_err(|error| match (error, failure.reason()) {
        // The peer refused the certificate of this node.
        (HandshakeError::Broken(_), Some(reason)) => HandshakeError::Refused(reason.to_owned()),
        (error, _) => error,
    })
}

async fn open_grpc(socket: PeerIo, purpose: Purpose) -> Result<Opened, HandshakeError> {
    let broken = |error: &dyn std::error::Error| HandshakeError::Broken(error.to_string());
    let tasks = Tasks::default();
    let shown =
        if socket.is_encrypted() { Shown::Certificate(socket.holder()) } else { Shown::Nothing };
    let channel = Endpoint::from_static("http://meridian.peer")
        .executor(tasks.clone())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(H2_FRAME_BYTES)
        .connect_with_connector(Once(Some(socket)))
        .await
        .map_err(|error| broken(&error))?;
    let client = PeerClient::new(channel)
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX);
    let mut line = Line { client: None, tasks };
    let client = line.client.insert(client);
    let (sender, outbound) = Outbound::new();
    let opened = match purpose {
        Purpose::Session => client.session(outbound).await,
        Purpose::Transfer => client.transfer(outbound).await,
    };
    let inbound = Inbound::Grpc(Box::new(opened.map_err(|status| broken(&status))?.into_inner()));
    Ok(Opened { line, sender, inbound, shown })
}

fn open_simulated(
    Duplex { mut sink, stream }: Duplex,
    purpose: Purpose,
    heard: Arc<Heard>,
) -> Opened {
    sink(purpose.name());
    let (sender, outbound) = Outbound::new();
    let line = Line { client: None, tasks: Tasks::default() };
    line.tasks.spawn(send_frames(outbound, sink));
    Opened { line, sender, inbound: Inbound::Simulated(stream, heard), shown: Shown::Nothing }
}

/// Performs the peer handshake.
async fn introduce(
    config: &PeerConfig,
    Opened { line, sender, mut inbound, shown }: Opened,
    to: NodeId,
    heard: Arc<Heard>,
    path: Path,
) -> Result<Dialled, HandshakeError> {
    let secrecy = if shown == Shown::Nothing { Secrecy::Off } else { Secrecy::Encrypted };
    let peer =
        handshake::introduce(config, (to, &shown), &path, &sender.handshake, &mut inbound).await?;
    let delay = config.delay_to(&peer.region);
    let ear =
        FrameReader::new(inbound, heard, config.silence_max(&peer.region), peer.fence.clone());
    let is_far = config.silence_max(&peer.region) > config.timing.silence_max;
    Ok(Dialled { peer, delay, is_far, path, ear, body: sender.body, line, secrecy })
}

/// Spawns a connection's tasks and can end them.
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

type PeerIo = MaybeTls<HeardIo<SwitchedIo<TcpStream>>>;

/// Hands over a socket that is connected already, once.
struct Once(Option<PeerIo>);

impl Service<Uri> for Once {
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
