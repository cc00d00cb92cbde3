//! Tracks whether the inventory is recent enough for the router to report a table as not found.
//!
//! # Invariants
//!
//! - A request waits only for regions that respond to probes, and only until its deadline.
//! - A region counts as checked once all its admin listeners have failed in turn, so a router that cannot use them still
//!   reports missing tables.
//!
//! Tested below and by `tests/stale_tables.rs`.

use super::TableUnavailable;
use crate::Shared;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The latest completed check of each region's tables.
#[derive(Default)]
pub(crate) struct Checks(watch::Sender<BTreeMap<usize, Check>>);

struct Check {
    began: Duration,
    /// Whether every admin listener failed. Another round of timeouts can take longer than a request may wait.
    has_failed: bool,
}

impl Checks {
    pub(super) fn completed(&self, region: usize, began: Duration) {
        self.0.send_modify(|checks| _ = checks.insert(region, Check { began, has_failed: false }));
    }

    pub(super) fn failed(&self, region: usize, began: Duration) {
        self.0.send_modify(|checks| _ = checks.insert(region, Check { began, has_failed: true }));
    }

    fn is_checked_since(&self, region: usize, healthy_since: Duration, since: Duration) -> bool {
        let checks = self.0.borrow();
        checks
            .get(&region)
            .is_some_and(|it| it.began >= healthy_since && (it.has_failed || it.began >= since))
    }
}

/// Waits until each region has been checked after `since`, and after it last began to respond.
pub(super) async fn await_checks(
    shared: &Shared,
    since: Duration,
    deadline: Instant,
) -> Result<(), TableUnavailable> {
    let mut completed = shared.table_checks.0.subscribe();
    while let Some(region) = first_unchecked_region(shared, since) {
        if timeout_at(deadline, completed.changed()).await.is_err() {
            return Err(TableUnavailable(format!(
                "The router does not yet know which tables exist in region {}. Retry the request.",
                shared.name(region)
            )));
        }
    }
    Ok(())
}

fn first_unchecked_region(shared: &Shared, since: Duration) -> Option<usize> {
    (0..shared.config.regions.len()).find(|region| {
        let healthy_since = shared.selector().healthy_since(*region, shared.uptime());
        healthy_since.is_some_and(|it| !shared.table_checks.is_checked_since(*region, it, since))
            && !shared.admin_endpoints(*region).is_empty()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_waits_for_a_second_round_of_failures() {
        let checks = Checks::default();
        let index = Duration::from_secs;
        checks.failed(0, index(5));
        assert!(checks.is_checked_since(0, index(1), index(60)));
        assert!(!checks.is_checked_since(0, index(10), index(0)), "the region was silent then");
        checks.completed(0, index(20));
        assert!(
            checks.is_checked_since(0, index(10), index(20))
                && !checks.is_checked_since(0, index(10), index(60))
        );
    }
}
