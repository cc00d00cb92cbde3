//! Cancels whichever operation is listed as running, with the property `cancellation`: an operation that is reported as
//! cancelled has ended, and never completes. `liveness`, `cleanup` and `admin-reports` find what it leaves half done.
//!
//! Whoever waits for the result of an operation consults [`World::was_cancellation_requested`].

use super::queries::{expect_none, query};
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::properties::convergence::eventually;
use crate::cluster::record::event::Event;
use crate::cluster::world::{CONVERSION_PREFIX, World};
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{Operation, OperationState, Operations};
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const PROPERTY: &str = "cancellation";
/// How long the operator watches for an operation. Most last less than a second.
const WATCH_TIME: Duration = Duration::from_secs(8);

/// Returns the reports of the cancellations that succeeded.
pub async fn run(world: Arc<World>) -> Vec<Operation> {
    let mut operator = Session::new(&world, "cancellations");
    let mut cancelled = Vec::new();
    while operator.next_action(&[Event::OperationCancelled]).await.is_some() {
        let Some((host, Operation { id, .. })) = watch(&mut operator).await else { continue };
        world.cancellations.lock().expect("the lock is not poisoned").push(id.clone());
        let call = AdminCall::OperationCancel { id: id.clone() };
        let Ok(response) = operator.call(|other| other.site == host.site, call).await else {
            continue;
        };
        let report: Operation = decode(&response);
        world.journal.event(Event::OperationCancelled, &id);
        if id.starts_with(CONVERSION_PREFIX) {
            world.journal.count(Event::ConversionCancelled);
        }
        if report.id != id || report.state != OperationState::Cancelled {
            world.journal.violation(PROPERTY, format!("cancelling {id} reports {report:?}"));
        }
        cancelled.push(report);
        // The next operation with this id replaces its entry.
        operator.pause(0, 1_500).await;
        if let Ok(listed) = list(&world, &host).await
            && let Err(reason) = check_listed(&listed, &cancelled, &[OperationState::Completed])
        {
            world.journal.violation(PROPERTY, reason);
        }
    }
    cancelled
}

async fn list(world: &World, host: &Host) -> Result<Vec<Operation>, String> {
    Ok(query::<Operations>(world, host, AdminCall::Operations).await?.operations)
}

/// Waits for a running operation to be listed. Occasionally selects one that is not cancellable.
async fn watch(operator: &mut Session) -> Option<(Arc<Host>, Operation)> {
    let world = Arc::clone(&operator.world);
    let deadline = rt::now() + WATCH_TIME;
    while rt::now() < deadline && world.is_fault_phase.load(Relaxed) {
        let host = operator.random.pick(&world.hosts())?;
        let mut listed = list(&world, &host).await.unwrap_or_default();
        let takes_any = operator.random.chance(100);
        listed.retain(|it| it.state == OperationState::Running && (it.cancellable || takes_any));
        if let Some(operation) = operator.random.pick(&listed) {
            return Some((host, operation));
        }
        operator.pause(20, 300).await;
    }
    None
}

/// Operations with one id are distinguished by their start times, where they have any.
fn check_listed(
    listed: &[Operation],
    cancelled: &[Operation],
    forbidden: &[OperationState],
) -> Result<(), String> {
    let was_cancelled = |it: &&Operation| {
        let is_same = |other: &Operation| other.id == it.id && other.started_ms == it.started_ms;
        it.started_ms.is_some() && cancelled.iter().any(is_same)
    };
    let wrong = listed.iter().filter(was_cancelled).filter(|it| forbidden.contains(&it.state));
    expect_none("an operation was reported as cancelled", wrong)
}

pub async fn check(world: &World, cancelled: &[Operation]) {
    let attempts = eventually(world);
    let forbidden = [OperationState::Running, OperationState::Completed];
    for host in world.hosts_where(|_| !cancelled.is_empty()) {
        loop {
            let listed = list(world, &host).await;
            let checked = listed.and_then(|listed| check_listed(&listed, cancelled, &forbidden));
            if !attempts.should_retry(PROPERTY, checked).await {
                break;
            }
        }
    }
}
