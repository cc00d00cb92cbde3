//! Ends the wait for an operation that has made no progress for `--timeout`.
//!
//! # Invariants
//!
//! - The timeout restarts whenever the operation progresses, so it does not limit the operation's duration.
//! - A poll shows only coarse progress, or none. While it shows no change, the operation still counts as progressing if
//!   its region has a leader and does not report it as stalled, because that leader measures every step.
//!
//! Tested below.

use super::ask::Cluster;
use anyhow::ensure;
use meridian_admin::calls;
use meridian_admin::types::{ClusterStatus, OperationState};
use std::time::{Duration, Instant};

/// The longest interval between two reads of the region's status while the polls show no change.
const STATUS_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Watches one operation, whose polls return a `T` that changes with its progress.
pub(super) struct ProgressWatch<T> {
    /// Parts of the ids under which the region may report the operation as stalled.
    subjects: Vec<String>,
    last_seen: Option<T>,
    progressed_at: Instant,
    status_read_at: Instant,
}

impl<T: PartialEq> ProgressWatch<T> {
    pub(super) fn new(subjects: Vec<String>) -> Self {
        let now = Instant::now();
        ProgressWatch { subjects, last_seen: None, progressed_at: now, status_read_at: now }
    }

    /// Records a poll, which is `None` if it failed, and fails if the wait should end. `region` has the nodes of the
    /// operation's region.
    pub(super) async fn check(&mut self, region: &Cluster, seen: Option<T>) -> anyhow::Result<()> {
        self.record(seen, Instant::now());
        let timeout = region.timeout();
        let interval = STATUS_INTERVAL_MAX.min(timeout / 4);
        let is_due = self.progressed_at.max(self.status_read_at).elapsed() >= interval;
        if is_due || self.progressed_at.elapsed() >= timeout {
            let status = region.read_any(&calls::status()).await;
            self.status_read_at = Instant::now();
            if status.is_ok_and(|status| is_progressing(&status, &self.subjects)) {
                self.progressed_at = self.status_read_at;
                return Ok(());
            }
        }
        ensure!(
            self.progressed_at.elapsed() < timeout,
            "the operation has shown no progress within --timeout: it is stalled, or its region has no quorum or does \
             not respond. It continues without this command; follow it with `meridian admin operations`, and check \
             the region with `meridian status`"
        );
        Ok(())
    }

    fn record(&mut self, seen: Option<T>, now: Instant) {
        if seen.is_some() && seen != self.last_seen {
            self.last_seen = seen;
            self.progressed_at = now;
        }
    }
}

fn is_progressing(status: &ClusterStatus, subjects: &[String]) -> bool {
    let has_leader =
        status.groups.iter().any(|group| group.region.is_some() && group.leader.is_some());
    let is_watched = |id: &str| {
        subjects.iter().any(|subject| format!("{id}/").contains(&format!("/{subject}/")))
    };
    let is_stalled = status
        .stalled_operations
        .iter()
        .any(|operation| operation.state == OperationState::Running && is_watched(&operation.id));
    has_leader && !is_stalled
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{GroupStatus, Operation};

    #[test]
    fn only_a_changed_poll_restarts_the_timeout() {
        let mut watch = ProgressWatch::new(Vec::new());
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (now, seen, progressed) in
            [(1, Some(7), 1), (2, Some(7), 1), (3, None, 1), (4, Some(7), 1), (5, Some(8), 5)]
        {
            watch.record(seen, at(now));
            assert_eq!(watch.progressed_at, at(progressed), "after {now} s");
        }
    }

    #[test]
    fn an_operation_progresses_while_its_region_has_a_leader_and_does_not_report_it() {
        let status = |leader, stalled: &str| ClusterStatus {
            groups: vec![GroupStatus {
                group: "region".to_owned(),
                region: Some("r".to_owned()),
                leader,
            }],
            stalled_operations: vec![Operation {
                id: stalled.to_owned(),
                state: OperationState::Running,
                ..Operation::default()
            }],
            ..ClusterStatus::default()
        };
        let subjects = ["music".to_owned()];
        assert!(is_progressing(&status(Some(1), "restore/r/old-music"), &subjects));
        assert!(!is_progressing(&status(Some(1), "restore/r/music"), &subjects));
        assert!(!is_progressing(&status(None, "restore/r/films"), &subjects));
    }
}
