//! Checks that the drill's clients were in the region that a trial disrupted. Otherwise an RTO of zero would show only
//! that the fault missed them.
//!
//! # Invariants
//!
//! - The evidence is the region that each response names, so it is the same for a router and for a load balancer.
//! - A trial whose clients had moved before its first step fails.
//! - A run whose steps missed the clients is never recorded as the loss or evacuation of a region.
//!
//! Tested by `rehearsal/client_region.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::timeline::{Event, EventKind, TrialLog};
use crate::report::TrialReport;
use crate::scenario::Operation;
use crate::trials::context::TrialContext;
use crate::workload::record::{Nanos, Record};

/// Fails if the clients have left the region for which the steps were planned.
pub fn ensure_unmoved(context: &TrialContext, records: &[Record]) -> anyhow::Result<()> {
    match early_move(context, records, context.clock.now())? {
        Some(moved) => anyhow::bail!("the trial did not begin, because {moved}"),
        None => Ok(()),
    }
}

/// What a completed trial shows about the place of its clients.
#[derive(Default)]
pub struct Presence {
    finding: Option<String>,
    unmeasured: Option<String>,
}

impl Presence {
    /// If the steps missed the clients, this also withdraws the region as the subject of the run.
    pub fn check(
        context: &TrialContext,
        records: &[Record],
        log: &TrialLog,
    ) -> anyhow::Result<Presence> {
        if !applies(context)? {
            return Ok(Presence::default());
        }
        let moved = early_move(context, records, log.began())?;
        let presence = Presence {
            finding: moved.map(|moved| format!("the trial is no measurement, because {moved}")),
            unmeasured: missed_regions(context, records, log)?,
        };
        if presence.finding.is_some() || presence.unmeasured.is_some() {
            context.operator.record_missed_clients()?;
        }
        Ok(presence)
    }

    pub fn add_to(self, report: &mut TrialReport) {
        report.findings.extend(self.finding);
        report.unmeasured.extend(self.unmeasured);
    }
}

/// A chaos run disrupts regions at random, and is the measurement of none.
fn applies(context: &TrialContext) -> anyhow::Result<bool> {
    Ok(context.scenario.chaos.is_none() && context.cluster()?.regions.len() > 1)
}

/// Describes a move that was under way or complete at `time`.
fn early_move(
    context: &TrialContext,
    records: &[Record],
    time: Nanos,
) -> anyhow::Result<Option<String>> {
    let Some(planned) = &context.survey.routed else { return Ok(None) };
    if !applies(context)? {
        return Ok(None);
    }
    let serving = serving_regions(context, records, time)?;
    let Some(other) = serving.iter().find(|region| *region != planned) else { return Ok(None) };
    let advice = if context.ingress.is_balanced() {
        "check its health checks and `meridian status`"
    } else {
        "`meridian status` shows why"
    };
    Ok(Some(format!(
        "{} had moved the drill's clients from {planned} to {other} before the first step; {advice}",
        context.ingress.name()
    )))
}

/// Describes what was not measured, if no disrupted region was serving the clients when its first step began. If the
/// steps take regions out of service, only those regions count.
fn missed_regions(
    context: &TrialContext,
    records: &[Record],
    log: &TrialLog,
) -> anyhow::Result<Option<String>> {
    // A table step lets another region serve the clients without naming it in the responses.
    if context.scenario.routes_table() {
        return Ok(None);
    }
    let is_disruption = |event: &&Event| event.kind != EventKind::Operation(Operation::Failback);
    let mut first_steps = BTreeMap::new();
    for event in log.events.iter().filter(is_disruption) {
        first_steps.entry(event.region.as_str()).or_insert(event.began);
    }
    let outages = log.events.iter().filter(|event| event.is_outage);
    let out_of_service = BTreeSet::from_iter(outages.map(|event| event.region.as_str()));
    if !out_of_service.is_empty() {
        first_steps.retain(|region, _| out_of_service.contains(region));
    }
    if first_steps.is_empty() {
        return Ok(None);
    }
    for (region, began) in &first_steps {
        if serving_regions(context, records, *began)?.contains(*region) {
            return Ok(None);
        }
    }
    let regions = Vec::from_iter(first_steps.into_keys()).join(" and ");
    Ok(Some(format!(
        "the RTO and RPO of clients in {regions}, because no response shows that the drill's clients were there \
         when the steps began"
    )))
}

/// The regions that served the clients just before `time`.
fn serving_regions(
    context: &TrialContext,
    records: &[Record],
    time: Nanos,
) -> anyhow::Result<BTreeSet<String>> {
    let cluster = context.cluster()?;
    let period = time.saturating_sub(context.move_quiet_time())..=time;
    // A router resends a write that exceeds an RPO limit to another region, without moving the traffic.
    let may_resend = context.args.consistency.limit().is_some();
    let served = records.iter().filter(|call| call.is_served() && period.contains(&call.ended));
    let served = served.filter(|call| !may_resend || call.write().is_none());
    let name_of = |index: u8| cluster.regions[usize::from(index)].name.clone();
    Ok(served.filter_map(|call| call.region).map(name_of).collect())
}
