//! One trial in which each client writes its own keys: load, the scenario's steps, healing, and the comparison.
//!
//! # Invariants
//!
//! - The load runs from before the first step until after the last failback, so that the
//!   failback is measured too. Only a load that has not [recovered](super::recovery) stops earlier.
//!
//! Tested by `rehearsal.rs` on a cluster in memory; the measures by `rpo_rto/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::OptionFuture;

use crate::cluster::admin;
use crate::faults::timeline::{EventKind, Timeline, TrialLog};
use crate::measure::exposure::{FailoverObservations, Observer};
use crate::measure::lag::{self, LagProbe};
use crate::measure::rpo_rto::{
    Contents, Evidence, Losses, SECOND, count, longest_gap, losses, percentile,
};
use crate::measure::user_tables::add_user_tables;
use crate::report::{LagSample, Trial, TrialReport, buckets, ms};
use crate::scenario::Operation;
use crate::trials::across_regions::CrossRegionClients;
use crate::trials::application_tables::ApplicationTables;
use crate::trials::client_region::{self, Presence};
use crate::trials::context::TrialContext;
use crate::trials::load_balancer::BalancerWatch;
use crate::trials::recovery::Recovery;
use crate::trials::updates;
use crate::verify;
use crate::workload::counters::CounterLoad;
use crate::workload::items;
use crate::workload::load::Mix;
use crate::workload::record::{CallStatus, Key, Record, Write};
use meridian_client::dynamo::Client;

/// Longest wait for the regions to return the same data.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of findings of one kind that a report lists.
const LISTED_MAX: usize = 5;

/// What a trial recorded.
struct TrialRecording {
    records: Vec<Record>,
    log: TrialLog,
    observed: FailoverObservations,
    lags: Vec<LagSample>,
}

pub async fn run(context: &mut TrialContext, number: u32) -> anyhow::Result<TrialReport> {
    let tables = ApplicationTables::start(context).await?;
    let load =
        context.start_load(Mix::OwnKeys { hot_percent: context.load.hot_percent }, number).await?;
    let markers = u64::from(number) * 1_000_000 + 1;
    let probe = LagProbe::start(context.clock, &context.cluster()?, &context.table, markers)?;
    let cross_region_clients = CrossRegionClients::start(context, number).await?;
    let timeline = Timeline::new(context);
    let counters = updates::start(context, &timeline)?;
    let mut balancer = BalancerWatch::new(context)?;
    context.warm_up(number).await;
    context.ensure_load_sustained(&load).await?;
    client_region::ensure_unmoved(context, &load.records())?;
    let steps = async {
        timeline.play(number, usize::try_from(number)?).await?;
        let rule = context.recovery_rule(1.0);
        let load_recovery = timeline.await_recovery(|| load.records(), &rule);
        let departures = balancer.as_mut().map(|it| it.await_departures(context, &load, &timeline));
        let recovery = tables.await_recovery(context, &timeline, load_recovery);
        let (recovery, _) = tokio::join!(recovery, OptionFuture::from(departures));
        Ok(recovery)
    };
    let (recovery, observed) = Observer::new(context, &load, &timeline)?.during(steps).await?;
    let presence = Presence::check(context, &load.records(), &timeline.log())?;
    if recovery == Recovery::TimedOut {
        load.stop();
        cross_region_clients.stop();
        if let Some(counters) = &counters {
            counters.stop();
        }
    }
    let mut log = recovery.explain(timeline.heal().await)?;
    if let Some(balancer) = &mut balancer
        && recovery == Recovery::Observed
    {
        balancer.await_return(context, &load, &mut log).await;
    }
    tokio::time::sleep(context.args.cooldown).await;
    let tables = tables.finish(context, &log).await;
    let updates = OptionFuture::from(counters.map(CounterLoad::finish));
    let (records, cross_region_result, updates) =
        tokio::join!(load.finish(), cross_region_clients.finish(), updates);
    context.progress.step("comparing the regions");
    let recorded = TrialRecording { records, log, observed, lags: probe.finish() };
    let finals =
        updates::await_converged_values(context, updates.as_deref().unwrap_or_default()).await;
    let mut report = recovery.explain(evaluate_trial(context, &recorded).await)?;
    recovery.add_to(&mut report);
    add_user_tables(&recorded.log, &context.table, &mut report);
    tables.add_to(&mut report);
    presence.add_to(&mut report);
    if let Some(balancer) = balancer {
        balancer.add_to(&mut report);
    }
    match (updates, finals) {
        (Some(updates), Ok(finals)) => {
            updates::judge(context, &updates, &finals, &recorded.log, &mut report)
        }
        (_, Err(error)) => report.findings.push(format!("{error:#}")),
        (None, Ok(_)) => {}
    }
    if let Some(cross_region_result) = cross_region_result {
        cross_region_result.judge(context, &mut report).await?;
    }
    Ok(report)
}

/// Runs the checks that follow the load, and builds the trial's report.
async fn evaluate_trial(
    context: &mut TrialContext,
    recorded: &TrialRecording,
) -> anyhow::Result<TrialReport> {
    let TrialRecording { records, log, observed, lags } = recorded;
    let mut findings = log.findings.clone();
    let (finals, equal) = await_convergence(context, records).await?;
    if !equal {
        findings.push("the regions return different data to clients".to_owned());
    }
    let cluster = context.cluster()?;
    let comparison = verify::compare(&cluster, &context.table).await?;
    findings.extend(comparison.differences.iter().take(LISTED_MAX).cloned());
    let mut listed = context.conflicting_keys().await?;
    let ours = log.stranded().filter(|write| write.table == context.table);
    listed.extend(ours.filter_map(|write| write.key.parse::<Key>().ok()));
    // Another surviving region had these writes all along, so they were not stranded.
    listed.extend(&observed.elsewhere);
    let exposures = &observed.exposures;
    let mut unmeasured = Vec::new();
    if exposures.iter().any(|exposure| !exposure.failed_over && exposure.visible.is_empty()) {
        let reason = "no other region could be read while replication was cut";
        // The other faults of a chaos run can prevent those reads.
        match context.scenario.chaos {
            Some(_) => unmeasured.push(format!("the RPO of a fault: {reason}")),
            None => findings.push(format!("the RPO is unknown: {reason}")),
        }
    }
    let mut losses = losses(&Evidence {
        records,
        past: &context.past,
        exposures,
        finals: &finals,
        listed: &listed,
    });
    // The cluster lists the stranded writes of an unreachable region. It does not list writes that were only in flight
    // when the clients moved, which happens under overlapping faults or while the region still replicates.
    let mut faults = log.events.iter().filter(|event| event.kind == EventKind::Fault);
    let is_listed = match (faults.next(), faults.next()) {
        (None, _) => {
            log.events.iter().all(|event| event.kind != EventKind::Operation(Operation::Fail))
        }
        (Some(first), second) => first.is_outage && second.is_none(),
    };
    if !is_listed {
        losses.unlisted.clear();
    }
    findings.extend(loss_findings(&losses));
    let partitions = partitions_of(context, &context.home).await?;
    let measured = log.began()..=log.healing_began;
    let by_client = longest_gap(records, measured.clone(), |record| Some(record.client));
    let by_partition =
        longest_gap(records, measured, |record| partitions.get(&record.key).copied());
    let trial = Trial {
        rto_ms: log.rto(records, log.healing_began, &context.recovery_rule(1.0)).map(ms),
        rpo_ms: ms(losses.rpo),
        rpo_writes: losses.missing,
        stranded: losses.stranded,
        merged: losses.merged,
        overwritten: losses.overwritten,
        lost: u64::try_from(losses.lost.len())?,
        failed: count(records, CallStatus::Failed, ..),
        unknown: count(records, CallStatus::Unknown, ..),
        gap_ms_max: ms(by_client.max(by_partition)),
        regions_equal: equal && comparison.differences.is_empty(),
    };
    // Writes that this trial reports as lost must not be counted again by the final check.
    let lost: BTreeSet<Write> = losses.lost.iter().map(|(_, write)| *write).collect();
    context.history.extend(
        records.iter().filter(|record| record.write().is_some_and(|write| !lost.contains(&write))),
    );
    // If the regions differ, the trial has already failed, so any region's contents can be used.
    if let Some(contents) = finals.first() {
        context.past.add(records, contents);
    }
    Ok(TrialReport {
        trial,
        measures: measures(recorded),
        buckets: buckets(records, lags, log.began()),
        marks: log.marks(),
        findings,
        unmeasured,
        rpo_gap: observed.rpo_gap.clone(),
        region: losses.region.map(|index| cluster.regions[usize::from(index)].name.clone()),
        ..TrialReport::default()
    })
}

fn measures(recorded: &TrialRecording) -> BTreeMap<String, f64> {
    let TrialRecording { records, log, observed, lags } = recorded;
    // The first seconds are a cold start. The steady state lasts from then until the fault.
    let begin = records.iter().map(|record| record.intended).min().unwrap_or(0) + 2 * SECOND;
    let lags: Vec<f64> =
        lag::steady_state_samples(lags, begin.min(log.began().saturating_sub(SECOND)), log.began())
            .map(|sample| ms(sample.lag))
            .collect();

    let not_served = count(records, CallStatus::Failed, log.healing_began..)
        + count(records, CallStatus::Unknown, log.healing_began..);
    let departure = log.events.first().and_then(|first| Some(first.done? - first.began));
    let faults = log.events.iter().filter(|event| event.kind == EventKind::Fault).count();
    let median_ms = |of_writes: bool| {
        let steady =
            records.iter().filter(|record| record.is_served() && record.ended < log.began());
        let calls = steady.filter(|record| record.write().is_some() == of_writes);
        percentile(&calls.map(|record| ms(record.latency())).collect::<Vec<_>>(), 50.0)
    };
    let measures = [
        ("write_ms_p50", median_ms(true)),
        ("read_ms_p50", median_ms(false)),
        ("lag_ms_p50", percentile(&lags, 50.0)),
        ("lag_ms_p99", percentile(&lags, 99.0)),
        ("failback_not_served", Some(not_served as f64)),
        ("departure_ms", departure.map(ms)),
        ("return_ms", Some(ms(log.returned - log.healing_began))),
        ("failover_ms", observed.failover.map(ms)),
        ("failback_ms", log.failback.map(ms)),
        ("table_move_ms", log.table_move_ms.map(|held| held as f64)),
        (
            "acknowledged_writes",
            Some(records.iter().filter_map(Record::acknowledged_write).count() as f64),
        ),
        ("faults", Some(faults as f64)),
    ];
    measures.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn loss_findings(losses: &Losses) -> Vec<String> {
    let mut findings = Vec::new();
    let mut name = |what: &str, entries: Vec<String>| {
        if !entries.is_empty() {
            let named: Vec<&str> = entries.iter().take(LISTED_MAX).map(String::as_str).collect();
            findings.push(format!("{} {what}: {}", entries.len(), named.join(", ")));
        }
    };
    let write =
        |(key, write): &(Key, crate::workload::record::Write)| format!("{write} of key {key}");
    name("acknowledged writes lost", losses.lost.iter().map(write).collect());
    name(
        "stranded writes that neither the restore nor the conflict log lists",
        losses.unlisted.iter().map(write).collect(),
    );
    name(
        "keys with content that no client wrote",
        losses.foreign.iter().map(Key::to_string).collect(),
    );
    findings
}

/// What every region returns for the trial's keys, once they agree or the timeout expires.
async fn await_convergence(
    context: &TrialContext,
    records: &[Record],
) -> anyhow::Result<(Vec<Contents>, bool)> {
    let written = records.iter().filter(|record| record.write().is_some());
    let keys: BTreeSet<Key> = written.map(|record| record.key).collect();
    let cluster = context.cluster()?;
    let deadline = tokio::time::Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut finals = Vec::new();
        for region in &cluster.regions {
            let url = region.endpoints.first().context("the region has no endpoint")?;
            let client = Arc::new(Client::with_timeout(url, Duration::from_secs(5))?);
            finals.push(items::read(&client, &context.table, &keys).await?);
        }
        let equal = finals.windows(2).all(|pair| pair[0] == pair[1]);
        if equal || tokio::time::Instant::now() >= deadline {
            return Ok((finals, equal));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Which partition of a region holds which key.
pub async fn partitions_of(
    context: &TrialContext,
    region: &str,
) -> anyhow::Result<BTreeMap<Key, u64>> {
    let cluster = context.cluster()?;
    let partitions = admin::partitions(&cluster, region, &context.table).await?;
    let dump = verify::dump_region(&cluster, region, &context.table, &partitions).await?;
    let partition_of_key = dump.items.iter().filter_map(|(key, item)| {
        let key = serde_json::from_str(key).ok().and_then(|key| admin::key_text(&key))?;
        Some((key.parse().ok()?, item.partition))
    });
    Ok(partition_of_key.collect())
}

/// Checks after the last trial that every region still has every acknowledged write of a cold key.
/// Returns descriptions of the lost writes.
pub async fn final_check(context: &TrialContext) -> anyhow::Result<Vec<String>> {
    let mut lost = BTreeMap::new();
    for region in &context.cluster()?.regions {
        let url = region.endpoints.first().context("the region has no endpoint")?;
        let client = Client::with_timeout(url, Duration::from_secs(10))?;
        let contents = items::scan(&client, &context.table).await;
        let contents = contents.with_context(|| format!("cannot scan {}", region.name))?;
        for record in &context.history {
            if let (Key::Cold(_), Some(write)) = (record.key, record.acknowledged_write())
                && contents.get(&record.key).copied().flatten() != Some(write)
            {
                lost.insert(write, format!("{write} of key {} in {}", record.key, region.name));
            }
        }
    }
    Ok(lost.into_values().collect())
}
