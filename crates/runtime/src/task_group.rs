//! Runs tasks that mostly wake each other, such as those of one Raft replica, inside a single tokio task.
//!
//! A wake-up between two members sets a bit, and the other member runs in the same turn. It costs no scheduling, wakes
//! no other thread, and finds the shared state in the processor's cache.
//!
//! # Invariants
//!
//! - Members never run in parallel, so one that blocks its thread delays all others. One that panics ends them all.
//! - A turn is bounded, and no ready member is starved.
//! - In a simulation, each turn polls one ready member, which the seed chooses.
//!
//! Tested below, and by every simulation seed.

use futures_util::task::AtomicWaker;
use std::cell::Cell;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

/// Set while the executor is running or scheduled, so that a wake-up need not schedule it.
const AWAKE: u64 = 1 << 63;
/// Set if the inbox has new members.
const SPAWNED: u64 = 1 << 62;
/// The other bits of the ready set. Members beyond this number share a bit, and are polled together.
const MEMBER_BITS: usize = 62;
/// Passes over the ready members in one turn.
const PASSES_MAX: usize = 32;
/// The member that is polled last waits for at most this many passes.
const PASSES_BEFORE_LAST_MAX: usize = 4;

type Member = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    static CURRENT: Cell<Option<TaskGroup>> = const { Cell::new(None) };
    /// The group whose members [`TaskGroup::wake_lazily`] is waking. The pointer is never dereferenced.
    static LAZY: Cell<*const Shared> = const { Cell::new(std::ptr::null()) };
}

/// A handle to a group. Its tokio task exists for as long as it has members.
#[derive(Clone, Default)]
pub struct TaskGroup(Arc<Shared>);

#[derive(Default)]
struct Shared {
    ready: AtomicU64,
    executor: AtomicWaker,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// The new members, each with a flag that is true if the member is polled last.
    members: Vec<(Member, bool)>,
    has_executor: bool,
}

impl Shared {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().expect("the lock is not poisoned")
    }

    fn wake(&self, bit: u64) {
        if self.ready.fetch_or(bit | AWAKE, AcqRel) & AWAKE == 0 {
            self.executor.wake();
        }
    }
}

impl TaskGroup {
    /// Adds a member. It cannot be cancelled.
    pub fn spawn(&self, member: Member) {
        let needs_executor = {
            let mut inbox = self.0.inbox();
            inbox.members.push((member, false));
            !std::mem::replace(&mut inbox.has_executor, true)
        };
        self.0.wake(SPAWNED);
        if needs_executor {
            self.start_executor();
        }
    }

    /// Runs `wake`. The members that it wakes are polled in the next turn, but do not cause one. That saves a turn if
    /// another event is about to follow. The caller must ensure such an event, or [`TaskGroup::flush`].
    pub fn wake_lazily(&self, wake: impl FnOnce()) {
        struct Restore(*const Shared);
        impl Drop for Restore {
            fn drop(&mut self) {
                LAZY.set(self.0);
            }
        }
        let _restore = Restore(LAZY.replace(Arc::as_ptr(&self.0)));
        wake();
    }

    /// Causes a turn if members were woken lazily.
    pub fn flush(&self) {
        if self.0.ready.load(Acquire) != 0 {
            self.0.wake(0);
        }
    }

    /// Creates a group from the tasks that `start` passes to [`TaskGroup::spawn_in_current`]. The last task is polled
    /// after the other ready members, so that it receives all their messages in one poll.
    pub fn start(start: impl FnOnce()) -> TaskGroup {
        let group = TaskGroup::default();
        group.0.inbox().has_executor = true;
        group.enter(start);
        if let Some((_, is_last)) = group.0.inbox().members.last_mut() {
            *is_last = true;
        }
        group.start_executor();
        group
    }

    /// Adds a member to the caller's group. If the caller is in none, it starts an ordinary task.
    pub fn spawn_in_current(member: Member) {
        let current = CURRENT.take();
        CURRENT.set(current.clone());
        match current {
            Some(group) => group.spawn(member),
            None => drop(super::spawn(member)),
        }
    }

    fn start_executor(&self) {
        let members = Members { slots: Vec::new(), count: 0, last: 0, has_ended: false };
        super::spawn(Executor { group: self.clone(), members });
    }

    fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<TaskGroup>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _restore = Restore(CURRENT.replace(Some(self.clone())));
        work()
    }
}

struct MemberWaker {
    shared: Arc<Shared>,
    bit: u64,
}

impl Wake for MemberWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if LAZY.get() == Arc::as_ptr(&self.shared) {
            self.shared.ready.fetch_or(self.bit, AcqRel);
        } else {
            self.shared.wake(self.bit);
        }
    }
}

struct Executor {
    group: TaskGroup,
    members: Members,
}

struct Members {
    /// A free slot keeps its waker for the next member.
    slots: Vec<(Option<Member>, Waker)>,
    count: usize,
    /// The bit of the member that is polled last.
    last: u64,
    has_ended: bool,
}

impl Members {
    /// Moves the new members into slots, and returns their bits.
    fn add_spawned(&mut self, shared: &Arc<Shared>) -> u64 {
        let mut bits = 0;
        for (member, is_last) in shared.inbox().members.drain(..) {
            let free = self.slots.iter().position(|(member, _)| member.is_none());
            let index = free.unwrap_or(self.slots.len());
            let bit = 1 << (index % MEMBER_BITS);
            if free.is_none() {
                let waker = Arc::new(MemberWaker { shared: Arc::clone(shared), bit });
                self.slots.push((None, waker.into()));
            }
            self.slots[index].0 = Some(member);
            self.count += 1;
            self.last |= if is_last { bit } else { 0 };
            bits |= bit;
        }
        bits
    }

    fn poll(&mut self, mut bits: u64) {
        while bits != 0 {
            let first = bits.trailing_zeros() as usize;
            bits &= bits - 1;
            for (slot, waker) in self.slots.iter_mut().skip(first).step_by(MEMBER_BITS) {
                let Some(member) = slot else { continue };
                if member.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
                    *slot = None;
                    self.count -= 1;
                }
            }
        }
    }

    /// Polls the ready members. Returns true if some are still ready.
    fn run_turn(&mut self, shared: &Arc<Shared>) -> bool {
        let is_simulated = super::simulating();
        let mut ready = 0;
        for pass in 0.. {
            ready |= shared.ready.swap(AWAKE, AcqRel) & !AWAKE;
            if ready & SPAWNED != 0 {
                ready = ready & !SPAWNED | self.add_spawned(shared);
            }
            if ready == 0 {
                return shared.ready.compare_exchange(AWAKE, 0, AcqRel, Acquire).is_err();
            }
            if pass == if is_simulated { 1 } else { PASSES_MAX } {
                break;
            }
            let others = ready & !self.last;
            let chosen = if is_simulated {
                random_bit(ready)
            } else if others == 0 || (pass + 1) % PASSES_BEFORE_LAST_MAX == 0 {
                ready
            } else {
                others
            };
            ready &= !chosen;
            self.poll(chosen);
        }
        shared.ready.fetch_or(ready, AcqRel);
        true
    }
}

fn random_bit(mut bits: u64) -> u64 {
    if !bits.is_power_of_two() {
        (0..super::random_below(bits.count_ones().into())).for_each(|_| bits &= bits - 1);
    }
    1 << bits.trailing_zeros()
}

impl Future for Executor {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Executor { group, members } = self.get_mut();
        group.0.executor.register(cx.waker());
        if group.enter(|| members.run_turn(&group.0)) {
            cx.waker().wake_by_ref();
        } else if members.count == 0 {
            let mut inbox = group.0.inbox();
            if inbox.members.is_empty() {
                inbox.has_executor = false;
                members.has_ended = true;
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

impl Drop for Executor {
    /// Drops the members in the inbox, which would otherwise keep the group alive after a panic or a runtime shutdown.
    fn drop(&mut self) {
        if self.members.has_ended {
            return;
        }
        self.members.slots.clear();
        let mut inbox = self.group.0.inbox();
        let abandoned = std::mem::take(&mut *inbox);
        drop(inbox);
        drop(abandoned);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::future::poll_fn;
    use tokio::sync::{mpsc, oneshot};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn any_number_of_members_share_one_task_and_are_woken_from_other_threads() {
        let group = TaskGroup::default();
        // The second round needs a new executor, unless the first one has not ended yet.
        for _ in 0..2 {
            let (report, mut reports) = mpsc::channel(3 * MEMBER_BITS);
            let (keep_open, kept_open) = oneshot::channel::<()>();
            group.spawn(Box::pin(async { drop(kept_open.await) }));
            for _ in 0..3 * MEMBER_BITS {
                let report = report.clone();
                let (wake, woken) = oneshot::channel();
                group.spawn(Box::pin(async move {
                    woken.await.unwrap();
                    let child = async move { report.try_send(tokio::task::id()).unwrap() };
                    TaskGroup::spawn_in_current(Box::pin(child));
                }));
                tokio::spawn(async { wake.send(()) });
            }
            drop(report);
            let mut tasks = Vec::new();
            while reports.recv_many(&mut tasks, usize::MAX).await > 0 {}
            assert_eq!(tasks.len(), 3 * MEMBER_BITS);
            assert!(tasks.iter().all(|task| *task == tasks[0]));
            drop(keep_open);
        }
    }

    #[tokio::test]
    async fn a_member_that_is_always_ready_starves_neither_the_last_one_nor_other_tasks() {
        let (done, is_done) = oneshot::channel();
        TaskGroup::start(|| {
            TaskGroup::spawn_in_current(Box::pin(poll_fn(|cx| {
                cx.waker().wake_by_ref();
                Poll::Pending
            })));
            TaskGroup::spawn_in_current(Box::pin(async { done.send(()).unwrap() }));
        });
        is_done.await.unwrap();
    }

    #[tokio::test]
    async fn a_panic_ends_all_members_and_the_group_stays_usable() {
        let group = TaskGroup::default();
        let (held, released) = oneshot::channel::<()>();
        group.spawn(Box::pin(async move {
            let _held = held;
            std::future::pending().await
        }));
        group.spawn(Box::pin(async { panic!("of a member") }));
        assert!(released.await.is_err());
        let (done, is_done) = oneshot::channel();
        group.spawn(Box::pin(async { done.send(()).unwrap() }));
        is_done.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_is_woken_lazily_waits_for_another_event_or_a_flush() {
        let group = TaskGroup::default();
        let (report, mut reports) = mpsc::channel(8);
        let [first, second, third] = [1, 2, 3].map(|number| {
            let report = report.clone();
            let (wake, woken) = oneshot::channel::<()>();
            group.spawn(Box::pin(async move {
                let _ = woken.await;
                report.try_send(number).unwrap();
            }));
            wake
        });
        let mut polled = async || {
            crate::sleep(std::time::Duration::from_secs(1)).await;
            Vec::from_iter(std::iter::from_fn(|| reports.try_recv().ok()))
        };
        assert_eq!(polled().await, []);
        group.wake_lazily(|| drop(first));
        assert_eq!(polled().await, []);
        drop(second);
        assert_eq!(polled().await, [1, 2]);
        group.wake_lazily(|| drop(third));
        group.flush();
        assert_eq!(polled().await, [3]);
    }

    fn order(seed: u64) -> Vec<u8> {
        crate::start_simulation(seed);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.spawn(crate::run_scheduler());
        let world = async {
            let group = TaskGroup::default();
            let (report, mut reports) = mpsc::channel(8);
            for (number, report) in (0..8).zip(std::iter::repeat_n(report, 8)) {
                group.spawn(Box::pin(async move { report.try_send(number).unwrap() }));
            }
            let mut order = Vec::new();
            while reports.recv_many(&mut order, 8).await > 0 {}
            order
        };
        let order = runtime.block_on(async { crate::spawn(world).await }).unwrap();
        drop(runtime);
        assert_eq!(crate::stop_simulation(), []);
        order
    }

    #[test]
    fn the_seed_chooses_among_the_ready_members() {
        assert_eq!((0..10).map(order).collect::<BTreeSet<_>>().len(), 10);
        assert_eq!(order(3), order(3));
    }
}
