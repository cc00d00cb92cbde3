//! The server side: accepts connections, performs the handshake and passes requests to the handler.
//!
//! # Invariants
//!
//! - A graceful stop responds to every request already received, and tells peers to send no new
//!   ones.
//!
//! Tested by `tests/`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use meridian_base::NodeId;
use meridian_runtime as rt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::Server;

use crate::config::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, H2_FRAME_BYTES, STREAM_WINDOW_BYTES,
};
use crate::connection::dial::Purpose;
use crate::connection::encryption::{PeerCertificate, Refusals};
use crate::connection::frame_reader::{Activity, Inbound};
use crate::connection::incoming::{Remote, incoming};
use crate::injection::faults::{Party, Path};
use crate::proto::peer_server;
use crate::server::service::{Service, Stage};
use crate::simulated::{Duplex, SimulatedNetwork, send_frames};
use crate::{Acceptor, Chunks, Kind, PeerConfig};

/// The maximum number of gRPC calls on one connection. Peers open only one.
const STREAMS_MAX: u32 = 2;
/// The interval and timeout of HTTP/2 pings, which detect a peer that disappeared without closing its connection.
const H2_PING: Duration = Duration::from_secs(10);

/// Handles the calls of peers.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Responds to a call. `from` is 0 while the caller does not know its id. An `Err` reaches the caller as
    /// [`crate::CallError::Refused`].
    async fn handle(&self, from: NodeId, kind: Kind, payload: Bytes) -> Result<Bytes, String>;

    /// The task group in which to handle a call. By default each call gets its own task.
    fn task_group(&self, _kind: Kind, _payload: &Bytes) -> Option<rt::TaskGroup> {
        None
    }

    /// Receives a transfer and responds to it. By default transfers are refused.
    async fn receive(
        &self,
        from: NodeId,
        kind: Kind,
        header: Bytes,
        chunks: Chunks,
    ) -> Result<Bytes, String> {
        drop((from, header, chunks));
        Err(format!("this node does not accept transfers of {}", kind.name()))
    }
}

/// The server for peers. Dropping it ends its sessions at once, whereas [`PeerServer::stop`] drains them.
pub struct PeerServer {
    local: SocketAddr,
    stage: Arc<watch::Sender<Stage>>,
    task: JoinHandle<()>,
}

impl PeerServer {
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Notifies the peers, responds to the requests already received, and then closes the connections. Sessions that
    /// have not ended after `grace` are aborted.
    pub async fn stop(mut self, grace: Duration) {
        self.stage.send_replace(Stage::Draining);
        if timeout(grace, &mut self.task).await.is_err() {
            self.stage.send_replace(Stage::Ended);
            // Sessions now end by themselves, but a connection to an unreachable peer may stay
            // open.
            let _ = timeout(grace.min(Duration::from_secs(1)), &mut self.task).await;
        }
    }
}

impl Drop for PeerServer {
    fn drop(&mut self) {
        self.stage.send_replace(Stage::Ended);
        self.task.abort();
    }
}

/// Where a node accepts its peers.
pub enum Listener {
    Tcp(TcpListener),
    Simulated(Arc<dyn SimulatedNetwork>),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Listener {
        Listener::Tcp(listener)
    }
}

/// Serves peers on a listener until the server is stopped or dropped.
pub fn serve(
    listener: impl Into<Listener>,
    handler: Arc<dyn Handler>,
    config: PeerConfig,
) -> io::Result<PeerServer> {
    start(listener.into(), handler, config)
}

fn start(
    listener: Listener,
    handler: Arc<dyn Handler>,
    config: PeerConfig,
) -> io::Result<PeerServer> {
    let stage = Arc::new(watch::Sender::new(Stage::Serving));
    let refusals = Arc::new(Refusals::default());
    let service = Service::new(handler, config.clone(), stage.subscribe(), refusals.clone());
    let mut stopping = stage.subscribe();
    let stopped = async move {
        // An error means that the server was dropped.
        let _ = stopping.wait_for(|stage| *stage != Stage::Serving).await;
    };
    let (local, task) = match listener {
        Listener::Tcp(listener) => (
            listener.local_addr()?,
            rt::spawn(serve_grpc(listener, service, config, refusals, stopped)),
        ),
        Listener::Simulated(network) => {
            (network.local_addr(), rt::spawn(serve_simulated(network, service, config, stopped)))
        }
    };
    Ok(PeerServer { local, stage, task })
}

async fn serve_grpc(
    listener: TcpListener,
    service: Service,
    config: PeerConfig,
    refusals: Arc<Refusals>,
    stopped: impl Future<Output = ()>,
) {
    let incoming = incoming(Acceptor::new(listener, config.switch.clone()), config, refusals);
    let service = peer_server::PeerServer::new(service)
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX);
    let served = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(H2_FRAME_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(H2_PING))
        .http2_keepalive_timeout(Some(H2_PING))
        .serve_with_incoming_shutdown(service, incoming, stopped)
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "the peer server has stopped");
    }
}

/// Accepts connections until `stopped`, and then waits for them to end, as tonic does.
async fn serve_simulated(
    network: Arc<dyn SimulatedNetwork>,
    service: Service,
    config: PeerConfig,
    stopped: impl Future<Output = ()>,
) {
    let (is_open, mut all_closed) = mpsc::channel::<()>(1);
    let mut stopped = std::pin::pin!(stopped);
    loop {
        let Duplex { sink, mut stream } = tokio::select! {
            biased;
            () = &mut stopped => break,
            accepted = network.accept() => accepted,
        };
        let remote = Remote {
            address: network.local_addr().ip(),
            activity: Activity::new(),
            certificate: PeerCertificate::Unencrypted,
            path: Path::new(config.switch.faults().clone(), Party::Unidentified),
        };
        let service = service.clone();
        let is_open = is_open.clone();
        rt::spawn(async move {
            let Some(name) = stream.next().await else { return };
            let is_transfer = name == Purpose::Transfer.name();
            let purpose = if is_transfer { Purpose::Transfer } else { Purpose::Session };
            let inbound = Inbound::Simulated(stream, remote.activity.clone());
            send_frames(service.open(purpose, remote, inbound), sink).await;
            drop(is_open);
        });
    }
    drop(is_open);
    all_closed.recv().await;
}
