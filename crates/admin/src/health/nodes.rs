//! What each node says about itself, as opposed to what its peers say about it.

use super::report::{Cause, NextStep, Report, Runbook};
use crate::types::{ClusterStatus, NodeStatus};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeCheck {
    /// None for an endpoint that is not known to be a particular node.
    pub node: Option<u64>,
    pub admin: String,
    pub outcome: NodeOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeOutcome {
    Ready,
    NotReady(String),
    /// Its readiness or its injected faults could not be read.
    Unchecked(String),
}

impl NodeCheck {
    fn record<'s>(&self, status: &'s ClusterStatus) -> Option<&'s NodeStatus> {
        status.nodes.iter().find(|record| Some(record.id) == self.node)
    }

    /// Whether the status already explains why the node does not respond: it is down, or has been removed.
    pub fn is_known_absent(&self, status: &ClusterStatus) -> bool {
        match self.record(status) {
            Some(record) => !record.alive || !record.is_member(),
            None => status.nodes.iter().any(|record| record.is_member() && !record.alive),
        }
    }
}

pub(super) fn find(status: &ClusterStatus, checks: &[NodeCheck], report: &mut Report) {
    for check in checks {
        let admin = &check.admin;
        let name = check.node.map_or_else(|| admin.clone(), |id| id.to_string());
        let region = check.record(status).map(|record| Cause::Region(record.region.clone()));
        report.effects_of(region, |report| match &check.outcome {
            NodeOutcome::Ready => {}
            // `problems` reports the reason that the status itself gives.
            NodeOutcome::NotReady(reason) if status.ready.as_ref() == Some(reason) => {}
            NodeOutcome::NotReady(reason) => report_unready(&name, reason, report),
            NodeOutcome::Unchecked(_) if check.is_known_absent(status) => {}
            NodeOutcome::Unchecked(error) => report.problem(
                Runbook::LostNode,
                format!("node {name} was not checked ({error})"),
                NextStep::admin(format!("check the node and the route to {admin}, then"), "status"),
            ),
        });
    }
}

pub(super) fn report_unready(node: &str, reason: &str, report: &mut Report) {
    report.problem(
        Runbook::LostNode,
        format!("node {node} is not ready: {reason}"),
        NextStep::admin("if this persists, see its log and", "tasks"),
    );
}
