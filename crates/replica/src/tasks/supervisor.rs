//! Supervises background tasks, both those of a node and those of a partition's leader.
//!
//! A supervised task has a name and a row on a [`crate::tasks::task_board::TaskBoard`], which `admin tasks` shows.
//!
//! # Invariants
//!
//! - A restartable task that panics is dropped with all of its state, and is started again after a backoff.
//! - A panic in a [`crate::tasks::task::Task`] counts as a panic of the restartable task that started it.
//! - No other panic is caught here, so the panic hook ends the process (`server::panics`).
//!
//! Tested below, and with whole nodes by `cluster_tests/tasks.rs` of `meridian-node`.

use crate::context::NodeContext;
use crate::tasks::backoff::Backoff;
use crate::tasks::task_board::TaskReporter;
use futures_util::future::BoxFuture;
use meridian_base::panics;
use meridian_runtime as rt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The backoff before a task is restarted.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A restarted task that runs for this long counts as recovered.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// Creates a new instance of a task.
type Factory = Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>;

tokio::task_local! {
    /// Passes the message of a panic to the supervisor of the current task.
    static SUPERVISOR: mpsc::Sender<String>;
}

impl NodeContext {
    /// Starts a restartable node task, which works with `part` of the node.
    ///
    /// The task is cancelled when the node stops, so it must be safe to drop at every `await`.
    pub fn spawn_restartable<P, F>(
        &self,
        name: &'static str,
        part: &Arc<P>,
        task: impl Fn(Arc<P>, Arc<TaskReporter>) -> F + Send + 'static,
    ) where
        P: Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let report = self.begin_task(name);
        let part = Arc::clone(part);
        let own_report = Arc::clone(&report);
        let factory: Factory =
            Box::new(move || Box::pin(task(Arc::clone(&part), Arc::clone(&own_report))));
        rt::spawn(run_restartable(self.watch_stopping(), report, factory));
    }

    /// Starts a node task that must not be interrupted, because it changes shared state in several steps or holds
    /// work that nothing would repeat.
    ///
    /// The task is never cancelled: it waits through [`NodeContext::until_stopped`] wherever it can stop safely. A
    /// panic in it ends the process.
    pub fn spawn_critical<P, F>(
        &self,
        name: &'static str,
        part: &Arc<P>,
        task: impl FnOnce(Arc<P>, Arc<TaskReporter>) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let report = self.begin_task(name);
        let task = task(Arc::clone(part), Arc::clone(&report));
        rt::spawn(async move {
            task.await;
            report.record_finish();
        });
    }

    /// Awaits `work`, or cancels it and returns `None` when the node stops.
    pub async fn until_stopped<F: Future>(&self, work: F) -> Option<F::Output> {
        until_set(self.watch_stopping(), work).await
    }

    fn begin_task(&self, name: &'static str) -> Arc<TaskReporter> {
        let report = self.tasks.begin(name, "");
        report.record_success(true);
        Arc::new(report)
    }
}

async fn until_set<F: Future>(mut flag: watch::Receiver<bool>, work: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        _ = flag.wait_for(|is_set| *is_set) => None,
        output = work => Some(output),
    }
}

async fn run_restartable(
    stopping: watch::Receiver<bool>,
    report: Arc<TaskReporter>,
    factory: Factory,
) {
    until_set(stopping, supervise(&report, factory)).await;
    report.record_finish();
}

/// Runs an instance of a task until it returns. An instance that panics is replaced by a new one.
pub(crate) async fn supervise<F: Future<Output = ()>>(
    report: &TaskReporter,
    mut start: impl FnMut() -> F,
) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut is_recovering = false;
    loop {
        let panic = {
            let (supervisor, mut child_panics) = mpsc::channel(1);
            let mut instance = pin!(SUPERVISOR.scope(supervisor, async { start().await }));
            loop {
                tokio::select! {
                    biased;
                    Some(panic) = child_panics.recv() => break panic,
                    ended = panics::catch_future(instance.as_mut()) => match ended {
                        Ok(()) => return,
                        Err(panic) => break panics::message(&*panic).to_owned(),
                    },
                    () = rt::sleep(RECOVERY_TIME), if is_recovering => {
                        is_recovering = false;
                        backoff.reset();
                        report.record_recovery();
                    }
                }
            }
        };
        tracing::error!(task = report.name(), panic, "a task panicked and will be restarted");
        report.record_panic();
        is_recovering = true;
        backoff.wait().await;
    }
}

/// Links work that is about to be spawned to the supervisor of the current task, if there is one.
pub(crate) fn link<F: Future<Output = ()>>(work: F) -> impl Future<Output = ()> {
    let supervisor = SUPERVISOR.try_with(mpsc::Sender::clone).ok();
    // The branches below would otherwise store the future several times.
    let work = Box::pin(work);
    async move {
        let Some(supervisor) = supervisor else { return work.await };
        let work = pin!(SUPERVISOR.scope(supervisor.clone(), work));
        if let Err(panic) = panics::catch_future(work).await {
            // If this fails, the instance is already being replaced or has ended.
            let _ = supervisor.try_send(panics::message(&*panic).to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task::Task;
    use crate::tasks::task_board::{TaskBoard, TaskState};
    use std::future::pending;

    #[tokio::test(start_paused = true)]
    async fn a_task_is_restarted_with_backoff_and_fails_until_it_has_recovered() {
        let board = Arc::new(TaskBoard::default());
        let report = board.begin("t", "");
        let began = rt::now();
        let mut starts = Vec::new();
        {
            let mut supervised = pin!(supervise(&report, || {
                starts.push(began.elapsed().as_millis());
                let panics = starts.len() <= 3;
                async move {
                    assert!(!panics, "as the test asks");
                    pending::<()>().await;
                }
            }));
            assert!(rt::timeout(RECOVERY_TIME, &mut supervised).await.is_err());
            assert!(matches!(board.all()[0].state, TaskState::Failing { attempts: 3, .. }));
            assert!(rt::timeout(RECOVERY_TIME, &mut supervised).await.is_err());
        }
        assert_eq!(starts, [0, 100, 300, 700]);
        let status = board.all().remove(0);
        assert_eq!((status.state, status.panics), (TaskState::Running, 3));
        assert!(status.last_error.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_a_descendant_restarts_the_task_and_ends_its_other_children() {
        let board = Arc::new(TaskBoard::default());
        let report = board.begin("t", "");
        let held = Arc::new(());
        let mut is_first = true;
        let supervised = supervise(&report, || {
            let is_first = std::mem::take(&mut is_first);
            let held = Arc::clone(&held);
            async move {
                if !is_first {
                    return;
                }
                let _sibling = Task::start(async move {
                    let _held = held;
                    pending::<()>().await;
                });
                let _child = Task::start(async {
                    let _grandchild = Task::start(async { panic!("as the test asks") });
                    pending::<()>().await;
                });
                pending::<()>().await;
            }
        });
        rt::timeout(RECOVERY_TIME, supervised).await.unwrap();
        assert_eq!((board.all()[0].panics, Arc::strong_count(&held)), (1, 1));
    }

    #[tokio::test]
    async fn blocking_work_is_covered_only_inside_a_supervised_task() {
        let report = Arc::new(TaskBoard::default()).begin("t", "");
        let (seen, is_caught) = watch::channel(false);
        supervise(&report, || async {
            seen.send_replace(rt::blocking(panics::is_caught).await);
        })
        .await;
        assert!(*is_caught.borrow());
        assert!(!rt::blocking(panics::is_caught).await);
    }
}
