//! Findings about processes that respond, but cannot do their job. They are concerns, so that they do not block the
//! restart that repairs them.
//!
//! Tested below.

use super::report::{NextStep, Report, Runbook};
use crate::types::{ClusterStatus, ExhaustedListener, TaskFinding};

/// Call this after all problems are reported. Tasks fail as an effect of most problems, so their errors are reported
/// only if there is none.
pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    for ExhaustedListener { region, node, resource } in &status.exhausted_listeners {
        report_exhaustion(Runbook::LostNode, &format!("node {node} of {region}"), resource, report);
    }
    for TaskFinding { region, node, task, error, is_panic } in &status.task_findings {
        let subject = format!("the task `{task}` of node {node} of {region}");
        if *is_panic {
            report.concern(
                Runbook::LostNode,
                format!("{subject} keeps panicking"),
                NextStep::admin("keep the node's log, restart the node, and check", "tasks"),
            );
        } else if report.passes() {
            report.concern(
                Runbook::LostNode,
                format!("{subject} keeps failing: {error}"),
                NextStep::admin("remove the cause, and check", "tasks"),
            );
        }
    }
}

pub(super) fn report_exhaustion(
    runbook: Runbook,
    process: &str,
    resource: &str,
    report: &mut Report,
) {
    let (symptom, advice) = match resource {
        "connections" => (
            "accepts no new clients, because all its connections are in use".to_owned(),
            "reduce the clients' connection pools, or raise its limit on open files",
        ),
        _ => (
            format!("refuses all requests, because it has no {resource} left for them"),
            "stop the clients with the largest requests and responses, or give it more memory",
        ),
    };
    report.concern(runbook, format!("{process} {symptom}"), advice);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_explains_errors_but_neither_panics_nor_exhaustion() {
        let task = |task: &str, is_panic| TaskFinding {
            region: "eu".into(),
            node: 2,
            task: task.into(),
            error: "refused".into(),
            is_panic,
        };
        let listener =
            ExhaustedListener { region: "eu".into(), node: 1, resource: "memory".into() };
        let status = ClusterStatus {
            task_findings: vec![task("backups", true), task("index", false)],
            exhausted_listeners: vec![listener],
            ..Default::default()
        };
        let expected = [
            "node 1 of eu refuses all requests, because it has no memory left for them",
            "the task `backups` of node 2 of eu keeps panicking",
            "the task `index` of node 2 of eu keeps failing: refused",
        ];
        let mut report = Report::default();
        find(&status, &mut report);
        assert!(report.passes());
        assert_eq!(Vec::from_iter(report.concerns.iter().map(|it| it.what.as_str())), expected);

        let mut report = Report::default();
        report.problem(Runbook::LostNode, "node 3 of eu does not answer", "start it");
        find(&status, &mut report);
        assert_eq!(report.concerns.len(), 2);
    }
}
