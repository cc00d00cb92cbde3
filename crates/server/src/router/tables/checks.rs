//! Whether the inventory is recent enough to deny that a table exists.
//!
//! # Invariants
//!
//! - A request waits only for regions that respond to probes, and only until its deadline.
//! - A region counts as checked once all its admin listeners have failed in turn, so a router that cannot use them still
//!   reports missing tables.
//!
//! Tested by `router/tests/stale_tables.rs`.

use super::TableUnavailable;
use crate::router::Shared;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// When the latest completed check of each region's tables began.
#[derive(Default)]
pub(in crate::router) struct Checks(watch::Sender<BTreeMap<usize, Duration>>);

impl Checks {
    pub(super) fn completed(&self, region: usize, began: Duration) {
        self.0.send_modify(|checks| _ = checks.insert(region, began));
    }

    fn covers(&self, region: usize, since: Duration) -> bool {
        self.0.borrow().get(&region).is_some_and(|began| *began >= since)
    }
}

/// Waits until each region has been checked after `since`, and after it last began to respond.
pub(in crate::router) async fn await_checks(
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
        healthy_since.is_some_and(|it| !shared.table_checks.covers(*region, it.max(since)))
            && !shared.admin_endpoints(*region).is_empty()
    })
}
