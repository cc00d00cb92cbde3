//! On the leader of the global group, begins the recording of outages, ends those whose routers have vanished, and
//! counts the stranded writes of each outage that has ended.
//!
//! The task sleeps while none of this is pending. Tested by `cluster_tests/regions/outages.rs`.

use super::propose;
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_control::global::{GlobalState, OutageCommand};
use meridian_control::outages::Outage;
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long the stranded writes of a region may take to arrive after it has returned without a failback.
const ARRIVAL_TIME: Duration = Duration::from_secs(30);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// A region responds if this node has heard one of its nodes within this time.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>, report: Arc<TaskReporter>) {
    futures_util::future::join(record(&node, &report), expire(&node, &report)).await;
}

fn may_propose(node: &Node, report: &TaskReporter) -> bool {
    let leads = node.context.hosting.global().is_some_and(|it| it.leader_term().is_some());
    leads && !report.is_suspended()
}

async fn expire(node: &Node, report: &TaskReporter) {
    let mut states = node.context.control.watch_global();
    loop {
        drop(
            states
                .wait_for(|global| global.outages().outages.iter().any(|it| it.can_expire()))
                .await,
        );
        rt::sleep(EXPIRY_INTERVAL).await;
        let global = node.context.control.global_state();
        let at_ms = node.context.options.clock.now_ms();
        for outage in &global.outages().outages {
            if outage.is_overdue(at_ms)
                && may_propose(node, report)
                && responds(node, &global, &outage.region)
            {
                let command = OutageCommand::Expire { outage: outage.id.clone(), at_ms };
                report.record_outcome(propose(&node.context, command).await);
            }
        }
    }
}

fn responds(node: &Node, global: &GlobalState, region: &str) -> bool {
    global.nodes_of(region).any(|(id, _)| {
        id == node.context.id()
            || node.context.peers.link(id).silent.is_some_and(|silent| silent < SILENCE_MAX)
    })
}

async fn record(node: &Node, report: &TaskReporter) {
    let mut states = node.context.control.watch_global();
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut due_since = rt::now();
    loop {
        if !has_work(&node.context.control.global_state()) {
            report.record_success(true);
            drop(states.wait_for(|global| has_work(global)).await);
            backoff.reset();
            due_since = rt::now();
        }
        if may_propose(node, report) {
            report.record_outcome(step(node, due_since.elapsed() >= ARRIVAL_TIME).await);
        } else {
            report.record_success(true);
        }
        backoff.wait().await;
    }
}

fn has_work(global: &GlobalState) -> bool {
    global.is_supported()
        && (!global.records_outages()
            || global.outages().outages.iter().any(|it| it.awaits_stranded_count()))
}

async fn step(node: &Node, has_waited: bool) -> Result<(), AdminError> {
    let global = node.context.control.global_state();
    if !global.records_outages() {
        let at_ms = node.context.options.clock.now_ms();
        return propose(&node.context, OutageCommand::Begin { at_ms }).await;
    }
    let is_due = |outage: &Outage| {
        outage.awaits_stranded_count()
            && (has_waited || outage.returned.is_some_and(|it| it.has_caught_up))
    };
    for outage in &global.outages().outages {
        if is_due(outage) {
            let stranded = node.replication.count_stranded(outage).await?;
            let command = OutageCommand::CountStranded { outage: outage.id.clone(), stranded };
            propose(&node.context, command).await?;
        }
    }
    Ok(())
}
