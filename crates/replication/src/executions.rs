//! The operations that this node is executing, with their progress.

use meridian_base::NodeId;
use meridian_control::global::operations::Executor;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Clone, Default)]
pub struct Executions(Arc<Mutex<BTreeMap<u64, String>>>);

/// An operation in progress on this node. If it is dropped before the operation has ended, the leader of the global
/// group resumes the operation.
pub struct Execution {
    pub executor: Executor,
    all: Executions,
}

impl Executions {
    fn by_tag(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn start(&self, node: NodeId) -> Execution {
        let execution =
            Execution { executor: Executor { node: node.0, tag: rt::random() }, all: self.clone() };
        execution.report("starting");
        execution
    }

    /// `None` if there is no such execution.
    pub fn progress(&self, tag: u64) -> Option<String> {
        self.by_tag().get(&tag).cloned()
    }
}

impl Execution {
    pub fn report(&self, progress: impl Into<String>) {
        self.all.by_tag().insert(self.executor.tag, progress.into());
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        self.all.by_tag().remove(&self.executor.tag);
    }
}
