//! Runs the work of the region group's leader.
//!
//! # Invariants
//!
//! - An instance of a task belongs to one term. It is created once this node has applied everything that was
//!   committed before that term, and is dropped, at any `await`, when the term ends.
//! - A task does no work while the node is still receiving the global state, unless it declares that it can.
//! - A tick that fails or times out is reported to `admin tasks`, and is retried with backoff.
//!
//! Tested below, and with whole nodes by `meridian-node`.

use crate::context::NodeContext;
use crate::control::control_client::confirms_leadership;
use crate::control::freshness::FreshnessCell;
use crate::tasks::backoff::Backoff;
use crate::tasks::leader_tasks::NextTick;
use crate::tasks::task_board::TaskReporter;
use async_trait::async_trait;
use meridian_base::GroupId;
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_runtime as rt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Initial and maximum backoff after a failed tick.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const TICK_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval of checks while the region group is not open, a term is unconfirmed, or a task must wait.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The changes of state that cause a tick before it is due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TickTrigger {
    Nothing,
    Region,
    RegionAndGlobal,
}

/// A background task that runs on the leader of the region group.
#[async_trait]
pub trait RegionTask: Send {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Nothing
    }

    /// As [`LeaderTask::needs_global_state`](crate::tasks::leader_tasks::LeaderTask::needs_global_state).
    fn needs_global_state(&self) -> bool {
        true
    }

    /// The time after which a tick is cancelled; `None` for a task whose ticks take time in proportion to the data.
    fn timeout(&self) -> Option<Duration> {
        Some(TICK_TIMEOUT)
    }

    /// Performs the work that is due, and returns the time until the next tick. `term` is the same in every call.
    async fn tick(&mut self, term: u64) -> Result<NextTick, String>;
}

impl NodeContext {
    /// Starts a task that works with `part` of the node whenever this node leads the region group.
    pub fn spawn_region_task<P: Send + Sync + 'static, T: RegionTask + 'static>(
        &self,
        name: &'static str,
        part: &Arc<P>,
        new: impl Fn(Arc<P>) -> T + Send + Sync + 'static,
    ) {
        let part = Arc::clone(part);
        self.spawn_runner(name, Box::new(move || Box::new(new(Arc::clone(&part)))));
    }

    fn spawn_runner(&self, name: &'static str, new: Factory) {
        let region = self.control.watch_region();
        let global = self.control.watch_global();
        let global_freshness = Arc::clone(&self.control.global_freshness);
        let term = self.confirmed_term.subscribe();
        let runner = Runner { new, term, region, global, global_freshness };
        self.spawn_restartable(name, &Arc::new(runner), |runner, report| async move {
            runner.run(&report).await;
        });
    }
}

/// Publishes [`NodeContext::confirmed_term`]. Runs until the node stops.
pub async fn follow_term(node: Arc<NodeContext>) {
    loop {
        if let Some(group) = node.hosting.group(GroupId::Region) {
            let mut leadership = group.watch();
            loop {
                let leading = group.leader_term();
                if *node.confirmed_term.borrow() != leading {
                    node.confirmed_term.send_replace(None);
                    if leading.is_some() {
                        if !confirms_leadership(&group).await || group.leader_term() != leading {
                            break;
                        }
                        node.confirmed_term.send_replace(leading);
                    }
                }
                if leadership.changed().await.is_err() {
                    node.confirmed_term.send_replace(None);
                    break;
                }
            }
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

type Factory = Box<dyn Fn() -> Box<dyn RegionTask> + Send + Sync>;

struct Runner {
    new: Factory,
    term: watch::Receiver<Option<u64>>,
    region: watch::Receiver<Arc<RegionState>>,
    global: watch::Receiver<Arc<GlobalState>>,
    global_freshness: Arc<FreshnessCell>,
}

impl Runner {
    async fn run(&self, report: &TaskReporter) {
        let mut terms = self.term.clone();
        loop {
            let term = *terms.borrow_and_update();
            let work = async {
                match term {
                    Some(term) => self.run_term(term, report).await,
                    None => report.record_success(false),
                }
                pending().await
            };
            tokio::select! {
                biased;
                ended = terms.wait_for(|now| *now != term) => if ended.is_err() { return },
                () = work => {}
            }
        }
    }

    async fn run_term(&self, term: u64, report: &TaskReporter) {
        let mut region = self.region.clone();
        let mut global = self.global.clone();
        report.record_start();
        let mut task = (self.new)();
        let began = rt::now();
        while task.needs_global_state() && !self.global_freshness.is_known() {
            report.record_wait_for_global_state(began.elapsed());
            rt::sleep(POLL_INTERVAL).await;
        }
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            if report.is_suspended() {
                rt::sleep(POLL_INTERVAL).await;
                continue;
            }
            region.mark_unchanged();
            global.mark_unchanged();
            let outcome = match task.timeout() {
                Some(timeout) => rt::timeout(timeout, task.tick(term))
                    .await
                    .unwrap_or_else(|_| Err(format!("timed out after {} s", timeout.as_secs()))),
                None => task.tick(term).await,
            };
            let next = match outcome {
                Ok(next) => next,
                Err(error) => {
                    tracing::debug!(
                        task = report.name(),
                        error,
                        "a task of the region's leader failed; retrying"
                    );
                    report.record_failure(error);
                    // A change of state does not shorten the backoff, because the failed tick may have caused it.
                    backoff.wait().await;
                    continue;
                }
            };
            report.record_success(true);
            backoff.reset();
            let follows = task.follows();
            tokio::select! {
                biased;
                Ok(()) = region.changed(), if follows != TickTrigger::Nothing => {}
                Ok(()) = global.changed(), if follows == TickTrigger::RegionAndGlobal => {}
                () = rt::sleep(next.unwrap_or_default()), if next.is_some() => {}
                else => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::freshness::Freshness;
    use crate::tasks::task::Task;
    use crate::tasks::task_board::{TaskBoard, TaskState};
    use std::sync::Mutex;

    type Events = Arc<Mutex<Vec<String>>>;

    /// Succeeds in term 1, fails in term 2, and hangs in later terms.
    struct Recorder(Events);

    #[async_trait]
    impl RegionTask for Recorder {
        fn follows(&self) -> TickTrigger {
            TickTrigger::Region
        }

        async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
            self.0.lock().unwrap().push(format!("tick {term}"));
            match term {
                1 => Ok(None),
                2 => Err("refused".to_owned()),
                _ => pending().await,
            }
        }
    }

    impl Drop for Recorder {
        fn drop(&mut self) {
            self.0.lock().unwrap().push("dropped".to_owned());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_lasts_for_one_term_and_is_retried_with_backoff() {
        let events = Events::default();
        let board = Arc::new(TaskBoard::default());
        let term = watch::Sender::new(None);
        let region = watch::Sender::default();
        let global = watch::Sender::default();
        let report = board.begin("recorder", "");
        let own = Arc::clone(&events);
        let global_freshness = Arc::new(FreshnessCell::default());
        let runner = Runner {
            new: Box::new(move || Box::new(Recorder(Arc::clone(&own)))),
            term: term.subscribe(),
            region: region.subscribe(),
            global: global.subscribe(),
            global_freshness: Arc::clone(&global_freshness),
        };
        let _runner = Task::start(async move { runner.run(&report).await });
        let after = async |ms| {
            rt::sleep(Duration::from_millis(ms)).await;
            (std::mem::take(&mut *events.lock().unwrap()).join(", "), board.all().remove(0).state)
        };
        assert_eq!(after(1_000).await, (String::new(), TaskState::Idle));

        term.send_replace(Some(1));
        assert_eq!(after(1_000).await.0, "", "it ran without the global state");
        global_freshness.raise(Freshness::Stored);
        assert_eq!(after(1_000).await, ("tick 1".into(), TaskState::Running));
        global.send_modify(|_| ());
        assert_eq!(after(1_000).await.0, "");
        region.send_modify(|_| ());
        assert_eq!(after(1_000).await.0, "tick 1");

        term.send_replace(Some(2));
        assert_eq!(after(100).await.0, "dropped, tick 2");
        region.send_modify(|_| ());
        assert_eq!(after(100).await.0, "");
        let (ticks, state) = after(2_000).await;
        assert_eq!(ticks, "tick 2, tick 2");
        assert!(matches!(state, TaskState::Failing { attempts: 3, .. }), "{state:?}");

        term.send_replace(Some(3));
        let (ticks, state) = after(601_000).await;
        assert_eq!(ticks, "dropped, tick 3, tick 3");
        assert!(matches!(&state, TaskState::Failing { error, .. } if error.contains("timed out")));
        term.send_replace(None);
        assert_eq!(after(1).await, ("dropped".into(), TaskState::Idle));
    }
}
