//! The additional time for a transaction whose actions may change many large items.
//!
//! A request does not reveal the size of the items that it changes, so the allowance follows the number of actions. The
//! coordinator adds it to the transaction's start time, from which every other node derives it. No node waits out an
//! allowance for a peer that has fallen silent.
//!
//! Tested below, and by `cluster_tests/tables/large_items.rs` of `meridian-node`.

use crate::messages::items::ItemRequest;
use meridian_partition::transact::Transact;
use meridian_runtime as rt;
use std::time::Duration;

/// The number of actions for which the ordinary timeouts suffice, whatever the size of their items.
const ORDINARY_ACTIONS_MAX: usize = 10;
/// The time that a busy region may need to prepare one item of the maximum size.
const ACTION_MS: u64 = 200;
/// The allowance of 100 actions, which is the most that a transaction can have.
pub const ALLOWANCE_MAX: Duration = Duration::from_millis(90 * ACTION_MS);
/// Interval between checks of whether the peer is still responsive.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The allowance of a transaction with this number of actions.
pub fn allowance_ms(actions: usize) -> u64 {
    actions.saturating_sub(ORDINARY_ACTIONS_MAX) as u64 * ACTION_MS
}

/// What remains of the allowance for the first step of a transaction; zero for any other request.
pub(super) fn remaining(request: &ItemRequest, now_ms: u64) -> Duration {
    let ItemRequest::Transact(step) = request else { return Duration::ZERO };
    match &**step {
        Transact::Single(head, ..)
        | Transact::SingleRecorded(head, ..)
        | Transact::Prepare(head, ..)
        | Transact::PrepareRecorded(head, ..)
        | Transact::PrepareShared(head, ..) => {
            Duration::from_millis(head.began_ms.saturating_sub(now_ms)).min(ALLOWANCE_MAX)
        }
        _ => Duration::ZERO,
    }
}

/// Awaits a call. Returns `None` if the peer is unresponsive at any time after the `ordinary` timeout.
pub(super) async fn while_responsive<T>(
    ordinary: Duration,
    is_responsive: impl Fn() -> bool,
    call: impl Future<Output = T>,
) -> Option<T> {
    let mut call = std::pin::pin!(call);
    let mut wait = ordinary;
    loop {
        match rt::timeout(wait, &mut call).await {
            Ok(response) => return Some(response),
            Err(_) if is_responsive() => wait = POLL_INTERVAL,
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_actions_have_an_allowance() {
        assert_eq!(allowance_ms(ORDINARY_ACTIONS_MAX), 0);
        assert_eq!(Duration::from_millis(allowance_ms(100)), ALLOWANCE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_responsive_peer_may_exceed_the_ordinary_timeout() {
        let ordinary = Duration::from_secs(2);
        assert_eq!(while_responsive(ordinary, || true, rt::sleep(ALLOWANCE_MAX)).await, Some(()));
        let began = rt::now();
        assert_eq!(while_responsive(ordinary, || false, rt::sleep(ALLOWANCE_MAX)).await, None);
        assert!(began.elapsed() < ordinary + POLL_INTERVAL);
    }
}
