//! Saves the message that only tells a member what is committed, where entries follow that tell it too.
//!
//! # Invariants
//!
//! - Only a request without entries is left out, and only for the next one, which begins at the same entry.
//! - No request is taken from openraft ahead of the one that is sent: an answer confirms the leadership as of the
//!   last one that was taken.

use crate::rt;
use crate::types::Config;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;

type Append = AppendEntriesRequest<Config>;

/// How often other tasks run before a request without entries goes: one applies, the next proposes. Not a time, so
/// that the members of an idle group hear of a commit at once.
const YIELDS_MAX: usize = 2;

/// The requests for one member, without those that the next one makes needless.
pub(super) fn merged(requests: impl Stream<Item = Append> + Unpin) -> impl Stream<Item = Append> {
    stream::unfold(requests.fuse(), |mut requests| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty() {
            request = next_soon(&mut requests).await.unwrap_or(request);
        }
        Some((request, requests))
    })
}

/// The next request, if the tasks that are ready make one. After a heartbeat the stream ends, and nothing waits.
async fn next_soon(requests: &mut (impl Stream<Item = Append> + Unpin)) -> Option<Append> {
    for _ in 0..YIELDS_MAX {
        if let Some(next) = requests.next().now_or_never() {
            return next;
        }
        rt::yield_now().await;
    }
    requests.next().now_or_never()?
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

    #[tokio::test]
    async fn only_a_notice_that_another_request_follows_is_left_out() {
        let requests = stream::iter([1, 2, 0, 3, 0].map(append)).chain(stream::pending());
        let sent = merged(requests).take(4).map(|request| request.entries.len());
        assert_eq!(sent.collect::<Vec<_>>().await, [1, 2, 3, 0]);
    }

    #[tokio::test]
    async fn a_notice_waits_for_ready_tasks_and_no_longer() {
        for (yields, expected) in [(2, vec![1]), (10, vec![0, 1])] {
            let later = stream::once(Box::pin(async move {
                for _ in 0..yields {
                    rt::yield_now().await;
                }
                append(1)
            }));
            let sent = merged(stream::iter([append(0)]).chain(later));
            assert_eq!(sent.map(|one| one.entries.len()).collect::<Vec<_>>().await, expected);
        }
    }

    #[test]
    fn a_heartbeat_goes_at_once() {
        assert_eq!(merged(stream::iter([append(0)])).count().now_or_never(), Some(1));
    }
}
