//! The state of this node's assessment of its region.

use super::rule::Tracker;
use meridian_replica::messages::regions::CurrencyReport;
use meridian_runtime as rt;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// The state that the parts of the assessment share.
pub struct CurrencyState {
    pub(super) began: rt::Instant,
    /// None until the node has a global state.
    tracker: Mutex<Option<Tracker>>,
    /// When the last successful confirmation of the global state began.
    pub(super) confirmed_at: Mutex<Option<Duration>>,
    pub(super) needs_reports: Notify,
    pub(super) needs_confirmation: Notify,
}

impl Default for CurrencyState {
    fn default() -> Self {
        CurrencyState {
            began: rt::now(),
            tracker: Mutex::default(),
            confirmed_at: Mutex::default(),
            needs_reports: Notify::new(),
            needs_confirmation: Notify::new(),
        }
    }
}

impl CurrencyState {
    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn tracker(&self) -> MutexGuard<'_, Option<Tracker>> {
        self.tracker.lock().expect("the lock is not poisoned")
    }

    /// Whether the global state has been confirmed since the last interruption, and since the node last lost contact
    /// with the majority of the global group.
    pub(super) fn is_confirmed(&self) -> bool {
        let confirmed_at = *self.confirmed_at.lock().expect("the lock is not poisoned");
        self.tracker().as_ref().is_some_and(|it| confirmed_at >= Some(it.interrupted_at()))
    }

    /// The response to `RegionsRequest::Currency`, or `None` if the node has not yet noticed its own pause.
    pub(crate) fn report(&self, requester: &str) -> Option<CurrencyReport> {
        let now = self.now();
        Some(self.tracker().as_ref().filter(|it| !it.is_expired(now))?.report(requester, now))
    }
}
