//! Response batching: a thread with several requests responds to the first, executes all the
//! others, and then writes their responses.
//!
//! Each socket write wakes another thread and lets the kernel evict the CPU's caches and branch
//! predictions. Code that runs between two writes starts cold, while the same code run for many
//! requests in a row stays warm.
//!
//! # Invariants
//!
//! - The first request of an idle thread never yields, and neither does a request that has already
//!   waited.
//! - Nothing waits for a timer or for a request that has not arrived.
//!
//! Tested below.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use tokio::task::yield_now;

thread_local! {
    /// Whether this thread has begun a request since it was last idle.
    static IS_BUSY: Cell<bool> = const { Cell::new(false) };
}

/// Each thread of the runtime must call this when it becomes idle.
pub fn record_idle_thread() {
    IS_BUSY.set(false);
}

/// Executes a request. On a busy thread, it then yields, so that the other requests run before the response is written.
pub(super) async fn batched<F: Future>(mut request: Pin<&mut F>) -> F::Output {
    if !IS_BUSY.replace(true) {
        return request.await;
    }
    match poll_fn(|cx| Poll::Ready(request.as_mut().poll(cx))).await {
        Poll::Ready(output) => {
            yield_now().await;
            output
        }
        // The request is woken together with the others that wait for the same event, which batches their responses.
        Poll::Pending => request.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use std::cell::RefCell;
    use std::pin::pin;

    #[tokio::test]
    async fn requests_after_the_first_take_each_step_together() {
        let steps = RefCell::new(Vec::new());
        let step = |name: &str, number: u8| steps.borrow_mut().push(format!("{name} {number}"));
        record_idle_thread();
        join_all([1, 2, 3].map(|number| async move {
            batched(pin!(async { step("run", number) })).await;
            step("write", number);
        }))
        .await;
        let expected = "run 1, write 1, run 2, run 3, write 2, write 3";
        assert_eq!(steps.borrow().join(", "), expected);
    }

    #[test]
    fn a_client_alone_gives_way_to_nobody() {
        for number in 0..3 {
            record_idle_thread();
            assert_eq!(batched(pin!(async { number })).now_or_never(), Some(number));
        }
    }
}
