//! Bundles announcements: batches that carry a closed timestamp but no changes.
//!
//! An idle partition sends several a second. Those for the same node travel in one call, and the receiver handles each
//! as if it had arrived alone.
//!
//! # Invariants
//!
//! - Each batch has its own outcome, so one that is rejected does not affect the others.
//!
//! Tested by `cluster_tests/regions/two_regions.rs` of `meridian-node`.

use crate::batch::{BatchAck, decode_bundle, encode_bundle};
use crate::errors::SendError;
use bytes::Bytes;
use meridian_base::NodeId;
use meridian_runtime as rt;
use meridian_transport::{Kind, Peers};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long announcements are collected.
const BATCHING_DELAY: Duration = Duration::from_millis(5);
/// The maximum number of announcements in one call.
const BUNDLE_MAX: usize = 512;

type Waiting = (Bytes, oneshot::Sender<Result<BatchAck, SendError>>);

/// The announcements that are queued for each node. Each replicator's window limits how many it queues.
#[derive(Default)]
pub struct Announcements(Mutex<BTreeMap<NodeId, Vec<Waiting>>>);

impl Announcements {
    fn waiting(&self) -> MutexGuard<'_, BTreeMap<NodeId, Vec<Waiting>>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Sends a batch that the receiver can acknowledge without waiting for a commit. The receiver must support bundles.
    pub async fn call(
        self: &Arc<Self>,
        peers: &Peers,
        to: NodeId,
        batch: Bytes,
        timeout: Duration,
    ) -> Result<BatchAck, SendError> {
        let (reply, outcome) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting();
            let waiting = waiting.entry(to).or_default();
            waiting.push((batch, reply));
            waiting.len() == 1
        };
        if is_first {
            rt::spawn(Arc::clone(self).flush(peers.clone(), to, timeout));
        }
        outcome.await.unwrap_or(Err(SendError::AnnouncementLost(to)))
    }

    async fn flush(self: Arc<Self>, peers: Peers, to: NodeId, timeout: Duration) {
        rt::sleep(BATCHING_DELAY).await;
        let mut waiting = self.waiting().remove(&to).unwrap_or_default();
        while waiting.len() > BUNDLE_MAX {
            rt::spawn(send(peers.clone(), to, waiting.drain(..BUNDLE_MAX).collect(), timeout));
        }
        send(peers, to, waiting, timeout).await;
    }
}

async fn send(peers: Peers, to: NodeId, waiting: Vec<Waiting>, timeout: Duration) {
    let bundle = encode_bundle(waiting.iter().map(|(batch, _)| &batch[..]));
    let Ok(response) = peers.call(to, Kind::Replicate, bundle, timeout).await else {
        return;
    };
    let Some(Ok(acks)) = decode_bundle(&response) else { return };
    for ((_, reply), ack) in waiting.into_iter().zip(acks) {
        let ack = BatchAck::decode(ack).map_err(|_| SendError::AnnouncementRejected(to));
        let _ = reply.send(ack);
    }
}
