//! Runs the region selector periodically, and publishes its decisions to the requests in flight.

use super::probe::report_currency;
use super::{handover, startup};
use crate::nodes::liveness::{self, Liveness};
use crate::{RoutingState, Shared};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// If a decision is later than this, the router process itself was paused.
const STALL_MIN: Duration = Duration::from_millis(100);

/// Whether the region has definitely failed, and for as long as the configuration requires.
fn has_crashed(shared: &Shared, region: usize) -> bool {
    let Some(required) = shared.config.leave_refused_after else { return false };
    let nodes = shared.nodes();
    let of_region = nodes.iter().filter(|node| node.region == region);
    let probed: Vec<Liveness> = of_region.map(|node| *node.liveness()).collect();
    liveness::refusal_duration(&probed).is_some_and(|time| time >= required)
}

pub(crate) async fn decide(shared: Arc<Shared>) {
    let period = (shared.config.probe_interval / 4).max(Duration::from_millis(5));
    startup::ask_regions(&shared).await;
    shared.records_read.notify_one();
    let mut last = Instant::now();
    loop {
        let _ = timeout(period, shared.records_read.notified()).await;
        let pause = last.elapsed().saturating_sub(period);
        last = Instant::now();
        let regions = 0..shared.config.regions.len();
        let crashed: Vec<bool> = regions.map(|region| has_crashed(&shared, region)).collect();
        let nodes = shared.nodes().clone();
        let abandoned_regions;
        let (step, held_for_region, tokens) = {
            let mut selector = shared.selector();
            if pause > STALL_MIN {
                selector.discount_stall(pause, shared.uptime());
            }
            for (region, has_crashed) in crashed.into_iter().enumerate() {
                selector.set_crashed(region, has_crashed);
            }
            let now = shared.uptime();
            for region in 0..shared.config.regions.len() {
                report_currency(&mut selector, region, &nodes, now);
            }
            abandoned_regions = selector.confirm_failovers(now);
            (
                selector.decide(now),
                selector.hold_source_region(now),
                handover::header(&shared.config, &selector),
            )
        };
        for region in abandoned_regions {
            tracing::warn!(region, "abandoning the region, because writes now go to another one");
            shared.announce();
        }
        shared.update_traffic();
        match step {
            Some(step) => shared.move_traffic(step, held_for_region, tokens),
            None => {
                if held_for_region.is_none() {
                    shared.end_hold();
                }
                let renew = |routing_state: &mut RoutingState| {
                    std::mem::replace(&mut routing_state.tokens, tokens) != routing_state.tokens
                };
                if shared.routing_state.send_if_modified(renew) {
                    shared.save_state();
                }
            }
        }
        shared.has_decided.send_if_modified(|has_decided| !std::mem::replace(has_decided, true));
    }
}
