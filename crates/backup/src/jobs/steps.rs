//! Counts the steps of the jobs that run on this node, so that their deadlines can tell slow from stalled.

use meridian_control::region::JobId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

#[derive(Clone, Default)]
pub struct JobSteps(Arc<Mutex<BTreeMap<JobId, Weak<AtomicU64>>>>);

/// The counter of one job. The job counts as running while this exists.
pub struct Steps(Arc<AtomicU64>);

impl JobSteps {
    pub(super) fn begin(&self, id: JobId) -> Steps {
        let (mut all, steps) = (self.0.lock().expect("no holder panics"), Arc::default());
        all.retain(|_, steps| steps.strong_count() > 0);
        all.insert(id, Arc::downgrade(&steps));
        Steps(steps)
    }

    /// `None` while the job waits for its turn.
    pub fn of(&self, id: JobId) -> Option<u64> {
        let steps = self.0.lock().expect("no holder panics").get(&id)?.upgrade()?;
        Some(steps.load(Ordering::Relaxed))
    }
}

impl Steps {
    pub(super) fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}
