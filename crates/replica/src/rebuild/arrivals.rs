//! Incoming snapshots for replicas that are being rebuilt.

use bytes::Bytes;
use meridian_base::GroupId;
use meridian_raft::snapshot::Chunks;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};

/// Chunks that have arrived and are not taken yet.
const CHUNKS_AHEAD: usize = 8;
const ABANDONED: &str = "the receiver is no longer waiting for the snapshot";

/// A snapshot that arrives, and is installed meanwhile.
pub struct Arriving {
    pub head: Bytes,
    pub chunks: Chunks,
    /// True once all of it is there.
    pub is_whole: Arc<AtomicBool>,
}

/// The replicas that wait for a snapshot.
#[derive(Default)]
pub struct Rebuilds(Mutex<BTreeMap<GroupId, oneshot::Sender<Arriving>>>);

impl Rebuilds {
    pub fn await_one(&self, group: GroupId) -> oneshot::Receiver<Arriving> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().expect("no holder panics").insert(group, sender);
        receiver
    }

    /// Takes a snapshot for a replica that waits for one.
    pub async fn deliver(
        &self,
        group: GroupId,
        head: Bytes,
        mut arriving: meridian_transport::Chunks,
    ) -> Result<Bytes, String> {
        let waiting = self.0.lock().expect("no holder panics").remove(&group);
        let waiting = waiting.ok_or("no replica of the group on this node")?;
        if rt::simulating() {
            // The installation runs on this thread, so it cannot wait for chunks.
            let mut all = Vec::new();
            while let Some(chunk) = arriving.next().await {
                all.push(Ok(chunk.map_err(|e| e.to_string())?));
            }
            let whole = Arriving {
                head,
                chunks: Box::new(all.into_iter()),
                is_whole: Arc::new(true.into()),
            };
            return waiting.send(whole).map(|()| Bytes::new()).map_err(|_| ABANDONED.into());
        }
        let (sender, mut receiver) = mpsc::channel(CHUNKS_AHEAD);
        let is_whole = Arc::new(AtomicBool::new(false));
        let chunks: Chunks = Box::new(std::iter::from_fn(move || receiver.blocking_recv()));
        let snapshot = Arriving { head, chunks, is_whole: Arc::clone(&is_whole) };
        waiting.send(snapshot).map_err(|_| ABANDONED)?;
        while let Some(chunk) = arriving.next().await {
            let chunk = chunk.map_err(|e| e.to_string())?;
            sender.send(Ok(chunk)).await.map_err(|_| "it cannot be installed")?;
        }
        is_whole.store(true, Ordering::Release);
        Ok(Bytes::new())
    }
}
