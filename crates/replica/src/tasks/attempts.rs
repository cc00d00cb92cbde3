//! Retries a task with backoff after each failure, and reports the attempts to operators.

use crate::tasks::backoff::Backoff;
use crate::tasks::task_board::Report;
use meridian_runtime as rt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// An attempt that has gone on for so long works.
const SETTLED: Duration = Duration::from_secs(30);

/// The attempts of one task.
pub struct Retries {
    report: Arc<Report>,
    backoff: Backoff,
    longest: Duration,
}

impl Retries {
    /// Creates a retry loop with the given initial and maximum backoff.
    pub fn new(report: Report, shortest: Duration, longest: Duration) -> Self {
        report.works(true);
        Retries { report: Arc::new(report), backoff: Backoff::new(shortest, longest), longest }
    }

    /// For an attempt that can tell that it works before it has gone on for long.
    pub fn report(&self) -> Arc<Report> {
        Arc::clone(&self.report)
    }

    /// Makes an attempt; [`Retries::wait`] comes after one that failed.
    pub async fn attempt<T, E: ToString>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let (mut work, began) = (pin!(work), rt::now());
        let done = match rt::timeout(SETTLED, work.as_mut()).await {
            Ok(done) => done,
            Err(_) => {
                self.report.works(true);
                work.await
            }
        };
        if let Err(why) = &done {
            self.report.fails(why.to_string());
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
