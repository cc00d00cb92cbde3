//! The work that waits for a pipeline.
//!
//! # Invariants
//!
//! - Work leaves in the order in which it entered.
//! - Only a client's write expires, and only before it is evaluated.

use super::QUEUE_MAX;
use super::work::Work;
use crate::refused::Refused;
use meridian_runtime as rt;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a client's write may wait for a pipeline that has all its commands in flight.
const WAIT_MAX: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Queue {
    channel: mpsc::Receiver<Work>,
    /// Work that was moved out of the channel to be checked for expiry. It precedes the work in the channel.
    examined: VecDeque<Work>,
    expire_at: rt::Instant,
}

impl Queue {
    pub fn new(channel: mpsc::Receiver<Work>) -> Self {
        Queue { channel, examined: VecDeque::new(), expire_at: rt::now() }
    }

    pub async fn recv(&mut self) -> Option<Work> {
        match self.examined.pop_front() {
            Some(work) => Some(work),
            None => self.channel.recv().await,
        }
    }

    pub fn try_recv(&mut self) -> Option<Work> {
        self.examined.pop_front().or_else(|| self.channel.try_recv().ok())
    }

    pub fn close(&mut self) {
        self.channel.close();
    }

    /// When [`Queue::expire`] is due next.
    pub fn expire_at(&self) -> rt::Instant {
        self.expire_at
    }

    /// Refuses the writes that have waited for too long. `first` has left the queue, but has not been evaluated.
    pub fn expire(&mut self, first: &mut Option<Work>) {
        let now = rt::now();
        self.expire_at = now + EXPIRY_INTERVAL;
        while self.examined.len() < QUEUE_MAX
            && let Ok(work) = self.channel.try_recv()
        {
            self.examined.push_back(work);
        }
        for work in first.take().into_iter().chain(std::mem::take(&mut self.examined)) {
            if work.expirable_since().is_some_and(|since| since + WAIT_MAX < now) {
                metrics::counter!("meridian_admission_refused_total", "class" => "pipeline")
                    .increment(1);
                work.refuse(Refused::Overloaded);
            } else {
                self.examined.push_back(work);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partitions::guard::{Guard, Ticket};
    use std::sync::{Arc, OnceLock};
    use tokio::sync::oneshot;

    #[tokio::test(start_paused = true)]
    async fn only_old_client_writes_expire_and_the_rest_keeps_its_order() {
        let (sender, channel) = mpsc::channel(8);
        let mut queue = Queue::new(channel);
        let mut replies = Vec::new();
        for (number, is_client) in (0..).zip([true, false, true, true]) {
            let ticket = Arc::new(Ticket { entered: rt::now(), evaluated: OnceLock::new() });
            let guard = is_client.then(|| Guard { ticket: Some(ticket), ..Guard::default() });
            let (reply, response) = oneshot::channel();
            sender.try_send(Work::Abandoned(number, reply).guarded(guard)).ok().unwrap();
            replies.push(response);
            rt::sleep(WAIT_MAX * 2 / 5).await;
        }
        let mut first = queue.try_recv();
        queue.expire(&mut first);
        assert!(matches!(replies[0].try_recv(), Ok(Err(Refused::Overloaded))));
        assert!(replies[1..].iter_mut().all(|reply| reply.try_recv().is_err()));
        assert!(first.is_none() && matches!(queue.try_recv(), Some(Work::Abandoned(1, _))));
        assert_eq!(std::iter::from_fn(|| queue.try_recv()).count(), 2);
    }
}
