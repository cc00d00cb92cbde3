//! The counters of a trial: starts their load, and adds their lost updates to the report.
//!
//! Tested by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;

use crate::cluster::ingress::Ingress;
use crate::faults::timeline::{Timeline, TrialLog};
use crate::measure::lost_updates::{LostUpdates, lost_updates};
use crate::report::{TrialReport, count_of};
use crate::trials::context::TrialContext;
use crate::workload::connection_pool::ConnectionPool;
use crate::workload::counters::{Counter, CounterLoad, KEY_PREFIX, Update, Updater};
use crate::workload::load::retry;
use crate::workload::record::CallStatus;
use crate::workload::table::client_of;
use meridian_client::dynamo::CALL_TIMEOUT;

/// Longest wait for the regions to agree on a counter.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the load, unless its rate is zero.
pub fn start(
    context: &TrialContext,
    timeline: &Timeline<'_>,
) -> anyhow::Result<Option<CounterLoad>> {
    let rate = context.load.update_rate;
    let updater = Updater {
        clock: context.clock,
        client: context.client(&context.cluster()?.router, CALL_TIMEOUT)?,
        pool: ConnectionPool::new(rate, context.latency_limit),
        table: context.table.clone(),
        periods: timeline.periods.clone(),
    };
    Ok((rate > 0.0).then(|| CounterLoad::start(updater, rate)))
}

/// The values at which all regions have converged.
pub async fn await_converged_values(
    context: &TrialContext,
    updates: &[Update],
) -> anyhow::Result<BTreeMap<Counter, u64>> {
    let cluster = context.cluster()?;
    let clients = cluster.regions.iter().map(|region| client_of(&cluster, &region.name));
    let clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
    let mut finals = BTreeMap::new();
    for counter in updates.iter().map(|update| update.counter).collect::<BTreeSet<_>>() {
        let read = async || {
            let reads = clients.iter().map(|client| counter.read(client, &context.table));
            let values = try_join_all(reads).await?;
            ensure!(values.iter().all(|value| *value == values[0]), "they return {values:?}");
            Ok(values[0])
        };
        let value = retry(CONVERGENCE_TIMEOUT, read).await;
        let failed = || format!("the regions do not agree on {}", counter.name());
        finals.insert(counter, value.with_context(failed)?);
    }
    Ok(finals)
}

/// Adds the figures of the counters to a report, and a finding for each planned move that lost updates.
pub fn judge(
    context: &TrialContext,
    updates: &[Update],
    finals: &BTreeMap<Counter, u64>,
    log: &TrialLog,
    report: &mut TrialReport,
) {
    let LostUpdates { failover, evacuation, failback, excessive } =
        lost_updates(updates, finals, log);
    let count = |status| updates.iter().filter(|update| update.status == status).count() as u64;
    let is_counter = |table: &str, key: &str| table == context.table && key.starts_with(KEY_PREFIX);
    let stranded = log.stranded().filter(|write| is_counter(&write.table, &write.key));
    // Only a router takes part in a handover.
    let is_return_safe = context.ingress != Ingress::Nodes || context.args.consistency.is_strong();
    let measures = [
        ("lost_updates", failover + evacuation + failback),
        ("lost_updates_failover", failover),
        ("lost_updates_evacuation", evacuation),
        (if is_return_safe { "lost_updates_failback" } else { "lost_updates_return" }, failback),
        ("updates_acknowledged", count(CallStatus::Ok)),
        ("updates_not_served", count(CallStatus::Failed) + count(CallStatus::Unknown)),
        ("updates_stranded", stranded.count() as u64),
    ];
    report.measures.extend(measures.map(|(name, value)| (name.to_owned(), value as f64)));
    let departure =
        if context.scenario.routes_table() { "table move or evacuation" } else { "evacuation" };
    let advice = if is_return_safe {
        "check `meridian status` and the routers' logs for the time of the move"
    } else {
        "check that the load balancer's first backup is the target that `meridian evacuate --dry-run` names"
    };
    let mut planned_moves = vec![(evacuation, departure)];
    if is_return_safe {
        planned_moves.push((failback, "failback"));
    }
    for (lost, name) in planned_moves {
        if lost > 0 {
            report.findings.push(format!(
                "the {name} lost {}, although a planned move must lose none; {advice}",
                count_of(lost, "acknowledged update")
            ));
        }
    }
    for counter in excessive {
        let name = counter.name();
        report.findings.push(format!("{name} is higher than the number of its updates"));
    }
    if count(CallStatus::Ok) == 0 {
        report.findings.push("no update of a counter was acknowledged".to_owned());
    }
}
