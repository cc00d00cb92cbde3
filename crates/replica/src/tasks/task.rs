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
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
