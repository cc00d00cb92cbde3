//! The simulated scheduler: one thread, one seed, processes that can be killed and paused.
//!
//! Every task of a simulation runs inside a gate, with a waker that only marks it ready. After each
//! turn, the seed picks one of the ready tasks, which runs to its next await. So the order in which
//! tasks run depends on the seed alone, not on the order in which a channel or a timer woke them, and
//! every order is possible. Virtual time, tokio's paused clock, moves only when nothing is ready.
//!
//! A gate usually picks the next task itself, so that a turn costs tokio one poll. A separate task, the
//! *scheduler*, picks instead when tokio must first start or drop tasks, or fire timers.
//!
//! Tasks belong to a process, by default to that of the task that spawned them. The tasks of a
//! killed process are dropped at their current await point; those of a paused one stay ready and do not run.
//!
//! # Invariants
//!
//! - At most one task runs between two decisions.
//! - The set of ready tasks at a decision does not depend on the order in which they were woken.
//!
//! Tested below and by the simulation's replay test, which checks that a seed always produces the same history.

use super::process_clock::ProcessClock;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// After this many turns at one virtual instant, the tasks are assumed to be in a busy loop, and panic.
const TURNS_PER_INSTANT_MAX: u64 = 500_000;
/// Turns between two readings of the clock for that check.
const TURNS_PER_CLOCK_READING: u64 = 1024;

thread_local! {
    static SIMULATION: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// A simulated process; 0 is the simulation itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Process(pub u64);

/// A panic of a simulated task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Panicked {
    /// The process that the task belonged to.
    pub process: Process,
    pub message: String,
}

struct Simulation {
    rng: SmallRng,
    next_task: u64,
    /// The process of the task that runs.
    current: Process,
    inbox: Arc<Inbox>,
    /// Tasks that may run, in an order that depends only on the seed.
    ready: Vec<Arc<Task>>,
    /// The task that runs, or runs next.
    running_task: Option<u64>,
    /// Whether a task was spawned or dropped since the scheduler last checked.
    has_task_changes: bool,
    scheduler: Option<Waker>,
    /// All started tasks, so that those of a killed process can be dropped.
    tasks: BTreeMap<Process, BTreeMap<u64, Arc<Task>>>,
    killed: BTreeSet<Process>,
    /// The paused processes, each with its tasks that were picked meanwhile.
    paused: BTreeMap<Process, Vec<Arc<Task>>>,
    seed: u64,
    clocks: BTreeMap<Process, ProcessClock>,
    panics: Vec<Panicked>,
    /// A hash of every decision, and of everything passed to [`trace`].
    trace: u64,
    /// The last reading of the virtual clock, and the turns since it first had that value.
    instant: Option<Instant>,
    turns: u64,
    poll_count: u64,
}

/// Receives wake-ups. A waker can be called while the simulation is borrowed, or after its end.
#[derive(Default)]
struct Inbox(Mutex<Wakeups>);

#[derive(Default)]
struct Wakeups {
    tasks: Vec<Arc<Task>>,
    /// Set while no task is ready.
    idle_scheduler: Option<Waker>,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, Wakeups> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

struct Task {
    id: u64,
    process: Process,
    /// Makes tokio poll the gate. The first poll sets it.
    gate: OnceLock<Waker>,
    /// True from a wake-up until the next turn.
    is_ready: AtomicBool,
    has_ended: AtomicBool,
    inbox: Arc<Inbox>,
}

impl Task {
    fn open_gate(&self) {
        self.gate.get().expect("only a started task is scheduled").wake_by_ref();
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.has_ended.load(Relaxed) || self.is_ready.swap(true, Relaxed) {
            return;
        }
        let mut wakeups = self.inbox.lock();
        wakeups.tasks.push(Arc::clone(self));
        if let Some(scheduler) = wakeups.idle_scheduler.take() {
            scheduler.wake();
        }
    }
}

/// Whether a task may run now.
enum Turn {
    Run { is_busy_loop: bool },
    Wait,
    Killed,
}

fn with_simulation<T>(f: impl FnOnce(&mut Simulation) -> T) -> Option<T> {
    SIMULATION.try_with(|s| s.borrow_mut().as_mut().map(f)).ok().flatten()
}

/// Makes this thread a simulation: random numbers and the order of tasks come from `seed`.
///
/// The runtime must be single-threaded, with paused time, and run [`run_scheduler`] as its first task.
pub fn start_simulation(seed: u64) {
    let simulation = Simulation {
        rng: SmallRng::seed_from_u64(seed),
        next_task: 0,
        current: Process::default(),
        inbox: Arc::default(),
        ready: Vec::new(),
        running_task: None,
        has_task_changes: false,
        scheduler: None,
        tasks: BTreeMap::new(),
        killed: BTreeSet::new(),
        paused: BTreeMap::new(),
        seed,
        clocks: BTreeMap::new(),
        panics: Vec::new(),
        trace: 0,
        instant: None,
        turns: 0,
        poll_count: 0,
    };
    SIMULATION.with(|s| *s.borrow_mut() = Some(simulation));
}

/// Ends the simulation of this thread and returns the panics of its tasks.
pub fn stop_simulation() -> Vec<Panicked> {
    let Some(ended) = SIMULATION.with(|s| s.borrow_mut().take()) else { return Vec::new() };
    // The tasks and their inbox refer to each other.
    ended.inbox.lock().tasks.clear();
    ended.panics
}

/// True once a task of this thread's simulation has panicked.
pub fn has_panicked() -> bool {
    with_simulation(|s| !s.panics.is_empty()).unwrap_or_default()
}

/// True on a thread that simulates.
pub fn simulating() -> bool {
    with_simulation(|_| ()).is_some()
}

/// The process of the task that runs.
pub fn current_process() -> Process {
    with_simulation(|s| s.current).unwrap_or_default()
}

/// Adds an observation, such as the hash of a message, to [`trace_hash`].
pub fn trace(value: u64) {
    with_simulation(|s| s.record(value));
}

/// A hash of all scheduling decisions and observations so far. Two runs of a seed must agree on it.
pub fn trace_hash() -> u64 {
    with_simulation(|s| s.trace).unwrap_or_default()
}

/// The number of times that the tasks of this thread's simulation have been polled.
pub fn poll_count() -> u64 {
    with_simulation(|s| s.poll_count).unwrap_or_default()
}

/// The next random number of this thread's seed; none outside of a simulation.
pub(super) fn random() -> Option<u64> {
    with_simulation(|s| s.rng.next_u64())
}

/// The clock of the running process; none outside of a simulation.
pub(super) fn uptime() -> Option<Duration> {
    let mut counts_pauses = true;
    crate::planted!(LeaseIgnoresPause, counts_pauses = false);
    with_simulation(|s| s.clock(s.current).read(counts_pauses))
}

/// Drops every task of a process at its current await point. The process cannot be resumed: a restarted node is a
/// new process.
pub fn kill(process: Process) {
    with_simulation(|s| {
        s.killed.insert(process);
        s.paused.remove(&process);
        s.has_task_changes = true;
        for task in s.tasks.remove(&process).unwrap_or_default().into_values() {
            task.has_ended.store(true, Relaxed);
            task.open_gate();
        }
    });
}

/// Suspends all tasks of a process until [`resume`]. Its timers keep running.
pub fn pause(process: Process) {
    with_simulation(|s| {
        s.paused.entry(process).or_default();
        s.clock(process).pause();
    });
}

/// Lets the tasks of a paused process run again.
pub fn resume(process: Process) {
    with_simulation(|s| {
        s.ready.extend(s.paused.remove(&process).unwrap_or_default());
        s.clock(process).resume();
        s.defer_decision();
    });
}

/// Schedules tasks until the runtime ends. This must be the first task of a simulated runtime, and must be spawned
/// without a gate.
pub async fn run_scheduler() {
    std::future::poll_fn(|cx| {
        with_simulation(|s| {
            s.scheduler.get_or_insert_with(|| cx.waker().clone());
            if s.running_task.is_none() {
                s.pick_next_task();
            }
        });
        Poll::<()>::Pending
    })
    .await;
}

impl Simulation {
    fn record(&mut self, value: u64) {
        self.trace = (self.trace.rotate_left(23) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn clock(&mut self, process: Process) -> &mut ProcessClock {
        self.clocks.entry(process).or_insert_with(|| ProcessClock::new(self.seed, process))
    }

    fn new_task(&mut self, process: Option<Process>) -> Arc<Task> {
        self.next_task += 1;
        self.defer_decision();
        Arc::new(Task {
            id: self.next_task,
            process: process.unwrap_or(self.current),
            gate: OnceLock::new(),
            is_ready: false.into(),
            has_ended: false.into(),
            inbox: Arc::clone(&self.inbox),
        })
    }

    fn wake_scheduler(&self) {
        self.scheduler.iter().for_each(Waker::wake_by_ref);
    }

    /// Defers the next decision until tokio has done the work that it has queued.
    fn defer_decision(&mut self) {
        self.has_task_changes = true;
        if self.running_task.is_none() {
            self.wake_scheduler();
        }
    }

    /// Picks the next task.
    fn pick_next_task(&mut self) {
        if std::mem::take(&mut self.has_task_changes) {
            return self.wake_scheduler();
        }
        let mut wakeups = self.inbox.lock();
        wakeups.tasks.sort_unstable_by_key(|task| task.id);
        self.ready.extend(wakeups.tasks.drain(..).filter(|task| !task.has_ended.load(Relaxed)));
        while !self.ready.is_empty() {
            let index = usize::try_from(self.rng.next_u64() % self.ready.len() as u64).unwrap_or(0);
            let task = self.ready.swap_remove(index);
            if let Some(waiting) = self.paused.get_mut(&task.process) {
                waiting.push(task);
            } else if !task.has_ended.load(Relaxed) {
                drop(wakeups);
                self.running_task = Some(task.id);
                self.record(task.id);
                return task.open_gate();
            }
        }
        wakeups.idle_scheduler.clone_from(&self.scheduler);
    }

    fn begin_turn(&mut self, task: &Arc<Task>, gate: &Waker) -> Turn {
        if self.running_task == Some(task.id) && !task.has_ended.load(Relaxed) {
            task.is_ready.store(false, Relaxed);
            self.current = task.process;
            return Turn::Run { is_busy_loop: self.count_turn() > TURNS_PER_INSTANT_MAX };
        }
        if self.killed.contains(&task.process) {
            return Turn::Killed;
        }
        if task.gate.set(gate.clone()).is_ok() {
            self.tasks.entry(task.process).or_default().insert(task.id, Arc::clone(task));
            task.wake_by_ref();
        }
        Turn::Wait
    }

    /// A task that has finished keeps its turn until it is dropped.
    fn end_turn(&mut self, is_pending: bool) {
        self.current = Process::default();
        if is_pending {
            self.running_task = None;
            self.pick_next_task();
        }
    }

    /// Counts a turn, and returns about how many there were since virtual time last advanced.
    fn count_turn(&mut self) -> u64 {
        self.poll_count += 1;
        self.turns += 1;
        if self.turns.is_multiple_of(TURNS_PER_CLOCK_READING) || self.turns > TURNS_PER_INSTANT_MAX
        {
            let now = Instant::now();
            if self.instant.replace(now) != Some(now) {
                self.turns = 0;
            }
        }
        self.turns
    }

    fn remove_task(&mut self, task: &Task) {
        self.running_task.take_if(|id| *id == task.id);
        if let Some(tasks) = self.tasks.get_mut(&task.process) {
            tasks.remove(&task.id);
        }
        self.defer_decision();
    }
}

/// A future that is polled only when the scheduler has picked its task.
pub(super) struct Gated<F> {
    task: Arc<Task>,
    /// Marks the task ready.
    waker: Waker,
    inner: Option<F>,
}

impl<F: Future> Gated<F> {
    /// Gates a task of `process`, which defaults to the caller's process. Outside of a simulation, returns the
    /// future as the error.
    pub(super) fn new(process: Option<Process>, future: F) -> Result<Self, F> {
        match with_simulation(|s| s.new_task(process)) {
            Some(task) => Ok(Gated { waker: Arc::clone(&task).into(), task, inner: Some(future) }),
            None => Err(future),
        }
    }
}

impl<F: Future + Unpin> Future for Gated<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        let Some(inner) = this.inner.as_mut() else { return Poll::Pending };
        match with_simulation(|s| s.begin_turn(&this.task, cx.waker())) {
            None | Some(Turn::Wait) => Poll::Pending,
            Some(Turn::Killed) => {
                this.end();
                Poll::Pending
            }
            Some(Turn::Run { is_busy_loop }) => {
                let polled = catch_unwind(AssertUnwindSafe(|| {
                    assert!(!is_busy_loop, "a busy loop stops virtual time");
                    Pin::new(inner).poll(&mut Context::from_waker(&this.waker))
                }));
                with_simulation(|s| s.end_turn(matches!(polled, Ok(Poll::Pending))));
                polled.unwrap_or_else(|panic| {
                    let process = this.task.process;
                    with_simulation(|s| {
                        s.panics.push(Panicked { process, message: panic_message(&*panic) })
                    });
                    resume_unwind(panic)
                })
            }
        }
    }
}

impl<F> Gated<F> {
    /// Drops the future. A task that its destructor spawns belongs to the same process.
    fn end(&mut self) {
        self.task.has_ended.store(true, Relaxed);
        let before = with_simulation(|s| {
            s.remove_task(&self.task);
            std::mem::replace(&mut s.current, self.task.process)
        });
        self.inner = None;
        with_simulation(|s| s.current = before.unwrap_or_default());
    }
}

impl<F> Drop for Gated<F> {
    fn drop(&mut self) {
        self.end();
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate as rt;

    /// Runs a simulation in which ten tasks of one process write down when they run, twice each.
    fn order(seed: u64, around: impl Fn(Process) + Send + 'static) -> Vec<u64> {
        start_simulation(seed);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let order = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&order);
        runtime.block_on(async {
            tokio::spawn(run_scheduler());
            let world = rt::spawn(async move {
                let process = Process(7);
                let (done, mut all_done) = tokio::sync::mpsc::channel::<()>(1);
                for n in 0..10 {
                    let seen = Arc::clone(&seen);
                    let done = done.clone();
                    rt::spawn_in(process, async move {
                        let _done = done;
                        for _ in 0..2 {
                            seen.lock().unwrap().push(n);
                            rt::yield_now().await;
                        }
                    });
                }
                drop(done);
                around(process);
                let _ = all_done.recv().await;
            });
            world.await.unwrap();
        });
        drop(runtime);
        assert_eq!(stop_simulation(), []);
        order.lock().unwrap().clone()
    }

    #[test]
    fn the_seed_decides_the_order() {
        let orders: BTreeSet<Vec<u64>> = (0..10).map(|seed| order(seed, |_| ())).collect();
        assert_eq!(orders.len(), 10, "ten seeds, ten orders");
        assert_eq!(order(3, |_| ()), order(3, |_| ()));
    }

    #[test]
    fn a_killed_process_runs_no_more() {
        assert_eq!(order(1, kill), Vec::<u64>::new());
    }

    #[test]
    fn a_paused_process_runs_when_it_is_resumed() {
        let paused = order(1, |process| {
            pause(process);
            rt::spawn(async move {
                for _ in 0..100 {
                    rt::yield_now().await;
                }
                resume(process);
            });
        });
        assert_eq!(paused.len(), 20);
    }

    #[test]
    fn a_panic_is_reported() {
        start_simulation(1);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            tokio::spawn(run_scheduler());
            let failed = rt::spawn_in(Process(3), async { panic!("of task {}", 5) }).await;
            assert!(failed.is_err());
        });
        let told = Panicked { process: Process(3), message: "of task 5".into() };
        assert_eq!(stop_simulation(), [told]);
    }
}
