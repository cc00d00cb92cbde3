//! Incoming snapshots for replicas that are being rebuilt.

use bytes::Bytes;
use meridian_base::GroupId;
use meridian_raft::snapshot::Chunks;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of chunks that have arrived and have not been installed yet.
const CHUNKS_AHEAD: usize = 8;
const ABANDONED: &str = "the receiver is no longer waiting for the snapshot";

/// A snapshot that is installed while it arrives.
pub struct IncomingSnapshot {
    pub head: Bytes,
    pub chunks: Chunks,
    /// True once every chunk has arrived.
    pub is_complete: Arc<AtomicBool>,
}

/// The replicas that wait for a snapshot.
#[derive(Default)]
pub struct Rebuilds(Mutex<BTreeMap<GroupId, oneshot::Sender<IncomingSnapshot>>>);

impl Rebuilds {
    pub fn await_one(&self, group: GroupId) -> oneshot::Receiver<IncomingSnapshot> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().expect("the lock is not poisoned").insert(group, sender);
        receiver
    }

    /// Passes an incoming snapshot to the replica that waits for it.
    pub async fn deliver(
        &self,
        group: GroupId,
        head: Bytes,
        mut arriving: meridian_transport::Chunks,
    ) -> Result<Bytes, String> {
        let waiting = self.0.lock().expect("the lock is not poisoned").remove(&group);
        let waiting = waiting.ok_or("no replica of the group on this node")?;
        if rt::simulating() {
            // The installation runs on this thread, so it cannot wait for chunks.
            let mut all = Vec::new();
            while let Some(chunk) = arriving.next().await {
                all.push(Ok(chunk.map_err(|e| e.to_string())?));
            }
            let snapshot = IncomingSnapshot {
                head,
                chunks: Box::new(all.into_iter()),
                is_complete: Arc::new(true.into()),
            };
            return waiting.send(snapshot).map(|()| Bytes::new()).map_err(|_| ABANDONED.into());
        }
        let (sender, mut receiver) = mpsc::channel(CHUNKS_AHEAD);
        let is_complete = Arc::new(AtomicBool::new(false));
        let chunks: Chunks = Box::new(std::iter::from_fn(move || receiver.blocking_recv()));
        let snapshot = IncomingSnapshot { head, chunks, is_complete: Arc::clone(&is_complete) };
        waiting.send(snapshot).map_err(|_| ABANDONED)?;
        while let Some(chunk) = arriving.next().await {
            let chunk = chunk.map_err(|e| e.to_string())?;
            sender.send(Ok(chunk)).await.map_err(|_| "it cannot be installed")?;
        }
        is_complete.store(true, Ordering::Release);
        Ok(Bytes::new())
    }
}
