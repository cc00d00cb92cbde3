//! The periods in which a region may write without regard to its RPO limit.

use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// How long a leader may take to notice that its limit applies again.
const WAIVER_GRACE: Duration = Duration::from_secs(3);

/// When a node of each region last believed that no other replica was in service, which is the documented exception.
#[derive(Default)]
pub struct Waivers(Mutex<BTreeMap<usize, rt::Instant>>);

impl Waivers {
    fn last(&self) -> MutexGuard<'_, BTreeMap<usize, rt::Instant>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn note(&self, region: usize) {
        self.last().insert(region, rt::now());
    }

    /// Whether the limit may have been waived in a region at any time from `since` on.
    pub fn is_waived(&self, region: usize, since: rt::Instant) -> bool {
        self.last().get(&region).is_some_and(|last| *last + WAIVER_GRACE >= since)
    }
}
