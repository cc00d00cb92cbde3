//! Raft messages over the node-pair streams.
//!
//! A message is the group's id (fixed big-endian `u64`) and the Raft message's bytes. A batch of heartbeats
//! has the id [`HEARTBEATS`].

use crate::admission::{Admission, NO_TABLE};
use crate::pacer::Pacer;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt};
use meridian_base::codec::{DecodeError, Reader};
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_raft::heartbeats::HeartbeatNetwork;
use meridian_raft::network::{Network, NetworkFuture, SendError};
use meridian_raft::snapshot::Chunks;
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind, Peers};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A peer that is silent for longer counts as dead. Nodes send a keepalive twice a second.
const ALIVE_MAX: Duration = Duration::from_secs(3);

/// The address of batched heartbeats, which is below the id of every partition.
pub const HEARTBEATS: GroupId = GroupId::Partition(PartitionId(2));
/// Chunks of a snapshot read ahead of the network.
const CHUNKS_AHEAD: usize = 4;

/// The transport of Raft messages to the node's peers.
pub struct PeerNetwork {
    peers: Peers,
    /// Shared by all snapshots of partitions that this node sends.
    snapshot_pacer: Option<Arc<Pacer>>,
    admission: Arc<Admission>,
    delays_campaigns: AtomicBool,
}

impl PeerNetwork {
    /// A rate of 0 is unlimited.
    pub fn new(peers: Peers, admission: Arc<Admission>, snapshot_bytes_per_s_max: u64) -> Self {
        let limit = Some(snapshot_bytes_per_s_max).filter(|limit| *limit > 0);
        let snapshot_pacer = limit.map(|limit| Arc::new(Pacer::new(limit)));
        PeerNetwork { peers, snapshot_pacer, admission, delays_campaigns: AtomicBool::new(false) }
    }

    /// Sets [`Network::delays_campaigns`].
    pub fn delay_campaigns(&self, is_delayed: bool) {
        self.delays_campaigns.store(is_delayed, Ordering::Relaxed);
    }
}

/// Delays each chunk of a snapshot until its turn.
fn paced(
    chunks: impl Stream<Item = std::io::Result<Bytes>>,
    pacer: Option<Arc<Pacer>>,
    admission: Option<Arc<Admission>>,
) -> impl Stream<Item = Result<Bytes, String>> {
    chunks.then(move |chunk| {
        let bytes = chunk.as_ref().map_or(0, Bytes::len) as u64;
        let turn = pacer.as_ref().map(|pacer| pacer.reserve(bytes));
        let admission = admission.clone();
        async move {
            if let Some(admission) = admission {
                drop(admission.admit_background(NO_TABLE).await);
            }
            if let Some(turn) = turn.filter(|turn| *turn > rt::now()) {
                rt::sleep_until(turn).await;
            }
            metrics::counter!("meridian_snapshot_sent_bytes_total").increment(bytes);
            chunk.map_err(|e| e.to_string())
        }
    })
}

fn envelope(group: GroupId, message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + message.len());
    bytes.put_u64(group.to_u64());
    bytes.put_slice(message);
    bytes.freeze()
}

/// The group to which an envelope is addressed.
pub fn addressee(bytes: &[u8]) -> Result<GroupId, DecodeError> {
    Reader::new(bytes).u64().map(GroupId::from_u64)
}

/// Splits an envelope into the group and its message.
pub fn open_envelope(bytes: &Bytes) -> Result<(GroupId, Bytes), DecodeError> {
    Ok((addressee(bytes)?, bytes.slice(8..)))
}

fn send_error(error: CallError) -> SendError {
    match error {
        CallError::NotSent => SendError::Unreachable(error.to_string()),
        CallError::Refused(_) => SendError::Unreachable(error.to_string()),
        CallError::Unknown => SendError::NoResponse(error.to_string()),
    }
}

impl HeartbeatNetwork for PeerNetwork {
    fn isolates(&self, group: GroupId) -> bool {
        self.peers.drops(Kind::Raft, &group.to_u64().to_be_bytes())
    }

    fn send(
        &self,
        to: NodeId,
        batch: Bytes,
        timeout: Duration,
    ) -> NetworkFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            // A batch does not wait for a connection.
            if self.peers.protocol(to).is_none() {
                return Err(send_error(CallError::NotSent));
            }
            match self.peers.call(to, Kind::Raft, envelope(HEARTBEATS, &batch), timeout).await {
                Err(CallError::Refused(_)) => Ok(None),
                response => response.map(Some).map_err(send_error),
            }
        })
    }
}

impl Network for PeerNetwork {
    fn delays_campaigns(&self) -> bool {
        self.delays_campaigns.load(Ordering::Relaxed)
    }

    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        message: Bytes,
        timeout: Duration,
    ) -> NetworkFuture<'_, Bytes> {
        let message = envelope(group, &message);
        Box::pin(async move {
            self.peers.call(to, Kind::Raft, message, timeout).await.map_err(send_error)
        })
    }

    fn transfer(
        &self,
        to: NodeId,
        group: GroupId,
        head: Bytes,
        chunks: Chunks,
    ) -> NetworkFuture<'_, Bytes> {
        Box::pin(async move {
            let header = envelope(group, &head);
            // The snapshots of control groups are small and urgent.
            let (pacer, admission) = match group {
                GroupId::Partition(_) => {
                    (self.snapshot_pacer.clone(), Some(Arc::clone(&self.admission)))
                }
                GroupId::Region | GroupId::Global(_) => (None, None),
            };
            if rt::simulating() {
                let stream = paced(futures_util::stream::iter(chunks), pacer, admission);
                return self
                    .peers
                    .transfer(to, Kind::Raft, header, stream)
                    .await
                    .map_err(send_error);
            }
            let (sender, mut receiver) = tokio::sync::mpsc::channel(CHUNKS_AHEAD);
            // Reading the view blocks, so it runs on its own thread, with backpressure from the
            // channel.
            let reading = tokio::task::spawn_blocking(move || {
                for chunk in chunks {
                    let broken = chunk.is_err();
                    if sender.blocking_send(chunk).is_err() || broken {
                        return !broken;
                    }
                }
                true
            });
            let read = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx));
            let stream = paced(read, pacer, admission);
            let response = self.peers.transfer(to, Kind::Raft, header, stream).await;
            if !reading.await.unwrap_or(false) {
                return Err(SendError::NoResponse("reading the snapshot failed".into()));
            }
            response.map_err(send_error)
        })
    }
}

pub fn is_alive(peers: &Peers, node: NodeId) -> bool {
    let link = peers.link(node);
    link.connected && link.silent.is_some_and(|silent| silent <= ALIVE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases exchange these bytes, so they never change.
    #[test]
    fn a_raft_message_follows_the_number_of_its_group() {
        let sample = Bytes::from_static(b"\0\0\0\0\0\0\0\x10message");
        let group = GroupId::Partition(PartitionId(16));
        assert_eq!(envelope(group, b"message"), sample);
        assert_eq!(open_envelope(&sample), Ok((group, Bytes::from_static(b"message"))));
    }
}
