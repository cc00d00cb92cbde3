//! Ends the wait for an operation whose region has been unable to work on it for `--timeout`.
//!
//! The timeout does not limit the operation's duration. While the region has a leader, that leader enforces the
//! operation's deadline, and knows whether the operation is stalled or only queued.
//!
//! Tested below.

use super::ask::Cluster;
use anyhow::ensure;
use meridian_admin::calls;
use meridian_admin::types::ClusterStatus;
use std::time::{Duration, Instant};

/// The longest interval between two reads of the region's status.
const STATUS_INTERVAL_MAX: Duration = Duration::from_secs(5);

pub(super) struct RegionWatch {
    leader_seen_at: Instant,
    status_read_at: Instant,
}

impl RegionWatch {
    pub(super) fn start() -> Self {
        let now = Instant::now();
        RegionWatch { leader_seen_at: now, status_read_at: now }
    }

    /// Fails if the wait should end. `region` has the nodes of the operation's region.
    pub(super) async fn check(&mut self, region: &Cluster) -> anyhow::Result<()> {
        let timeout = region.timeout();
        if self.status_read_at.elapsed() < STATUS_INTERVAL_MAX.min(timeout / 4) {
            return Ok(());
        }
        let status = region.read_any(&calls::status()).await.ok();
        self.record(status.as_ref(), Instant::now(), timeout)
    }

    fn record(
        &mut self,
        status: Option<&ClusterStatus>,
        now: Instant,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        self.status_read_at = now;
        if status.is_some_and(has_region_leader) {
            self.leader_seen_at = now;
            return Ok(());
        }
        ensure!(
            now - self.leader_seen_at < timeout,
            "the operation's region has had no quorum, or has not responded, for longer than --timeout. The operation \
             continues without this command; follow it with `meridian admin operations`, and check the region with \
             `meridian status`"
        );
        Ok(())
    }
}

fn has_region_leader(status: &ClusterStatus) -> bool {
    status.groups.iter().any(|group| group.region.is_some() && group.leader.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::GroupStatus;

    #[test]
    fn the_wait_ends_only_after_a_whole_timeout_without_a_leader() {
        let status = |leader| ClusterStatus {
            groups: vec![
                GroupStatus { group: "global".to_owned(), region: None, leader: Some(9) },
                GroupStatus { group: "region".to_owned(), region: Some("r".to_owned()), leader },
            ],
            ..ClusterStatus::default()
        };
        let mut watch = RegionWatch::start();
        let start = watch.leader_seen_at;
        for (seconds, status, continues) in [
            (9, None, true),
            (100, Some(status(Some(1))), true),
            (109, Some(status(None)), true),
            (110, Some(status(None)), false),
            (111, None, false),
        ] {
            let now = start + Duration::from_secs(seconds);
            let result = watch.record(status.as_ref(), now, Duration::from_secs(10));
            assert_eq!(result.is_ok(), continues, "after {seconds} s");
        }
    }
}
