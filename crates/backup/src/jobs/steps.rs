//! Counts the steps of the jobs that run on this node, so that a slow job can be distinguished from a stalled one.

use meridian_control::region::JobId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

#[derive(Clone, Default)]
pub struct JobSteps(Arc<Mutex<BTreeMap<JobId, Weak<AtomicU64>>>>);

/// The counter of one job. The job counts as running while this exists.
pub struct StepCounter(Arc<AtomicU64>);

impl JobSteps {
    pub(super) fn begin(&self, id: JobId) -> StepCounter {
        let mut all = self.0.lock().expect("the lock is not poisoned");
        let steps = Arc::default();
        all.retain(|_, steps| steps.strong_count() > 0);
        all.insert(id, Arc::downgrade(&steps));
        StepCounter(steps)
    }

    /// The number of steps that a job has taken; `None` while the job is queued.
    pub fn of(&self, id: JobId) -> Option<u64> {
        let steps = self.0.lock().expect("the lock is not poisoned").get(&id)?.upgrade()?;
        Some(steps.load(Ordering::Relaxed))
    }
}

impl StepCounter {
    pub(super) fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}
