//! The interface of a simulated network, which replaces sockets, TLS and HTTP/2.
//!
//! A simulated connection carries encoded frames. Everything above that is the production code: the
//! handshake, incarnations, lanes, keepalives, reconnection and the outcomes of calls. The
//! dialler's first message names the purpose of the connection, as the gRPC method does otherwise.
//!
//! Tested by every seed of the cluster simulation.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use prost::Message as _;

use crate::proto::Frame;

/// Sends one message. Dropping it closes this direction of the connection.
pub type MessageSink = Box<dyn FnMut(Bytes) + Send>;
/// The peer's messages in order, without gaps. It ends when the connection is closed or reset.
pub type MessageStream = Pin<Box<dyn Stream<Item = Bytes> + Send + Sync>>;

/// One end of a simulated connection.
pub struct Duplex {
    pub sink: MessageSink,
    pub stream: MessageStream,
}

/// The network as one simulated process sees it.
#[async_trait]
pub trait SimulatedNetwork: Send + Sync + 'static {
    /// The address on which the process listens.
    fn local_addr(&self) -> SocketAddr;

    /// Does not return while the address is unreachable, and fails if nothing listens there.
    async fn connect(&self, address: &str) -> io::Result<Duplex>;

    /// Waits for the next connection. Dropping the future loses none.
    async fn accept(&self) -> Duplex;
}

/// Sends frames until there are no more.
pub(crate) async fn send_frames(
    mut frames: impl Stream<Item = Frame> + Unpin,
    mut sink: MessageSink,
) {
    while let Some(frame) = frames.next().await {
        sink(frame.encode_to_vec().into());
    }
}
