//! Renews the assessment of this node's region, and publishes it to `replica::currency`, which enforces it.
//!
//! # Invariants
//!
//! - The assessment is renewed without waiting for another node, so it expires only if this process is paused.
//!
//! Tested by `cluster_tests/regions/currency.rs` of `meridian-node`, and by the simulation's `stale-regions`.

use super::catch_up;
use super::rule::Tracker;
use super::view::{Viewer, hears_majority};
use crate::context::Replication;
use meridian_control::health::Currency;
use meridian_replica::control::freshness::Freshness;
use meridian_replica::currency::Assessment;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
/// The interval while the region is catching up. It is shorter because routed writes wait for the result.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(25);
/// Interval between attempts to confirm the global state after an interruption.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until the node stops.
pub(crate) async fn run(replication: Arc<Replication>) {
    while replication.node.control.global_freshness.get() < Freshness::Stored {
        rt::tick(CATCH_UP_INTERVAL).await;
    }
    tokio::join!(biased; observe(&replication), confirm(&replication), catch_up::run(&replication));
}

async fn observe(replication: &Replication) {
    let node = &replication.node;
    let state = &replication.regions.currency;
    let mut viewer = Viewer::default();
    let mut announced = None;
    loop {
        // A majority that this node cannot reach can return a Lost or Evacuated region to service.
        let hears_global = hears_majority(replication, node.hosting.global());
        if !hears_global {
            *state.confirmed_at.lock().expect("the lock is not poisoned") = None;
        }
        let is_confirmed = state.is_confirmed();
        let view = viewer.view(replication, is_confirmed);
        if hears_global && !is_confirmed && !view.origins.is_empty() {
            state.needs_confirmation.notify_one();
        }
        let (assessment, has_majority) = {
            let has_majority = view.has_majority;
            let mut tracker = state.tracker();
            let tracker = match &mut *tracker {
                Some(tracker) => {
                    tracker.observe(view);
                    tracker
                }
                None => tracker.insert(Tracker::new(node.options.stale_wait, view)),
            };
            if tracker.needs_reports() {
                state.needs_reports.notify_one();
            }
            (tracker.assessment(), has_majority)
        };
        let currency = assessment.reported.currency;
        if announced.replace(currency) != Some(currency) {
            announce(&assessment);
        }
        node.items.currency.publish(assessment);
        rt::tick(if currency.serves() || !has_majority { INTERVAL } else { CATCH_UP_INTERVAL })
            .await;
    }
}

/// Confirms the global state on request. A state from before an interruption may show a region as Lost or Evacuated
/// although it has served since.
async fn confirm(replication: &Replication) {
    let state = &replication.regions.currency;
    loop {
        state.needs_confirmation.notified().await;
        let began = state.now();
        if !state.is_confirmed() && replication.confirm_global().await {
            *state.confirmed_at.lock().expect("the lock is not poisoned") = Some(began);
        }
        rt::sleep(CONFIRM_INTERVAL).await;
    }
}

fn announce(assessment: &Assessment) {
    let currency = assessment.reported.currency;
    for state in Currency::ALL {
        let gauge = metrics::gauge!("meridian_region_currency", "state" => state.name());
        gauge.set(f64::from(state == currency));
    }
    let lacks: Vec<&String> = assessment.open_gaps().collect();
    match currency {
        Currency::Current => tracing::info!("the region is current"),
        Currency::CatchingUp => tracing::info!(
            ?lacks,
            "the region is catching up, and refuses routed writes and strong reads until then"
        ),
        Currency::MayBeStale => tracing::warn!(
            ?lacks,
            event = "region_may_be_stale",
            "no reachable region is current, so this one serves although it may lack writes"
        ),
    }
}
