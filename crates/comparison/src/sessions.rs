//! The views that this node is hashing, at most one for each coordinator.

use meridian_base::{LogIndex, NodeId};
use meridian_partition::PartitionSpec;
use meridian_partition::comparison::{STEP_BYTES, StateHasher, log_index_if_complete};
use meridian_replica::messages::comparison::ComparisonResponse;
use meridian_runtime as rt;
use meridian_storage::View;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long an unused session keeps its view, which retains files of the engine.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How long a replica may take to apply a committed marker.
const MARKER_TIMEOUT: Duration = Duration::from_secs(10);

pub enum Session {
    AwaitingMarker(PartitionSpec, oneshot::Receiver<Box<dyn View>>),
    Hashing(Hashing),
}

pub struct Hashing {
    pub index: LogIndex,
    view: Box<dyn View>,
    hasher: StateHasher,
}

impl Hashing {
    pub fn begin(view: Box<dyn View>, spec: &PartitionSpec) -> Result<Self, String> {
        let index = log_index(view.as_ref(), spec)?;
        let hasher = StateHasher::new(view.as_ref(), spec).map_err(|e| e.to_string())?;
        Ok(Hashing { index, view, hasher })
    }
}

/// Fails unless the view contains the replica's items.
pub fn log_index(view: &dyn View, spec: &PartitionSpec) -> Result<LogIndex, String> {
    let index = log_index_if_complete(view, spec).map_err(|e| e.to_string())?;
    index.ok_or_else(|| "the replica is being copied or split".to_owned())
}

struct Slot {
    id: u64,
    used: rt::Instant,
    session: Session,
}

#[derive(Default)]
pub struct Sessions(Mutex<BTreeMap<NodeId, Slot>>);

impl Sessions {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<NodeId, Slot>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn open(&self, coordinator: NodeId, id: u64, session: Session) {
        self.slots().insert(coordinator, Slot { id, used: rt::now(), session });
    }

    /// Hashes the next part, and also returns its size. The last step and any error end the session.
    pub async fn step(
        &self,
        coordinator: NodeId,
        id: u64,
    ) -> Result<(usize, ComparisonResponse), String> {
        let slot = self.slots().remove(&coordinator).filter(|slot| slot.id == id);
        let mut hashing = match slot.ok_or("the comparison was interrupted")?.session {
            Session::Hashing(hashing) => hashing,
            Session::AwaitingMarker(spec, view) => {
                let view = rt::timeout(MARKER_TIMEOUT, view).await.ok().and_then(Result::ok);
                Hashing::begin(view.ok_or("the replica is behind its leader")?, &spec)?
            }
        };
        let (step, hashing) =
            rt::blocking(move || (hashing.hasher.step(hashing.view.as_ref(), STEP_BYTES), hashing))
                .await;
        let (bytes, hash) = step.map_err(|e| e.to_string())?;
        let index = hashing.index.0;
        if hash.is_none() {
            let slot = Slot { id, used: rt::now(), session: Session::Hashing(hashing) };
            self.slots().entry(coordinator).or_insert(slot);
        }
        Ok((bytes, ComparisonResponse::Hashed { index, hash }))
    }

    pub fn expire(&self) {
        self.slots().retain(|_, slot| slot.used.elapsed() < IDLE_MAX);
    }
}
