//! Exponential backoff between retries: each delay is twice the previous one, up to a maximum.

use meridian_runtime as rt;
use std::time::Duration;

/// The state of an exponential backoff.
pub struct Backoff {
    next: Duration,
    shortest: Duration,
    longest: Duration,
}

impl Backoff {
    /// The first delay is `shortest`.
    pub fn new(shortest: Duration, longest: Duration) -> Self {
        Backoff { next: shortest, shortest, longest }
    }

    /// Returns the current delay and increases the next one.
    pub fn take(&mut self) -> Duration {
        let longer = (self.next * 2).min(self.longest);
        std::mem::replace(&mut self.next, longer)
    }

    /// Waits for the current delay and increases the next one.
    pub async fn wait(&mut self) {
        rt::sleep(self.take()).await;
    }

    /// Returns to the shortest delay after a success.
    pub fn reset(&mut self) {
        self.next = self.shortest;
    }
}
