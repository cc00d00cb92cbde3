//! Retries a task with backoff after each failure, and reports the attempts to operators.

use crate::tasks::backoff::Backoff;
use crate::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// An attempt that has run for this long is reported as running, which clears an earlier failure.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// The attempts of one task.
pub struct Retries {
    report: Arc<TaskReporter>,
    backoff: Backoff,
    longest: Duration,
}

impl Retries {
    /// Creates a retry loop with the given initial and maximum backoff.
    pub fn new(report: TaskReporter, shortest: Duration, longest: Duration) -> Self {
        report.record_success(true);
        Retries { report: Arc::new(report), backoff: Backoff::new(shortest, longest), longest }
    }

    /// The task's reporter, with which an attempt can clear an earlier failure sooner.
    pub fn report(&self) -> Arc<TaskReporter> {
        Arc::clone(&self.report)
    }

    /// Runs one attempt. After a failure, the caller calls [`Retries::wait`].
    pub async fn attempt<T, E: ToString>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut work = pin!(work);
        let began = rt::now();
        let done = match rt::timeout(STABLE_AFTER, work.as_mut()).await {
            Ok(done) => done,
            Err(_) => {
                self.report.record_success(true);
                work.await
            }
        };
        if let Err(error) = &done {
            self.report.record_failure(error.to_string());
            if began.elapsed() > self.longest * 2 {
                self.backoff.reset();
            }
        }
        done
    }

    /// Backs off before the next attempt.
    pub async fn wait(&mut self) {
        self.backoff.wait().await;
    }
}
