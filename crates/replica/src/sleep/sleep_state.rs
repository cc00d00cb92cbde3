//! The sleep state of an open replica, shared between its leader tasks and `placement::sleep`.

use crate::sleep::closed_replicas::SleepingPartition;
use meridian_base::Hlc;
use meridian_partition::Header;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

#[derive(Default)]
pub struct SleepState {
    /// The sleeping replica from which this one was woken.
    slept: Option<Arc<SleepingPartition>>,
    idle: AtomicBool,
    falling: watch::Sender<bool>,
    keepers: Arc<()>,
    /// The time to live setting whose sweep this replica last completed; `None` if it has not led.
    swept_ttl: Mutex<Option<Option<String>>>,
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

    /// Records that no sweep remains for this setting of the time to live.
    pub fn set_swept_ttl(&self, attribute: Option<String>) {
        *self.swept_ttl.lock().expect("the lock is not poisoned") = Some(attribute);
    }

    /// The time to live with which a leader falls asleep. If `current` came too late for a sweep, it is the earlier
    /// setting, whose difference from the table's wakes the partition.
    pub fn ttl_for_sleep(&self, current: Option<String>) -> Option<String> {
        self.swept_ttl.lock().expect("the lock is not poisoned").clone().unwrap_or(current)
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
