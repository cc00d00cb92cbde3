//! Follows the clients of a load balancer out of a region and back, which no admin interface reports.
//!
//! # Invariants
//!
//! - A trial whose clients stay in a region that is out of service fails, even if every request succeeds.
//! - The load runs until the clients have returned, because that move can lose updates too.
//!
//! Tested by `rehearsal.rs`, and with HAProxy by `tests/operations/drills/test_load_balancer.py`.

use std::time::Duration;

use meridian_client::cluster_file::Cluster;
use tokio::time::{Instant, sleep};

use crate::cluster::ingress::Ingress;
use crate::faults::timeline::{Event, Timeline, TrialLog};
use crate::measure::client_moves::{responses, settled_at};
use crate::report::{TrialReport, duration, ms};
use crate::trials::context::TrialContext;
use crate::workload::load::Load;
use crate::workload::record::{Nanos, Record};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A region that was degraded fails `/health/region` for this long after its recovery.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(60);

/// What a trial has seen of the load balancer's moves.
pub struct BalancerWatch {
    cluster: Cluster,
    /// The index of the region that served the clients before the drill.
    home: u8,
    quiet: Nanos,
    /// From T0 until the last client had left, for the slowest move.
    departure: Option<Nanos>,
    findings: Vec<String>,
    unmeasured: Vec<String>,
}

/// A step that took the clients' region out of service.
struct Outage {
    event: Event,
    /// When the last client had left.
    left: Option<Nanos>,
}

impl BalancerWatch {
    /// Returns `None` if the clients use a router, or have no other region to move to.
    pub fn new(context: &TrialContext) -> anyhow::Result<Option<BalancerWatch>> {
        let cluster = context.cluster()?;
        if !context.ingress.is_balanced() || cluster.regions.len() == 1 {
            return Ok(None);
        }
        let routed = context.survey.routed.as_ref();
        let home = cluster.regions.iter().position(|region| Some(&region.name) == routed);
        let Some(home) = home else { return Ok(None) };
        Ok(Some(BalancerWatch {
            cluster,
            home: u8::try_from(home)?,
            quiet: context.move_quiet_time(),
            departure: None,
            findings: Vec::new(),
            unmeasured: Vec::new(),
        }))
    }

    fn region_name(&self, region: u8) -> &str {
        &self.cluster.regions[usize::from(region)].name
    }

    /// After the steps, waits for at most `--recovery-timeout` until the clients have left every region that is still out
    /// of service.
    pub async fn await_departures(
        &mut self,
        context: &TrialContext,
        load: &Load,
        timeline: &Timeline<'_>,
    ) {
        let deadline = Instant::now() + context.args.recovery_timeout;
        loop {
            let now = context.clock.now();
            let records = load.records();
            let outages = self.outages(&records, &timeline.log(), now);
            let is_pending =
                |outage: &Outage| outage.left.is_none() && outage.event.ended.is_none();
            if !outages.iter().any(is_pending) || Instant::now() >= deadline {
                self.judge(context, &outages, now);
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn outages(&self, records: &[Record], log: &TrialLog, now: Nanos) -> Vec<Outage> {
        let outage = |event: &Event| {
            let latest =
                responses(records, 0..=event.began).max_by_key(|response| response.time)?;
            if self.region_name(latest.region) != event.region {
                return None;
            }
            let period = event.began..=event.ended.unwrap_or(now);
            let left = settled_at(records, period, self.quiet, |region| region != latest.region);
            Some(Outage { event: event.clone(), left })
        };
        let events = log.events.iter().filter(|event| event.is_outage && event.done.is_some());
        events.filter_map(outage).collect()
    }

    fn judge(&mut self, context: &TrialContext, outages: &[Outage], now: Nanos) {
        let delay = |outage: &Outage| Some(outage.left? - outage.event.began);
        self.departure = outages.iter().filter_map(delay).max();
        // The faults of a chaos run can be too short for any health check.
        if context.scenario.chaos.is_some() {
            return;
        }
        let advice = match context.ingress {
            Ingress::Nodes => {
                "let it check /health/region on each node, and give it a backup in another region"
            }
            Ingress::Router | Ingress::BalancedRouters => {
                "let it check /health/ready on each router, and give it a router in another region"
            }
        };
        for region in &self.cluster.regions {
            let name = &region.name;
            let of_region = || outages.iter().filter(|outage| outage.event.region == *name);
            let Some(Outage { event, .. }) = of_region().next() else { continue };
            if of_region().any(|outage| outage.left.is_some()) {
                continue;
            }
            let waited = duration(ms(event.ended.unwrap_or(now).saturating_sub(event.began)));
            self.findings.push(format!(
                "the load balancer did not move all clients away from {name} in {waited}; {advice}"
            ));
            self.unmeasured
                .push(format!("the RPO of a move from {name}, because none was completed"));
        }
    }

    /// After the healing, waits until the original region serves all clients again.
    pub async fn await_return(&mut self, context: &TrialContext, load: &Load, log: &mut TrialLog) {
        let name = self.region_name(self.home).to_owned();
        context.progress.status(&format!("waiting for the load balancer to return to {name}"));
        let deadline = Instant::now() + context.args.recovery_timeout + WITHDRAWAL_TIME;
        while Instant::now() < deadline {
            let period = log.healing_began..=context.clock.now();
            let records = load.ended_since(log.healing_began);
            let is_home = |region| region == self.home;
            if let Some(time) = settled_at(&records, period.clone(), self.quiet, is_home) {
                if responses(&records, period).any(|response| !is_home(response.region)) {
                    log.marks.push((time, format!("clients returned to {name}")));
                }
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.unmeasured.push(format!("the return to {name}, which did not happen under load"));
    }

    pub fn add_to(self, report: &mut TrialReport) {
        report.measures.extend(self.departure.map(|time| ("clients_left_ms".to_owned(), ms(time))));
        report.findings.extend(self.findings);
        report.unmeasured.extend(self.unmeasured);
    }
}
