//! Whether the inventory is recent enough to deny that a table exists.
//!
//! # Invariants
//!
//! - A request waits only for regions that respond to probes, and only until its deadline.
//! - A region counts as checked once all its admin listeners have failed in turn, so a router that cannot use them still
//!   reports missing tables.
//!
//! Tested below and by `router/tests/stale_tables.rs`.

use super::TableUnavailable;
use crate::router::Shared;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The latest completed check of each region's tables.
#[derive(Default)]
pub(in crate::router) struct Checks(watch::Sender<BTreeMap<usize, Check>>);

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

    fn covers(&self, region: usize, healthy_since: Duration, since: Duration) -> bool {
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
    while let Some(region) = unchecked(shared, since) {
        if timeout_at(deadline, completed.changed()).await.is_err() {
            return Err(TableUnavailable(format!(
                "The router does not yet know which tables exist in region {}. Retry the request.",
                shared.name(region)
            )));
        }
    }
    Ok(())
}

fn unchecked(shared: &Shared, since: Duration) -> Option<usize> {
    (0..shared.config.regions.len()).find(|region| {
        let healthy_since = shared.choice().healthy_since(*region, shared.since_begin());
        healthy_since.is_some_and(|it| !shared.table_checks.covers(*region, it, since))
            && !shared.admin_endpoints(*region).is_empty()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_waits_for_a_second_round_of_failures() {
        let (checks, at) = (Checks::default(), Duration::from_secs);
        checks.failed(0, at(5));
        assert!(checks.covers(0, at(1), at(60)));
        assert!(!checks.covers(0, at(10), at(0)), "the region was silent then");
        checks.completed(0, at(20));
        assert!(checks.covers(0, at(10), at(20)) && !checks.covers(0, at(10), at(60)));
    }
}
