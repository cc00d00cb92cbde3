//! Stores each outage in the cluster's history of runs, as soon as the cluster accepts it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use meridian_admin::types::Run;
use meridian_client::cluster_file::Cluster;
use tokio::time::{sleep, timeout};

use crate::report::record::store;

/// The maximum number of runs that wait to be stored. Beyond it, the oldest is dropped.
const WAITING_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_secs(30);
/// How long a stopping monitor waits for the remaining runs to be stored.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct RunStore {
    cluster: Cluster,
    waiting: RefCell<VecDeque<Run>>,
    has_warned: Cell<bool>,
}

impl RunStore {
    pub(super) fn new(cluster: Cluster) -> RunStore {
        RunStore { cluster, waiting: RefCell::default(), has_warned: Cell::new(false) }
    }

    /// Replaces an earlier version of the run.
    pub(super) fn add(&self, run: Run) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|other| other.id != run.id);
        if waiting.len() >= WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back(run);
    }

    /// Stores the waiting runs, with retries. Never returns.
    pub(super) async fn keep_storing(&self) {
        loop {
            let are_stored = self.store_waiting().await;
            sleep(if are_stored { POLL_INTERVAL } else { RETRY_BACKOFF }).await;
        }
    }

    pub(super) async fn finish(&self) {
        if timeout(FINISH_TIMEOUT, self.store_waiting()).await.is_err() {
            self.warn("the cluster did not respond in time");
        }
    }

    /// Returns false at the first failure, and moves the failed run to the end of the queue.
    async fn store_waiting(&self) -> bool {
        loop {
            let first = self.waiting.borrow().front().cloned();
            let Some(run) = first else { return true };
            if let Err(error) = store(&self.cluster, &run).await {
                self.warn(&format!("{error:#}"));
                self.waiting.borrow_mut().rotate_left(1);
                return false;
            }
            // A newer version that was added meanwhile stays.
            self.waiting.borrow_mut().retain(|other| *other != run);
        }
    }

    fn warn(&self, reason: &str) {
        if !self.has_warned.replace(true) {
            meridian_client::stderr::line(format!(
                "warning: cannot store an outage in the cluster, so `meridian report` lacks it until a retry \
                 succeeds: {reason}. This needs admin credentials, such as --cluster-secret-file"
            ));
        }
    }
}
