//! Bounds the processor time of clients' new connections.
//!
//! A handshake costs as much as ten requests, and clients reconnect whenever a request times out. Each step of a
//! handshake therefore waits for a turn, and keeps the turn until every other ready task has run. Handshakes thus get
//! the time that requests leave, and at least one step in each round of the scheduler.
//!
//! A connection without TLS takes one turn of its own kind before its first request. A saturated process would otherwise
//! spend all its time on connections whose clients have already left.
//!
//! # Invariants
//!
//! - No turn is held while a handshake waits for its client.
//! - The newest handshake goes first, because the client of the oldest is the most likely to have given up.
//!
//! Tested below.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use tokio::sync::{Notify, oneshot};

pub(super) struct Handshakes(Mutex<Turns>);

struct Turns {
    free: usize,
    waiting: VecDeque<oneshot::Sender<()>>,
}

impl Handshakes {
    /// Handshakes occupy at most half of the cores.
    pub(super) fn new(cores: usize) -> Self {
        Handshakes(Mutex::new(Turns { free: (cores / 2).max(1), waiting: VecDeque::new() }))
    }

    /// The turns of connections without TLS, which cost a fraction of a handshake.
    pub(super) fn plain(cores: usize) -> Self {
        Handshakes(Mutex::new(Turns { free: (4 * cores).max(8), waiting: VecDeque::new() }))
    }

    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a handshake in turns. Returns `None` if `is_abandoned` when its first turn comes.
    pub(super) async fn run<F: Future>(
        &self,
        handshake: F,
        is_abandoned: impl FnOnce() -> bool,
    ) -> Option<F::Output> {
        let mut handshake = pin!(handshake);
        let progress = Arc::new(Progress::default());
        let waker = Waker::from(Arc::clone(&progress));
        let mut turn = self.take_turn().await;
        if is_abandoned() {
            return None;
        }
        loop {
            let step = handshake.as_mut().poll(&mut Context::from_waker(&waker));
            tokio::task::yield_now().await;
            drop(turn);
            if let Poll::Ready(output) = step {
                return Some(output);
            }
            progress.0.notified().await;
            turn = self.take_turn().await;
        }
    }

    async fn take_turn(&self) -> Turn<'_> {
        let offer = {
            let mut turns = self.turns();
            if turns.free > 0 {
                turns.free -= 1;
                return Turn { handshakes: self, offer: None };
            }
            while turns.waiting.pop_front_if(|waiter| waiter.is_closed()).is_some() {}
            let (waiter, offer) = oneshot::channel();
            turns.waiting.push_back(waiter);
            offer
        };
        let mut turn = Turn { handshakes: self, offer: Some(offer) };
        if let Some(offer) = &mut turn.offer {
            offer.await.expect("only a waiter that has left is removed without a turn");
        }
        turn.offer = None;
        turn
    }

    fn pass_turn(&self) {
        let mut turns = self.turns();
        while let Some(waiter) = turns.waiting.pop_back() {
            if waiter.send(()).is_ok() {
                return;
            }
        }
        turns.free += 1;
    }
}

/// A turn, or the wait for one. Dropping it passes the turn on.
struct Turn<'a> {
    handshakes: &'a Handshakes,
    /// `None` once the turn has been taken.
    offer: Option<oneshot::Receiver<()>>,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some(offer) = &mut self.offer {
            offer.close();
            if offer.try_recv().is_err() {
                return;
            }
        }
        self.handshakes.pass_turn();
    }
}

/// Notified when a handshake can take another step.
#[derive(Default)]
struct Progress(Notify);

impl Wake for Progress {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use std::cell::RefCell;

    #[tokio::test]
    async fn other_work_runs_between_handshakes_and_the_newest_goes_first() {
        let handshakes = Handshakes::new(1);
        let steps = RefCell::new(String::new());
        let all = join_all(['a', 'b', 'c', 'd'].map(|name| {
            let steps = &steps;
            handshakes.run(async move { steps.borrow_mut().push(name) }, move || name == 'c')
        }));
        let requests = async {
            loop {
                steps.borrow_mut().push('-');
                tokio::task::yield_now().await;
            }
        };
        let results = tokio::select! {
            biased;
            results = all => results,
            () = requests => unreachable!(),
        };
        assert_eq!(results, [Some(()), Some(()), None, Some(())]);
        let steps = steps.into_inner();
        assert_eq!(Vec::from_iter(steps.split('-').filter(|it| !it.is_empty())), ["a", "d", "b"]);
    }

    #[tokio::test]
    async fn neither_a_silent_client_nor_a_dropped_handshake_keeps_a_turn() {
        let handshakes = Handshakes::new(1);
        let turn = handshakes.take_turn().await;
        let mut dropped = Box::pin(handshakes.take_turn());
        assert!(dropped.as_mut().now_or_never().is_none());
        drop(turn);
        drop(dropped);
        let (hello, awaited) = oneshot::channel::<()>();
        let silent = handshakes.run(awaited, || false);
        let other = handshakes.run(async { hello.send(()) }, || false);
        assert_eq!(tokio::join!(silent, other), (Some(Ok(())), Some(Ok(()))));
    }
}
