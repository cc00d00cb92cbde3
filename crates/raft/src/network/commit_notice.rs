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
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

type Append = AppendEntriesRequest<Config>;

/// How long a notice waits if a proposal is expected. This exceeds the 3 ms batching delay that a pipeline may insert
/// between proposals.
const EXPECTED_WITHIN: Duration = Duration::from_millis(4);

/// How long a leader may withhold its commit notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Deferral {
    #[default]
    None,
    /// Notices wait indefinitely, because the members commit the entry that a
    /// [batched heartbeat](crate::heartbeats) names.
    Heartbeat,
}

/// Controls when one leader sends its commit notices. By default it sends them immediately.
#[derive(Default)]
pub(crate) struct CommitNotices {
    expects_proposal: AtomicBool,
    state: Mutex<State>,
    /// Sends the notices that are waiting.
    flush: Notify,
}

#[derive(Default)]
struct State {
    deferral: Deferral,
    expedited_until: Option<rt::Instant>,
}

impl CommitNotices {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn expect_proposal(&self, is_expected: bool) {
        self.expects_proposal.store(is_expected, Ordering::Relaxed);
    }

    pub(crate) fn defer(&self, deferral: Deferral) {
        let before = std::mem::replace(&mut self.state().deferral, deferral);
        if before == Deferral::Heartbeat && deferral != before {
            self.flush.notify_waiters();
        }
    }

    pub(crate) fn rely_on_heartbeats(&self) -> bool {
        self.state().deferral == Deferral::Heartbeat
    }

    /// Sends the deferred notices, and defers no further notice for `duration`.
    pub(crate) fn expedite(&self, duration: Duration) {
        let mut state = self.state();
        state.expedited_until = Some(rt::now() + duration).max(state.expedited_until);
        self.flush.notify_waiters();
    }

    pub(super) fn current_deferral(&self) -> Deferral {
        let mut state = self.state();
        state.expedited_until.take_if(|until| *until <= rt::now());
        if state.expedited_until.is_some() { Deferral::None } else { state.deferral }
    }

    /// The request to send in place of a notice. A heartbeat is the last request of its stream, so it is sent without delay.
    async fn replace(
        &self,
        mut notice: Append,
        requests: &mut (impl Stream<Item = Append> + Unpin),
    ) -> Append {
        let mut flush = pin!(self.flush.notified());
        let delay = match self.current_deferral() {
            Deferral::Heartbeat => loop {
                tokio::select! {
                    biased;
                    next = requests.next() => match next {
                        Some(next) if next.entries.is_empty() => notice = next,
                        next => return next.unwrap_or(notice),
                    },
                    () = &mut flush => return notice,
                }
            },
            Deferral::None if self.expects_proposal.load(Ordering::Relaxed) => EXPECTED_WITHIN,
            Deferral::None => return requests.next().now_or_never().flatten().unwrap_or(notice),
        };
        tokio::select! {
            biased;
            next = requests.next() => next.unwrap_or(notice),
            () = flush => notice,
            () = rt::sleep(delay) => notice,
        }
    }
}

/// The requests for one member, without the commit notices that the next request makes redundant.
pub(super) fn merged(
    requests: impl Stream<Item = Append> + Unpin,
    notices: Arc<CommitNotices>,
) -> impl Stream<Item = Append> {
    stream::unfold((requests.fuse(), notices), |(mut requests, notices)| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty() {
            request = notices.replace(request, &mut requests).await;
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

    fn notices(is_expected: bool, deferral: Deferral) -> Arc<CommitNotices> {
        let notices = Arc::<CommitNotices>::default();
        notices.expect_proposal(is_expected);
        notices.defer(deferral);
        notices
    }

    #[tokio::test]
    async fn only_a_notice_that_another_request_follows_is_left_out() {
        let requests = stream::iter([1, 2, 0, 3, 0].map(append)).chain(stream::pending());
        let sent = merged(requests, Arc::default()).take(4).map(|request| request.entries.len());
        assert_eq!(sent.collect::<Vec<_>>().await, [1, 2, 3, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_as_long_as_its_deferral_allows() {
        for (notices, after_ms, expected) in [
            (notices(true, Deferral::None), 2, vec![1]),
            (notices(true, Deferral::None), 6, vec![0, 1]),
            (notices(false, Deferral::None), 2, vec![0, 1]),
            (notices(false, Deferral::Heartbeat), 60_000, vec![1]),
        ] {
            let later = rt::sleep(Duration::from_millis(after_ms)).map(|()| append(1));
            let requests = stream::iter([append(0)]).chain(stream::once(Box::pin(later)));
            let sent = merged(requests, notices);
            assert_eq!(sent.map(|one| one.entries.len()).collect::<Vec<_>>().await, expected);
        }
    }

    #[tokio::test]
    async fn a_heartbeat_goes_at_once() {
        for deferral in [Deferral::None, Deferral::Heartbeat] {
            let sent = merged(stream::iter([append(0)]), notices(true, deferral));
            assert_eq!(sent.count().now_or_never(), Some(1));
        }
    }
}
