//! The two calls of the proto. Each performs the handshake, then passes requests and transfers to
//! the handler.
//!
//! # Invariants
//!
//! - The requests of a session are handled concurrently and answered independently. While [`IN_FLIGHT_MAX`] are in
//!   progress, the session is not read, which slows its sender down.
//! - A request's handler that has begun is never cancelled, not even by the end of the server.
//! - A draining session still responds to incoming requests until its dialler has finished sending.
//!
//! Tested by `tests/`.

use meridian_derive::ThreadSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use meridian_base::panics;
use meridian_runtime as rt;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::config::{IN_FLIGHT_MAX, PAYLOAD_BYTES_MAX};
use crate::connection::dial::Purpose;
use crate::connection::encryption::Refusals;
use crate::connection::frame_reader::{FrameReader, Inbound};
use crate::connection::incoming::Remote;
use crate::connection::keepalive::Keepalives;
use crate::connection::outbound::{self, FrameWriter, Outbound};
use crate::connection::outbox::{Outbox, Outgoing, WeakOutbox};
use crate::handshake::{self, HandshakeError, Peer};
use crate::meter::Meter;
use crate::proto::{Frame, Message, PartStep, Role, peer_server};
use crate::transfer::part;
use crate::{Chunks, Handler, Kind, PeerConfig};

/// How long a response waits for room in the queue. Its caller has timed out long before.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The stage of a server's shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Serving,
    /// The server accepts no new connections or calls, but responds to those it has received.
    Draining,
    Ended,
}

/// The gRPC service of `proto/peer.proto`.
#[derive(Clone)]
pub(crate) struct Service(Arc<Shared>);

#[derive(ThreadSafe)]
struct Shared {
    handler: Arc<dyn Handler>,
    config: PeerConfig,
    meter: Meter,
    stage: watch::Receiver<Stage>,
    refusals: Arc<Refusals>,
}

type Frames = futures_util::stream::Map<Outbound, fn(Frame) -> Result<Frame, Status>>;

impl Service {
    pub(crate) fn new(
        handler: Arc<dyn Handler>,
        config: PeerConfig,
        stage: watch::Receiver<Stage>,
        refusals: Arc<Refusals>,
    ) -> Service {
        Service(Arc::new(Shared { handler, config, meter: Meter::new(), stage, refusals }))
    }

    /// Serves a connection in a task of its own, and returns the frames to send on it.
    pub(crate) fn open(&self, purpose: Purpose, remote: Remote, inbound: Inbound) -> Outbound {
        let (sender, outbound) = Outbound::new();
        let shared = self.0.clone();
        rt::spawn(async move {
            match purpose {
                Purpose::Session => {
                    shared.until_ended(shared.session(remote, sender, inbound)).await
                }
                Purpose::Transfer => {
                    shared.until_ended(shared.transfer(remote, sender, inbound)).await
                }
            }
        });
        outbound
    }

    fn open_grpc(
        &self,
        purpose: Purpose,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Frames>, Status> {
        let remote = request.extensions().get::<Remote>().cloned();
        let remote = remote.ok_or_else(|| Status::internal("no remote address"))?;
        let inbound = Inbound::Grpc(Box::new(request.into_inner()));
        Ok(Response::new(self.open(purpose, remote, inbound).map(Ok)))
    }
}

#[tonic::async_trait]
impl peer_server::Peer for Service {
    type SessionStream = Frames;
    type TransferStream = Frames;

    async fn session(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Frames>, Status> {
        self.open_grpc(Purpose::Session, request)
    }

    async fn transfer(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Frames>, Status> {
        self.open_grpc(Purpose::Transfer, request)
    }
}

/// The next event of a session.
enum Event {
    Messages(Vec<Message>),
    Dormant,
    Closed(String),
    Drain,
}

impl Shared {
    /// Runs a future until it completes or the server ends.
    async fn until_ended(&self, running: impl Future<Output = ()>) {
        let mut stage = self.stage.clone();
        tokio::select! {
            biased;
            // A dropped server also counts as ended.
            _ = stage.wait_for(|stage| *stage == Stage::Ended) => {}
            () = running => {}
        }
    }

    /// Performs the handshake; returns `None` if it fails.
    async fn handshake(
        &self,
        from: &Remote,
        sender: &FrameWriter,
        inbound: &mut Inbound,
    ) -> Option<Peer> {
        // The caller's location is known only after the handshake.
        let max = self.config.timing.handshake_timeout + self.config.extra_timeout_for("");
        let remote = from.address;

        let admitted = handshake::admit(
            &self.config,
            remote,
            &from.certificate,
            &from.path,
            &sender.handshake,
            inbound,
        );
        match timeout(max, admitted).await {
            Ok(Ok(peer)) => return Some(peer),
            Ok(Err(HandshakeError::Refused(reason) | HandshakeError::SameId(reason))) => {
                self.refusals.log(remote, &reason);
            }
            Ok(Err(HandshakeError::Broken(reason))) => {
                tracing::debug!(%remote, reason, "a peer did not finish the handshake");
            }
            Err(_) => tracing::debug!(%remote, "the handshake with a peer timed out"),
        }
        None
    }

    async fn session(&self, remote: Remote, sender: FrameWriter, mut inbound: Inbound) {
        let Some(peer) = self.handshake(&remote, &sender, &mut inbound).await else { return };
        let delay = self.config.delay_to(&peer.region);
        let timing = &self.config.timing;
        let (outbox, packer) = Outbox::new(None, self.meter.clone());
        let keepalives = Keepalives::new(timing.keepalive, &remote.activity);
        let body = outbound::body(packer, keepalives, delay, remote.path, &peer.incarnation_check);
        if sender.body.send(body).is_err() {
            return;
        }
        drop(sender.handshake);
        let silence_max = self.config.silence_max(&peer.region);
        let mut frame_reader =
            FrameReader::new(inbound, remote.activity, silence_max, peer.incarnation_check.clone());
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        let mut stage = self.stage.clone();
        let mut draining = false;
        loop {
            match next_event(&mut frame_reader, &mut stage, draining).await {
                Event::Dormant => frame_reader.activity().set_dormant(!draining),
                Event::Messages(messages) => {
                    frame_reader.activity().set_dormant(false);
                    self.meter.received(&messages);
                    for message in messages {
                        self.dispatch(&peer, message, &outbox, &in_flight).await;
                    }
                }
                Event::Drain => {
                    draining = true;
                    frame_reader.activity().set_dormant(false);
                    // If the queue is full, the peer misses this notice, but the session still drains.
                    let _ = outbox.push(Outgoing::Closing, timing.connect_grace).await;
                }
                Event::Closed(reason) => {
                    tracing::debug!(peer = %peer.node, remote = %remote.address, reason, "a session ended");
                    break;
                }
            }
        }
        // A dialler closes its side only when none of its callers is waiting, so the responses of the handlers that are
        // still running are not needed.
    }

    /// Starts to handle one message, as soon as the session has room for it.
    async fn dispatch(
        &self,
        peer: &Peer,
        message: Message,
        outbox: &Outbox,
        in_flight: &Arc<Semaphore>,
    ) {
        let is_dropped = |kind| self.config.switch.faults().drops(kind, &message.payload);
        if Kind::from_wire(message.kind).is_some_and(is_dropped) {
            return;
        }
        let Ok(permit) = in_flight.clone().acquire_owned().await else { return };
        let handler = self.handler.clone();
        let outbox = outbox.downgrade();
        let from = peer.node;
        let kind = Kind::from_wire(message.kind);
        let tasks = kind.and_then(|kind| handler.task_group(kind, &message.payload));
        let task = async move {
            let id = message.id;
            let handling = pin!(async {
                match kind {
                    Some(kind) => handler.handle(from, kind, message.payload).await,
                    None => Err(format!("unknown message kind {}", message.kind)),
                }
            });
            match panics::catch_future(handling).await {
                Ok(result) => respond(&outbox, id, result).await,
                // The outcome is unknown, so the caller must time out instead of receiving a refusal.
                Err(panic) => {
                    let panic = panics::message(&*panic);
                    tracing::error!(peer = %from, panic, "a request of a peer panicked");
                }
            }
            drop(permit);
        };
        match tasks {
            Some(tasks) => tasks.spawn(Box::pin(task)),
            None => rt::spawn_unboxed(task),
        }
    }

    async fn transfer(&self, remote: Remote, sender: FrameWriter, mut inbound: Inbound) {
        let Some(peer) = self.handshake(&remote, &sender, &mut inbound).await else { return };
        let delay = self.config.delay_to(&peer.region);
        let timing = &self.config.timing;
        let (response_sender, response) = oneshot::channel();
        let frames = Box::pin(stream::once(response).filter_map(|frame| async { frame.ok() }));
        let keepalives = Keepalives::new(timing.keepalive, &remote.activity);
        let body = outbound::body(frames, keepalives, delay, remote.path, &peer.incarnation_check);
        if sender.body.send(body).is_err() {
            return;
        }
        drop(sender.handshake);
        let silence_max = self.config.silence_max(&peer.region);
        let frame_reader =
            FrameReader::new(inbound, remote.activity, silence_max, peer.incarnation_check);
        let result = match Chunks::start(frame_reader, self.meter.clone()).await {
            Ok((header, chunks)) if self.config.switch.faults().drops(chunks.kind(), &header) => {
                // Simulate a dropped transfer: send no response until the sender's silence timeout
                // has passed.
                return sleep(silence_max).await;
            }
            Ok((header, chunks)) => {
                self.handler.receive(peer.node, chunks.kind(), header, chunks).await
            }
            Err(error) => Err(error.to_string()),
        };
        let frame = match enforce_size_limit(result) {
            Ok(payload) => part(PartStep::Answer, None, payload),
            Err(reason) => part(PartStep::Refusal, None, Bytes::from(reason)),
        };
        // The peer may have disconnected.
        let _ = response_sender.send(frame);
    }
}

/// Waits for the next frame, the end of the session, or the order to drain.
async fn next_event(
    frame_reader: &mut FrameReader,
    stage: &mut watch::Receiver<Stage>,
    draining: bool,
) -> Event {
    tokio::select! {
        // A shutdown takes precedence, so that continuous traffic cannot delay draining.
        biased;
        _ = stage.wait_for(|stage| *stage != Stage::Serving), if !draining => Event::Drain,
        next = frame_reader.next() => match next {
            Ok(frame) if frame.dormant => Event::Dormant,
            Ok(frame) => Event::Messages(frame.messages),
            Err(reason) => Event::Closed(reason),
        },
    }
}

/// Queues a response, unless the session has ended.
async fn respond(outbox: &WeakOutbox, id: u64, result: Result<Bytes, String>) {
    let (role, payload) = match enforce_size_limit(result) {
        Ok(payload) => (Role::Answer, payload),
        Err(reason) => (Role::Refusal, Bytes::from(reason)),
    };
    let Some(outbox) = outbox.upgrade() else { return };
    // If the queue stays full, the caller has timed out and its session is about to fail.
    let _ =
        outbox.push(Outgoing::Message { id, kind: None, role, payload }, RESPONSE_WAIT_MAX).await;
}

/// Replaces a response that exceeds the size limit with a refusal.
fn enforce_size_limit(result: Result<Bytes, String>) -> Result<Bytes, String> {
    let payload = result?;
    if payload.len() <= PAYLOAD_BYTES_MAX {
        return Ok(payload);
    }
    Err(format!("a response of {} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}", payload.len()))
}
