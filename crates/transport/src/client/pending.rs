//! Calls of one session that wait for a response, and the single timer of their deadlines.
//!
//! # Invariants
//!
//! - A call changes from queued to sent once, under the lock, before its bytes go to the connection. A call that ends
//!   while it is queued is therefore never sent.
//! - Deadlines take effect only while the session's reader calls [`Pending::expire`]. When the reader is dropped, all
//!   calls end.
//!
//! Tested below and by `tests/calls.rs`.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::CallError;
use crate::poison::lock;

/// How a call ended, and when.
type Outcome = (Result<Bytes, CallError>, Instant);

enum Stage {
    Queued,
    Sent,
    Ended(Outcome),
}

struct Slot {
    stage: Stage,
    caller: Option<Waker>,
    deadline: Instant,
    /// For a call whose timeout restarts while earlier calls receive responses: the timeout, and
    /// the highest call id that had a response when the timeout last started.
    restart: Option<(Duration, u64)>,
}

impl Slot {
    fn is_waiting(&self) -> bool {
        !matches!(self.stage, Stage::Ended(_))
    }

    /// Returns the caller to wake. Without a response, the outcome depends on whether the call was sent.
    fn end(&mut self, response: Option<Result<Bytes, CallError>>, now: Instant) -> Option<Waker> {
        let error = match self.stage {
            Stage::Queued => CallError::NotSent,
            Stage::Sent => CallError::Unknown,
            Stage::Ended(_) => return None,
        };
        self.stage = Stage::Ended((response.unwrap_or(Err(error)), now));
        self.caller.take()
    }
}

struct CallTable {
    slots: BTreeMap<u64, Slot>,
    last_id: u64,
    last_answered: u64,
    has_ended: bool,
    /// Fires no later than the earliest deadline. `None` while no call is pending, so that an idle
    /// node does not wake up.
    timer: Pin<Box<Option<Sleep>>>,
    reader: Option<Waker>,
}

impl CallTable {
    fn remove(&mut self, id: u64) -> Option<Slot> {
        let slot = self.slots.remove(&id);
        if self.slots.is_empty() {
            self.timer.set(None);
        }
        slot
    }

    fn is_timer_due(&mut self) -> bool {
        let Some(timer) = self.timer.as_mut().as_pin_mut() else {
            return false;
        };
        let Some(reader) = &self.reader else {
            return false;
        };
        timer.poll(&mut Context::from_waker(reader)).is_ready()
    }
}

/// The calls of one session.
pub(crate) struct Pending {
    table: Mutex<CallTable>,
    /// The reader's runtime. A caller's runtime may have a low priority, which would delay the timer.
    runtime: Handle,
}

impl Pending {
    pub(crate) fn new() -> Pending {
        let table = CallTable {
            slots: BTreeMap::new(),
            last_id: 0,
            last_answered: 0,
            has_ended: false,
            timer: Box::pin(None),
            reader: None,
        };
        Pending { table: Mutex::new(table), runtime: Handle::current() }
    }

    /// Adds a call, unless the session has ended. With `restart`, an expired timeout starts again if a higher call id
    /// has been answered meanwhile, and the highest answered id was below this call's when the timeout started.
    pub(crate) fn open(&self, deadline: Instant, restart: Option<Duration>) -> Option<Call<'_>> {
        let mut table = lock(&self.table);
        if table.has_ended {
            return None;
        }
        table.last_id += 1;
        let id = table.last_id;
        let restart = restart.map(|timeout| (timeout, table.last_answered));
        table.slots.insert(id, Slot { stage: Stage::Queued, caller: None, deadline, restart });
        if Option::as_ref(&table.timer).is_none_or(|timer| deadline < timer.deadline()) {
            let _runtime = self.runtime.enter();
            table.timer.set(Some(sleep_until(deadline)));
            if table.is_timer_due() {
                table.reader.iter().for_each(Waker::wake_by_ref);
            }
        }
        Some(Call { pending: self, id, is_removed: false })
    }

    /// Ends the calls whose deadlines have passed, and wakes this task at the next deadline.
    pub(crate) fn expire(&self, cx: &Context<'_>) {
        let mut guard = lock(&self.table);
        let mut callers = Vec::new();
        let table = &mut *guard;
        table.reader.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        while table.is_timer_due() {
            let now = Instant::now();
            let answered = table.last_answered;
            for (id, slot) in table.slots.iter_mut().filter(|(_, slot)| slot.deadline <= now) {
                match &mut slot.restart {
                    Some((timeout, before)) if *before < answered.min(*id) => {
                        slot.deadline = now + *timeout;
                        *before = answered;
                    }
                    _ => callers.extend(slot.end(None, now)),
                }
            }
            let waiting = table.slots.values().filter(|slot| slot.is_waiting());
            table.timer.set(waiting.map(|slot| slot.deadline).min().map(sleep_until));
        }
        drop(guard);
        callers.into_iter().for_each(Waker::wake);
    }

    /// Marks requests as sent, and removes those whose calls have ended.
    pub(crate) fn mark_sent<T>(&self, requests: &mut Vec<T>, id_of: impl Fn(&T) -> u64) {
        let mut table = lock(&self.table);
        requests.retain(|request| match table.slots.get_mut(&id_of(request)) {
            Some(slot) if slot.is_waiting() => {
                slot.stage = Stage::Sent;
                true
            }
            _ => false,
        });
    }

    /// Ends calls with their responses. A response that nobody waits for is dropped.
    pub(crate) fn answer(&self, responses: impl Iterator<Item = (u64, Result<Bytes, CallError>)>) {
        let now = Instant::now();
        for (id, response) in responses {
            let caller = {
                let mut table = lock(&self.table);
                table.last_answered = table.last_answered.max(id);
                table.slots.get_mut(&id).and_then(|slot| slot.end(Some(response), now))
            };
            caller.into_iter().for_each(Waker::wake);
        }
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.table).slots.len()
    }

    /// Ends all calls, and accepts no more.
    pub(crate) fn end(&self) {
        let mut table = lock(&self.table);
        let now = Instant::now();
        table.timer.set(None);
        table.has_ended = true;
        table.reader = None;
        let callers = Vec::from_iter(table.slots.values_mut().filter_map(|it| it.end(None, now)));
        drop(table);
        callers.into_iter().for_each(Waker::wake);
    }
}

/// Completes when the call has ended. Dropping it abandons the call.
pub(crate) struct Call<'a> {
    pending: &'a Pending,
    pub(crate) id: u64,
    is_removed: bool,
}

impl Future for Call<'_> {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        let pending = self.pending;
        let id = self.id;
        let mut table = lock(&pending.table);
        if let Some(slot) = table.slots.get_mut(&id).filter(|slot| slot.is_waiting()) {
            slot.caller.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            return Poll::Pending;
        }
        self.is_removed = true;
        match table.remove(id) {
            Some(Slot { stage: Stage::Ended(outcome), .. }) => Poll::Ready(outcome),
            _ => unreachable!("only a call removes its slot, and it has not completed before"),
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if !self.is_removed {
            // The slot is dropped after the lock, because its waker may own other calls.
            let slot = lock(&self.pending.table).remove(self.id);
            drop(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    fn with_reader() -> Arc<Pending> {
        let pending = Arc::new(Pending::new());
        let reader = Arc::clone(&pending);
        tokio::spawn(poll_fn(move |cx| {
            reader.expire(cx);
            Poll::<()>::Pending
        }));
        pending
    }

    #[tokio::test(start_paused = true)]
    async fn each_call_ends_at_its_own_deadline_as_not_sent_or_unknown() {
        let pending = with_reader();
        let s = Duration::from_secs;
        for _ in 0..2 {
            sleep(s(1)).await;
            let began = Instant::now();
            let calls = [5, 2, 9, 0].map(|after| pending.open(began + s(after), None).unwrap());
            let mut sent = vec![calls[0].id, 99];
            pending.mark_sent(&mut sent, |id| *id);
            assert_eq!(sent, [calls[0].id]);
            let ends = join_all(calls).await.into_iter();
            let ends = ends.map(|(result, at)| (result.unwrap_err(), (at - began).as_secs()));
            let [sent, queued] = [CallError::Unknown, CallError::NotSent];
            let expected = [(sent, 5), (queued.clone(), 2), (queued.clone(), 9), (queued, 0)];
            assert_eq!(Vec::from_iter(ends), expected);
            assert!(lock(&pending.table).timer.is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_has_timed_out_in_the_queue_is_not_sent() {
        let pending = with_reader();
        let call = pending.open(Instant::now(), None).unwrap();
        sleep(Duration::from_secs(1)).await;
        let mut requests = vec![call.id];
        pending.mark_sent(&mut requests, |id| *id);
        assert_eq!((requests.len(), call.await.0), (0, Err(CallError::NotSent)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_session_ends_every_call() {
        let pending = Pending::new();
        let never = Instant::now() + Duration::from_secs(60);
        let [queued, sent] = [(); 2].map(|()| pending.open(never, None).unwrap());
        pending.mark_sent(&mut vec![sent.id], |id| *id);
        pending.end();
        assert_eq!(queued.await.0, Err(CallError::NotSent));
        assert_eq!(sent.await.0, Err(CallError::Unknown));
        assert!(pending.open(never, None).is_none());
    }

    /// Five calls with a timeout of 60 s, of which the given ones are answered, one every 35 s. Returns for each call
    /// whether it got its response, and the second at which it ended.
    async fn ends(restarts: bool, answered: &[u64]) -> Vec<(bool, u64)> {
        let pending = with_reader();
        let began = Instant::now();
        let timeout = Duration::from_secs(60);
        let open = |_| pending.open(began + timeout, restarts.then_some(timeout)).unwrap();
        let calls = Vec::from_iter((0..5).map(open));
        for id in answered {
            sleep(Duration::from_secs(35)).await;
            pending.answer([(*id, Ok(Bytes::new()))].into_iter());
        }
        let ends = join_all(calls).await.into_iter();
        ends.map(|(result, at)| (result.is_ok(), (at - began).as_secs())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_restarts_only_behind_calls_that_are_answered() {
        assert_eq!(ends(true, &[1, 2, 3, 4, 5]).await[4], (true, 175));
        assert_eq!(ends(false, &[1, 2, 3, 4, 5]).await[4], (false, 60));
        assert_eq!(ends(true, &[]).await, [(false, 60); 5]);
        assert_eq!(ends(true, &[1]).await[4], (false, 120));
        assert_eq!(ends(true, &[2, 3, 4, 5]).await[0], (false, 120), "passed over");
    }
}
