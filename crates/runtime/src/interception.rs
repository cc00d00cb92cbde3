//! The points at which a simulation can suspend a task.
//!
//! A build without debug assertions, such as a release, compiles them away.

use futures_util::future::BoxFuture;
use meridian_base::GroupId;
use std::cell::RefCell;
use std::fmt::Debug;

#[derive(Debug, Clone, Copy)]
pub enum Point<'a> {
    /// An encoded control command is about to be sent to the leader, or to be appended there.
    Proposal(&'a [u8]),
    /// A control command was applied, and its proposer is about to continue.
    Proposed,
    /// A planner's change of a group is about to be sent or executed.
    Step(&'a (dyn Debug + Sync)),
    /// A replica is about to apply committed entries.
    Apply(GroupId),
    /// A bulk put has confirmed its leadership, and is about to write a chunk.
    BulkPutConfirmed,
    /// A long-running job is between two chunks or steps. The string names the step, or the worker's source file.
    Progress(&'static str),
}

/// Runs in the task that has reached a point, and returns what that task must wait for.
pub type Interceptor = Box<dyn FnMut(Point<'_>) -> Option<BoxFuture<'static, ()>>>;

thread_local! {
    static INTERCEPTOR: RefCell<Option<Interceptor>> = const { RefCell::new(None) };
}

/// Sets the interceptor for the simulation of this thread.
pub fn set_interceptor(interceptor: Interceptor) {
    INTERCEPTOR.set(Some(interceptor));
}

/// Lets the simulation's interceptor suspend the caller at `point`. Does nothing outside of a simulation.
pub async fn intercept(point: Point<'_>) {
    if cfg!(debug_assertions)
        && let Some(hold) = INTERCEPTOR.with_borrow_mut(|interceptor| interceptor.as_mut()?(point))
    {
        hold.await;
    }
}
