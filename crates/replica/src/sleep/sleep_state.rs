//! The sleep state of an open replica, shared between its leader tasks and `placement::sleep`.

use crate::sleep::closed_replicas::SleepingPartition;
use meridian_base::Hlc;
use meridian_partition::Header;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

#[derive(Default)]
pub struct SleepState {
    /// The sleeping replica from which this one was woken.
    slept: Option<Arc<SleepingPartition>>,
    idle: AtomicBool,
    falling: watch::Sender<bool>,
    keepers: Arc<()>,
}

impl SleepState {
    pub fn new(slept: Option<Arc<SleepingPartition>>) -> SleepState {
        SleepState { slept, ..SleepState::default() }
    }

    /// When the replica last fell asleep, if this process saw that; ms since the Unix epoch.
    pub fn slept_ms(&self) -> Option<u64> {
        self.slept.as_ref()?.since_ms
    }

    /// An upper bound of the versions of the replica's items. The header's own bound grows each time the replica wakes.
    pub fn newest(&self, header: &Header) -> Hlc {
        let unchanged = self.slept.as_ref().filter(|slept| slept.position == header.position);
        unchanged.map_or(header.last, |slept| slept.newest)
    }

    /// Keeps the partition from falling asleep until the token is dropped.
    pub fn keep_awake(&self) -> Arc<()> {
        Arc::clone(&self.keepers)
    }

    pub fn is_kept_awake(&self) -> bool {
        Arc::strong_count(&self.keepers) > 1
    }

    /// Whether the replica would sleep if its tasks were done.
    pub fn is_idle(&self) -> bool {
        self.idle.load(Ordering::Relaxed)
    }

    pub fn set_idle(&self, is_idle: bool) {
        self.idle.store(is_idle, Ordering::Relaxed);
    }

    /// Whether the group's members are being closed. Any message of the group would open them again.
    pub fn is_falling_asleep(&self) -> bool {
        *self.falling.borrow()
    }

    pub fn set_falling_asleep(&self, is_falling_asleep: bool) {
        self.falling.send_replace(is_falling_asleep);
    }

    /// Waits while the replica is falling asleep. It never returns if the replica does fall asleep.
    pub async fn awake(&self) {
        // The channel cannot be closed, because `self` owns the sender.
        let _ = self.falling.subscribe().wait_for(|is_falling_asleep| !is_falling_asleep).await;
    }
}
