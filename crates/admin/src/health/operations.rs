//! Long operations that make no progress.

use super::report::{NextStep, Report, Runbook};
use crate::types::{ClusterStatus, Operation, OperationState};

pub fn find(status: &ClusterStatus, report: &mut Report) {
    for Operation { id, state, progress, cancellable, .. } in &status.stalled_operations {
        if *state != OperationState::Running {
            let next = "remove the cause, and start the operation again";
            report.warning(Runbook::Maintenance, format!("{id} has failed: {progress}"), next);
            continue;
        }
        let next = match cancellable {
            true => NextStep::admin("remove the cause, or", format!("operations cancel {id}")),
            false => NextStep::admin("remove the cause; see", "tasks"),
        };
        report.concern(Runbook::Maintenance, format!("{id} is stalled: {progress}"), next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Command, merged};

    #[test]
    fn a_stall_in_any_region_is_a_concern_and_a_missed_deadline_a_warning() {
        let status = |region: &str, state| {
            let id = format!("backup/{region}/1");
            let progress = "why".to_owned();
            let operation =
                Operation { id, state, progress, cancellable: true, ..Operation::default() };
            ClusterStatus {
                region: region.to_owned(),
                stalled_operations: vec![operation],
                ..ClusterStatus::default()
            }
        };
        let all = vec![status("a", OperationState::Failed), status("b", OperationState::Running)];
        let mut report = Report::default();
        find(&merged(all), &mut report);
        assert_eq!(report.warnings[0].what, "backup/a/1 has failed: why");
        let cancel = Command::Admin("operations cancel backup/b/1".to_owned());
        assert_eq!(report.concerns[0].next.command, Some(cancel));
    }
}
