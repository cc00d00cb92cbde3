//! Spaces out the non-urgent object store requests of a node's partitions: segment uploads and maintenance.

use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

pub struct RequestPacer {
    per_request: Duration,
    /// When the next turn begins. The mutex is fair, so turns are granted in order.
    next: Arc<Mutex<rt::Instant>>,
}

/// A place in the queue, which is given up when this is dropped.
pub struct Turn {
    is_granted: Arc<AtomicBool>,
    _waiting: Task,
}

impl RequestPacer {
    pub fn new(per_request: Duration) -> Self {
        RequestPacer { per_request, next: Arc::new(Mutex::new(rt::now())) }
    }

    /// Queues for a number of PUT and LIST requests.
    pub fn request_turn(&self, requests: u32) -> Turn {
        let next = Arc::clone(&self.next);
        let cost = self.per_request * requests;
        let is_granted = Arc::new(AtomicBool::new(false));
        let granted = Arc::clone(&is_granted);
        let waiting = Task::start(async move {
            let mut next = next.lock().await;
            rt::sleep_until(*next).await;
            *next = rt::now() + cost;
            granted.store(true, Ordering::Relaxed);
        });
        Turn { is_granted, _waiting: waiting }
    }
}

impl Turn {
    pub fn is_granted(&self) -> bool {
        self.is_granted.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn turns_are_granted_in_order_and_an_abandoned_one_costs_nothing() {
        let pace = RequestPacer::new(Duration::from_secs(3));
        let [first, abandoned, second, third] =
            [2, 100, 3, 1].map(|requests| pace.request_turn(requests));
        rt::sleep(Duration::from_secs(1)).await;
        drop(abandoned);
        for (wait_s, expected) in
            [(4, [true, false, false]), (9, [true, true, false]), (2, [true; 3])]
        {
            rt::sleep(Duration::from_secs(wait_s)).await;
            assert_eq!([&first, &second, &third].map(Turn::is_granted), expected);
        }
    }
}
