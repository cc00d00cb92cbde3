//! Keeps a follower's reads fresh although its leader may defer commit notices.
//!
//! A follower that is about to serve a read, and has entries that it has not applied, *subscribes* to the notices: it
//! asks its leader for the commit index, and the leader then defers no notice for a few seconds.
//!
//! # Invariants
//!
//! - A read never fails for lack of a leader, and waits for at most [`SUBSCRIBE_TIMEOUT`].
//!
//! Tested by `heartbeats/tests/commit_notices.rs`.

use super::Group;
use crate::codec::{Request, Response, encode_request};
use crate::network::{Deferral, call};
use bytes::Bytes;
use meridian_base::boxed;
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use std::sync::Mutex;
use std::time::Duration;

const SUBSCRIBED_FOR: Duration = Duration::from_secs(5);
/// Longer than [`SUBSCRIBED_FOR`], so that a follower that keeps reading renews its subscription in time.
const EXPEDITED_FOR: Duration = Duration::from_secs(6);
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(50);
/// The time after a failed attempt during which reads do not try to subscribe.
const BACKOFF: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Subscription {
    /// The term of the leader that was asked, and the end of the subscription.
    until: Mutex<Option<(u64, rt::Instant)>>,
    /// Concurrent reads share one attempt.
    attempt: tokio::sync::Mutex<()>,
}

impl Group {
    /// Allows this leader to defer the commit notices of its next proposals.
    pub fn defer_commit_notices(&self, deferral: Deferral) {
        self.commit_notices.defer(if self.spans_regions() { Deferral::None } else { deferral });
    }

    /// Sends the deferred notices, for a step that waits until the followers have applied everything.
    pub fn expedite_commit_notices(&self) {
        self.commit_notices.expedite(EXPEDITED_FOR);
    }

    /// Catches up with deferred commits. Must be called before an eventually consistent read.
    pub async fn refresh_for_read(&self) {
        let has_unapplied = {
            let metrics = self.metrics.borrow_watched();
            metrics.state.is_follower()
                && metrics.last_log_index > metrics.last_applied.map(|id| id.index)
        };
        if has_unapplied && !self.is_subscribed() {
            self.subscribe_to_commits().await;
        }
    }

    /// Waits until this replica has applied every entry that was committed before the call. Returns `None` on a
    /// failure or a timeout.
    #[boxed]
    pub async fn catch_up(&self, timeout: Duration) -> Option<()> {
        match self.leader_term() {
            Some(_) => rt::timeout(timeout, self.read_barrier()).await.ok()?.ok(),
            None => self.apply_leader_commit(timeout).await,
        }
    }

    fn is_subscribed(&self) -> bool {
        let until = *self.subscription.until.lock().expect("the lock is not poisoned");
        self.spans_regions()
            || until.is_some_and(|(term, until)| {
                term == self.vote().leader_id.term && rt::now() < until
            })
    }

    /// Makes the leader report commits immediately, and waits briefly until those that it has deferred are applied.
    #[boxed]
    pub async fn subscribe_to_commits(&self) {
        let _attempt = self.subscription.attempt.lock().await;
        if self.is_subscribed() {
            return;
        }
        let term = self.vote().leader_id.term;
        let began = rt::now();
        let is_current = self.apply_leader_commit(SUBSCRIBE_TIMEOUT).await.is_some();
        let duration = if is_current { SUBSCRIBED_FOR } else { BACKOFF };
        *self.subscription.until.lock().expect("the lock is not poisoned") =
            Some((term, began + duration));
    }

    async fn apply_leader_commit(&self, timeout: Duration) -> Option<()> {
        let leader = self.leader().filter(|leader| *leader != self.node)?;
        let message = Bytes::from(encode_request(&Request::ReadIndex));
        let began = rt::now();
        let response = call(self.network.as_ref(), leader, self.id, message, timeout);
        let Ok(Response::ReadIndex(_, Some(commit))) = response.await else { return None };
        let wait = self.raft.wait(Some(timeout.saturating_sub(began.elapsed())));
        wait.applied_index_at_least(Some(commit.index), "a read").await.ok().map(drop)
    }
}
