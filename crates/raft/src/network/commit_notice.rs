//! Delays a message that would only notify a member of the commit index, and skips it if entries follow, which carry
//! that index too. Such a *commit notice* costs almost as much as the entries did.
//!
//! # Invariants
//!
//! - Only a request without entries is skipped, and only in favour of the next request, which
//!   starts at the same entry.
//! - No request is read from openraft ahead of the one being sent, because a response confirms
//!   leadership as of the last request read.
//! - No notice is deferred while a follower [serves reads](crate::group::follower_reads).

use crate::types::Config;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use meridian_runtime as rt;
use openraft::raft::AppendEntriesRequest;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

type Append = AppendEntriesRequest<Config>;

/// How long a notice waits if a proposal is expected. This exceeds the 3 ms batching delay that a pipeline may insert
/// between proposals.
const EXPECTED_WITHIN: Duration = Duration::from_millis(4);
/// How long a deferred notice waits.
const DEFERRED_FOR: Duration = Duration::from_millis(200);

/// When the notices of one leader are sent. By default that is immediately.
#[derive(Default)]
pub(crate) struct CommitNotices {
    expects_proposal: AtomicBool,
    may_defer: AtomicBool,
    expedited_until: Mutex<Option<rt::Instant>>,
    expedited: Notify,
}

impl CommitNotices {
    pub(crate) fn expect_proposal(&self, is_expected: bool) {
        self.expects_proposal.store(is_expected, Ordering::Relaxed);
    }

    pub(crate) fn allow_deferring(&self, is_allowed: bool) {
        self.may_defer.store(is_allowed, Ordering::Relaxed);
    }

    /// Sends the deferred notices, and defers none for some time.
    pub(crate) fn expedite(&self, duration: Duration) {
        let mut until = self.expedited_until.lock().expect("no holder panics");
        *until = Some(rt::now() + duration).max(*until);
        self.expedited.notify_waiters();
    }

    fn delay(&self) -> Option<Duration> {
        let is_expedited = || {
            let until = *self.expedited_until.lock().expect("no holder panics");
            until.is_some_and(|until| rt::now() < until)
        };
        if self.may_defer.load(Ordering::Relaxed) && !is_expedited() {
            return Some(DEFERRED_FOR);
        }
        self.expects_proposal.load(Ordering::Relaxed).then_some(EXPECTED_WITHIN)
    }

    /// The request that replaces a notice. After a heartbeat the stream ends, and nothing waits.
    async fn successor(
        &self,
        requests: &mut (impl Stream<Item = Append> + Unpin),
    ) -> Option<Append> {
        let expedited = self.expedited.notified();
        let Some(delay) = self.delay() else { return requests.next().now_or_never().flatten() };
        tokio::select! {
            biased;
            next = requests.next() => next,
            () = expedited => None,
            () = rt::sleep(delay) => None,
        }
    }
}

/// The requests for one member, without those that the next one makes needless.
pub(super) fn merged(
    requests: impl Stream<Item = Append> + Unpin,
    notices: Arc<CommitNotices>,
) -> impl Stream<Item = Append> {
    stream::unfold((requests.fuse(), notices), |(mut requests, notices)| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty()
            && let Some(next) = notices.successor(&mut requests).await
        {
            request = next;
        }
        Some((request, (requests, notices)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Entry, Vote, log_id};
    use openraft::EntryPayload;

    fn append(entries: u64) -> Append {
        let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        let entries = (0..entries).map(entry).collect();
        Append { vote: Vote::new_committed(1, 1), prev_log_id: None, leader_commit: None, entries }
    }

    fn notices(is_expected: bool, may_defer: bool) -> Arc<CommitNotices> {
        let notices = Arc::<CommitNotices>::default();
        notices.expect_proposal(is_expected);
        notices.allow_deferring(may_defer);
        notices
    }

    #[tokio::test]
    async fn only_a_notice_that_another_request_follows_is_left_out() {
        let requests = stream::iter([1, 2, 0, 3, 0].map(append)).chain(stream::pending());
        let sent = merged(requests, Arc::default()).take(4).map(|request| request.entries.len());
        assert_eq!(sent.collect::<Vec<_>>().await, [1, 2, 3, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_for_a_limited_time() {
        for (notices, after_ms, expected) in [
            (notices(true, false), 2, vec![1]),
            (notices(true, false), 6, vec![0, 1]),
            (notices(false, false), 2, vec![0, 1]),
            (notices(false, true), 190, vec![1]),
            (notices(false, true), 210, vec![0, 1]),
        ] {
            let later = rt::sleep(Duration::from_millis(after_ms)).map(|()| append(1));
            let requests = stream::iter([append(0)]).chain(stream::once(Box::pin(later)));
            let sent = merged(requests, notices);
            assert_eq!(sent.map(|one| one.entries.len()).collect::<Vec<_>>().await, expected);
        }
    }

    #[tokio::test]
    async fn a_heartbeat_goes_at_once() {
        for notices in [notices(false, false), notices(true, false), notices(false, true)] {
            let sent = merged(stream::iter([append(0)]), notices);
            assert_eq!(sent.count().now_or_never(), Some(1));
        }
    }
}
