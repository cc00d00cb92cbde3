//! A task that is cancelled when it is no longer needed.

use crate::tasks::supervisor::link;
use meridian_runtime as rt;

/// A task that is cancelled when it is dropped. A panic in it restarts the supervised task that started it.
pub struct Task(rt::JoinHandle<()>);

impl Task {
    pub fn start(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Task(rt::spawn(link(work)))
    }

    /// Starts a task that has the priority of request processing, but threads of its own.
    pub fn start_isolated(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Task(rt::spawn_isolated(link(work)))
    }

    /// Starts a task that runs at a lower priority than request processing.
    pub fn start_background(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Task(rt::spawn_background(link(work)))
    }

    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Cancels the task. The returned future completes when it has ended, which takes time if another thread is running it.
    pub fn cancel(mut self) -> impl Future<Output = ()> + Send + 'static {
        self.0.abort();
        async move {
            // The task's supervisor handles a panic.
            let _ = (&mut self.0).await;
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_cancellation_completes_only_after_the_step_that_is_running() {
        let alive = Arc::new(());
        let held = Arc::clone(&alive);
        let (begin, has_begun) = std::sync::mpsc::channel();
        let task = Task::start(async move {
            let _held = held;
            begin.send(()).unwrap();
            let (_sender, never) = std::sync::mpsc::channel::<()>();
            let _ = never.recv_timeout(Duration::from_millis(200));
            std::future::pending().await
        });
        has_begun.recv().unwrap();
        task.cancel().await;
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}
