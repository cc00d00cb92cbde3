//! Runs a partition's background tasks while its replica is the leader.
//!
//! # Invariants
//!
//! - A task is notified of a term only once this replica has applied everything that was
//!   acknowledged before that term.
//! - A task does no work while the node is still receiving the global state, unless it declares that it can.
//! - Tasks end with their replica, or with the node.
//! - A task that panics is replaced by a new instance ([`crate::tasks::supervisor`]).
//!
//! Tested below, and with whole nodes by `meridian-node`.

use crate::context::NodeContext;
use crate::control::freshness::FreshnessCell;
use crate::partitions::hosting::HostedPartition;
use crate::tasks::backoff::Backoff;
use crate::tasks::supervisor::supervise;
use crate::tasks::task_board::TaskReporter;
use async_trait::async_trait;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// When a task's next tick is due, unless something changes earlier.
pub type NextTick = Option<Duration>;

/// A background task that runs on the leader of a partition.
#[async_trait]
pub trait LeaderTask: Send {
    /// The name under which `admin tasks` lists the task.
    fn name(&self) -> &'static str;

    /// Whether a change of the region's or the cluster's state may create work for the task.
    fn follows_state(&self) -> bool {
        true
    }

    /// Whether the task waits until the node has the global state. A node that has just joined can lead a partition
    /// while it replays the global log, whose early states lack regions, nodes and triggers.
    fn needs_global_state(&self) -> bool {
        true
    }

    /// Resolves when the task has work for another reason than a change of state or the passage of time.
    async fn woken(&mut self) {
        std::future::pending().await
    }

    /// Whether an idle partition may sleep, because the task has no work until a request arrives, the state changes, or
    /// a stored deadline passes ([`crate::sleep::closed_replicas`]).
    fn allows_sleep(&self) -> bool {
        true
    }

    /// Performs the work that is due. Called when a leadership begins or ends, when the region's or the cluster's state
    /// changes, and when the returned delay has passed. `term` is `None` when the replica does not lead, and the task
    /// must then stop what it has started.
    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String>;
}

/// Creates an instance of a leader task for a partition.
pub type Factory = Box<dyn Fn(&Arc<HostedPartition>) -> Box<dyn LeaderTask> + Send>;

/// The factory of a task that works with `part` of the node.
pub fn factory<P: Send + Sync + 'static, T: LeaderTask + 'static>(
    part: &Arc<P>,
    new: fn(&Arc<P>, &Arc<HostedPartition>) -> T,
) -> Factory {
    let part = Arc::clone(part);
    Box::new(move |hosted| Box::new(new(&part, hosted)))
}

/// Starts the tasks of a partition.
pub fn start(node: &Arc<NodeContext>, hosted: &Arc<HostedPartition>, factories: Vec<Factory>) {
    let (term_sender, term) = watch::channel(None);
    rt::spawn(follow(Arc::clone(node), Arc::clone(hosted), term_sender));
    start_in_terms(node, hosted, factories, &term);
}

/// Starts tasks that work whenever `term` is set, and end when its channel is closed.
pub(super) fn start_in_terms(
    node: &NodeContext,
    hosted: &Arc<HostedPartition>,
    factories: Vec<Factory>,
    term: &watch::Receiver<Option<u64>>,
) {
    for factory in factories {
        let task = factory(hosted);
        let report = hosted.tasks.begin(task.name(), "");
        let hosted = Arc::clone(hosted);
        let term = term.clone();
        let global = Arc::clone(&node.control.global_freshness);
        let mut first = Some(task);
        rt::spawn(async move {
            let report = &report;
            let global = &global;
            let start = move || {
                let task = first.take().unwrap_or_else(|| factory(&hosted));
                run(hosted.replica.news(), term.clone(), global, report, task)
            };
            supervise(report, start).await;
        });
    }
}

/// Publishes the term in which the replica leads. The tasks end when this function returns.
async fn follow(
    node: Arc<NodeContext>,
    hosted: Arc<HostedPartition>,
    term_sender: watch::Sender<Option<u64>>,
) {
    let mut leadership = hosted.group.watch();
    loop {
        let leading = hosted.group.leader_term();
        if *term_sender.borrow() != leading {
            term_sender.send_replace(None);
            // This round through the pipeline ensures that everything acknowledged in earlier terms is applied.
            if leading.is_some()
                && hosted.close().await.is_ok()
                && hosted.group.leader_term() == leading
            {
                term_sender.send_replace(leading);
            }
        }
        let is_settled = *term_sender.borrow() == hosted.group.leader_term();
        let is_open = async {
            tokio::select! {
                biased;
                changed = leadership.changed() => changed.is_ok(),
                () = rt::sleep(BACKOFF_MIN), if !is_settled => true,
            }
        };
        let Some(true) = node.until_stopped(is_open).await else { return };
    }
}

async fn run(
    mut news: watch::Receiver<u64>,
    mut term: watch::Receiver<Option<u64>>,
    global: &FreshnessCell,
    report: &TaskReporter,
    mut task: Box<dyn LeaderTask>,
) {
    // The replica may have closed during the backoff after a panic.
    if term.has_changed().is_err() {
        return;
    }
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let began = rt::now();
    loop {
        news.mark_unchanged();
        let leading = *term.borrow_and_update();
        if leading.is_some() && task.needs_global_state() && !global.is_known() {
            report.record_wait_for_global_state(began.elapsed());
            if let Ok(Err(_)) = rt::timeout(backoff.take(), term.changed()).await {
                return;
            }
            continue;
        }
        let outcome = task.tick(leading).await;
        // A task's own actions may wake it, which must not shorten its backoff.
        let has_succeeded = outcome.is_ok();
        let next = match outcome {
            Ok(next) => {
                match leading.is_some() && !task.allows_sleep() {
                    true => report.record_pending_work(),
                    false => report.record_success(leading.is_some()),
                }
                backoff.reset();
                next
            }
            Err(error) => {
                tracing::debug!(task = task.name(), why = %error, "a leader task failed and will be retried");
                report.record_failure(error);
                Some(backoff.take())
            }
        };
        let wait = async {
            match next.filter(|_| leading.is_some()) {
                Some(next) => rt::sleep(next).await,
                None => std::future::pending().await,
            }
        };
        let follows_state = task.follows_state();
        let notified = async {
            if !has_succeeded {
                // The failed tick itself may have caused the notification.
                rt::sleep(BACKOFF_MIN).await;
            }
            news.changed().await
        };
        tokio::select! {
            biased;
            changed = term.changed() => if changed.is_err() { return },
            changed = notified, if follows_state => if changed.is_err() { return },
            () = task.woken(), if has_succeeded => {}
            () = wait => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::freshness::Freshness;
    use crate::tasks::task_board::{TaskBoard, TaskState};

    /// Notifies the partition's tasks and fails.
    struct Failing(watch::Sender<u64>);

    #[async_trait]
    impl LeaderTask for Failing {
        fn name(&self) -> &'static str {
            "failing"
        }

        async fn tick(&mut self, _: Option<u64>) -> Result<NextTick, String> {
            self.0.send_modify(|ticks| *ticks += 1);
            assert!(*self.0.borrow() <= 100, "it is retried without a backoff");
            Err("refused".to_owned())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_task_that_notifies_itself_backs_off() {
        let (notify, news) = watch::channel(0);
        let (_leading, term) = watch::channel(Some(1));
        let report = Arc::new(TaskBoard::default()).begin("failing", "");
        let global = FreshnessCell::default();
        global.raise(Freshness::Stored);
        let running = run(news.clone(), term, &global, &report, Box::new(Failing(notify)));
        assert!(rt::timeout(Duration::from_secs(1), running).await.is_err());
        assert!(*news.borrow() > 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_waits_for_the_global_state() {
        let (notify, ticks) = watch::channel(0);
        let (_leading, term) = watch::channel(Some(1));
        let board = Arc::new(TaskBoard::default());
        let report = board.begin("failing", "");
        let global = FreshnessCell::default();
        let (_changes, news) = watch::channel(0);
        let running = run(news, term, &global, &report, Box::new(Failing(notify)));
        let mut running = std::pin::pin!(running);
        assert!(rt::timeout(Duration::from_secs(15), &mut running).await.is_err());
        assert_eq!(*ticks.borrow(), 0);
        let state = board.all().remove(0).state;
        assert!(
            matches!(&state, TaskState::Failing { error, .. } if error.contains("global state"))
        );

        global.raise(Freshness::Stored);
        assert!(rt::timeout(Duration::from_secs(5), &mut running).await.is_err());
        assert!(*ticks.borrow() > 0);
    }
}
