//! One trial in which each client writes its own keys: load, the scenario's steps, healing, and the comparison.
//!
//! # Invariants
//!
//! - The load runs through the router from before the first step until after the last failback, so that the way
//!   back is measured too.
//!
//! Tested by `rehearsal.rs` on a cluster in memory; the measures by `rpo_rto/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::OptionFuture;

use crate::cluster::admin;
use crate::faults::timeline::{Course, EventKind, Timeline};
use crate::measure::exposure::{Observed, Observer};
use crate::measure::lag::{self, LagProbe};
use crate::measure::rpo_rto::{
    Contents, Evidence, Losses, SECOND, count, longest_gap, losses, percentile,
};
use crate::measure::user_tables::add_user_tables;
use crate::report::{LagSample, Trial, TrialReport, buckets, ms};
use crate::scenario::Operation;
use crate::trials::across_regions::Contenders;
use crate::trials::application_tables::ApplicationTables;
use crate::trials::stage::Stage;
use crate::trials::updates;
use crate::verify;
use crate::workload::counters::CounterLoad;
use crate::workload::items;
use crate::workload::load::Mix;
use crate::workload::record::{Fate, Key, Nanos, Record, Write};
use meridian_client::dynamo::Client;

/// Longest wait for the regions to show the same.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Findings of one kind that are named.
const NAMED_MAX: usize = 5;

/// What a trial recorded.
struct Recorded {
    records: Vec<Record>,
    course: Course,
    observed: Observed,
    lags: Vec<LagSample>,
}

pub async fn run(stage: &mut Stage, number: u32) -> anyhow::Result<TrialReport> {
    let tables = ApplicationTables::start(stage).await?;
    let load = stage.start_load(Mix::Own { hot_percent: stage.load.hot_percent }, number).await?;
    let markers = u64::from(number) * 1_000_000 + 1;
    let probe = LagProbe::start(stage.clock, &stage.cluster()?, &stage.table, markers)?;
    let contenders = Contenders::start(stage, number).await?;
    let timeline = Timeline::new(stage);
    let counters = updates::start(stage, &timeline)?;
    stage.warm_up(number).await;
    stage.ensure_carried(&load).await?;
    let steps = async {
        timeline.play(number, usize::try_from(number)?).await?;
        let rule = stage.rule(1.0);
        let own = timeline.await_recovery(|| load.records(), &rule);
        tables.await_recovery(stage, &timeline, own).await;
        Ok(())
    };
    let observed = Observer::new(stage, &load, &timeline)?.during(steps).await?;
    let course = timeline.heal().await?;
    tokio::time::sleep(stage.common.cooldown).await;
    let tables = tables.finish(stage, &course);
    let updates = OptionFuture::from(counters.map(CounterLoad::finish));
    let (records, contended, updates) = tokio::join!(load.finish(), contenders.finish(), updates);
    stage.progress.step("comparing the regions");
    let recorded = Recorded { records, course, observed, lags: probe.finish() };
    let finals = updates::converged(stage, updates.as_deref().unwrap_or_default()).await;
    let mut report = conclude(stage, &recorded).await?;
    add_user_tables(&recorded.course, &stage.table, &mut report);
    (report.tables, report.warnings) = tables;
    match (updates, finals) {
        (Some(updates), Ok(finals)) => {
            updates::judge(stage, &updates, &finals, &recorded.course, &mut report)
        }
        (_, Err(error)) => report.findings.push(format!("{error:#}")),
        (None, Ok(_)) => {}
    }
    if let Some(contended) = contended {
        contended.judge(stage, &mut report).await?;
    }
    Ok(report)
}

/// Everything that is found out when the load has ended.
async fn conclude(stage: &mut Stage, recorded: &Recorded) -> anyhow::Result<TrialReport> {
    let Recorded { records, course, observed, lags } = recorded;
    let mut findings = course.findings.clone();
    let (finals, equal) = await_convergence(stage, records).await?;
    if !equal {
        findings.push("the regions return different data to clients".to_owned());
    }
    let cluster = stage.cluster()?;
    let comparison = verify::compare(&cluster, &stage.table).await?;
    findings.extend(comparison.differences.iter().take(NAMED_MAX).cloned());
    let mut listed = stage.conflicting_keys().await?;
    let ours = course.stranded().filter(|one| one.table == stage.table);
    listed.extend(ours.filter_map(|one| one.key.parse::<Key>().ok()));
    // Not stranded in the lost region: another survivor had it all the time.
    listed.extend(&observed.elsewhere);
    let exposures = &observed.exposures;
    if stage.scenario.chaos.is_none()
        && exposures.iter().any(|one| !one.failed_over && one.shown.is_empty())
    {
        findings.push(
            "the RPO is unknown: no other region could be read while replication was cut"
                .to_owned(),
        );
    }
    let mut losses = losses(&Evidence {
        records,
        past: &stage.past,
        exposures,
        finals: &finals,
        listed: &listed,
    });
    // The cluster lists what a silent region stranded. Writes that were only in flight when the router moved, as
    // they can be under overlapping faults or while the region still replicates, arrive unlisted.
    let mut faults = course.events.iter().filter(|event| event.kind == EventKind::Fault);
    let is_listed = match (faults.next(), faults.next()) {
        (None, _) => {
            course.events.iter().all(|event| event.kind != EventKind::Operation(Operation::Fail))
        }
        (Some(first), second) => first.is_outage && second.is_none(),
    };
    if !is_listed {
        losses.unlisted.clear();
    }
    findings.extend(explain(&losses));
    let partitions = partitions_of(stage, &stage.home).await?;
    let measured = (course.began(), course.returning);
    let by_client = longest_gap(records, measured, |record| Some(record.client));
    let by_partition =
        longest_gap(records, measured, |record| partitions.get(&record.key).copied());
    let trial = Trial {
        rto_ms: course.rto(records, course.returning, &stage.rule(1.0)).map(ms),
        rpo_ms: ms(losses.rpo),
        rpo_writes: losses.missing,
        stranded: losses.stranded,
        merged: losses.merged,
        overwritten: losses.overwritten,
        lost: u64::try_from(losses.lost.len())?,
        failed: count(records, Fate::Failed, (0, Nanos::MAX)),
        unknown: count(records, Fate::Unknown, (0, Nanos::MAX)),
        gap_ms_max: ms(by_client.max(by_partition)),
        regions_equal: equal && comparison.differences.is_empty(),
    };
    // What is lost already is not counted again after the last trial.
    let lost: BTreeSet<Write> = losses.lost.iter().map(|(_, write)| *write).collect();
    stage.history.extend(
        records.iter().filter(|record| record.write().is_some_and(|write| !lost.contains(&write))),
    );
    // Where the regions differ the trial has failed, and any of them will do.
    if let Some(contents) = finals.first() {
        stage.past.add(records, contents);
    }
    Ok(TrialReport {
        trial,
        measures: measures(recorded),
        buckets: buckets(records, lags, course.began()),
        marks: course.marks(),
        findings,
        region: losses.region.map(|at| cluster.regions[usize::from(at)].name.clone()),
        ..TrialReport::default()
    })
}

fn measures(Recorded { records, course, observed, lags }: &Recorded) -> BTreeMap<String, f64> {
    // The first seconds are those of a cold start; the steady state is what lies before the fault.
    let begin = records.iter().map(|one| one.intended).min().unwrap_or(0) + 2 * SECOND;
    let lags: Vec<f64> =
        lag::steady(lags, (begin.min(course.began().saturating_sub(SECOND)), course.began()))
            .map(|sample| ms(sample.lag))
            .collect();
    let back = (course.returning, Nanos::MAX);
    let not_served = count(records, Fate::Failed, back) + count(records, Fate::Unknown, back);
    let departure = course.events.first().and_then(|first| Some(first.done? - first.began));
    let faults = course.events.iter().filter(|event| event.kind == EventKind::Fault).count();
    let median_ms = |of_writes: bool| {
        let steady = records.iter().filter(|one| one.served() && one.ended < course.began());
        let calls = steady.filter(|one| one.write().is_some() == of_writes);
        percentile(&calls.map(|one| ms(one.latency())).collect::<Vec<_>>(), 50.0)
    };
    let measures = [
        ("write_ms_p50", median_ms(true)),
        ("read_ms_p50", median_ms(false)),
        ("lag_ms_p50", percentile(&lags, 50.0)),
        ("lag_ms_p99", percentile(&lags, 99.0)),
        ("failback_not_served", Some(not_served as f64)),
        ("departure_ms", departure.map(ms)),
        ("return_ms", Some(ms(course.returned - course.returning))),
        ("failover_ms", observed.failover.map(ms)),
        ("failback_ms", course.failback.map(ms)),
        ("table_move_ms", course.table_move_ms.map(|held| held as f64)),
        (
            "acknowledged_writes",
            Some(records.iter().filter_map(Record::acknowledged).count() as f64),
        ),
        ("faults", Some(faults as f64)),
    ];
    measures.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn explain(losses: &Losses) -> Vec<String> {
    let mut findings = Vec::new();
    let mut name = |what: &str, entries: Vec<String>| {
        if !entries.is_empty() {
            let named: Vec<&str> = entries.iter().take(NAMED_MAX).map(String::as_str).collect();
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
    stage: &Stage,
    records: &[Record],
) -> anyhow::Result<(Vec<Contents>, bool)> {
    let written = records.iter().filter(|record| record.write().is_some());
    let keys: BTreeSet<Key> = written.map(|record| record.key).collect();
    let cluster = stage.cluster()?;
    let deadline = tokio::time::Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut finals = Vec::new();
        for region in &cluster.regions {
            let url = region.endpoints.first().context("the region has no endpoint")?;
            let client = Arc::new(Client::with_timeout(url, Duration::from_secs(5))?);
            finals.push(items::read(&client, &stage.table, &keys).await?);
        }
        let equal = finals.windows(2).all(|pair| pair[0] == pair[1]);
        if equal || tokio::time::Instant::now() >= deadline {
            return Ok((finals, equal));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Which partition of a region holds which key.
pub async fn partitions_of(stage: &Stage, region: &str) -> anyhow::Result<BTreeMap<Key, u64>> {
    let cluster = stage.cluster()?;
    let partitions = admin::partitions(&cluster, region, &stage.table).await?;
    let dump = verify::dump_region(&cluster, region, &stage.table, &partitions).await?;
    let of_key = dump.items.iter().filter_map(|(key, item)| {
        let key = serde_json::from_str(key).ok().and_then(|key| admin::key_text(&key))?;
        Some((key.parse().ok()?, item.partition))
    });
    Ok(of_key.collect())
}

/// After the last trial: every write of the drill to a key of its own is still in every region.
/// Returns what is lost.
pub async fn final_check(stage: &Stage) -> anyhow::Result<Vec<String>> {
    let mut lost = BTreeMap::new();
    for region in &stage.cluster()?.regions {
        let url = region.endpoints.first().context("the region has no endpoint")?;
        let client = Client::with_timeout(url, Duration::from_secs(10))?;
        let contents = items::scan(&client, &stage.table).await;
        let contents = contents.with_context(|| format!("cannot scan {}", region.name))?;
        for record in &stage.history {
            if let (Key::Cold(_), Some(write)) = (record.key, record.acknowledged())
                && contents.get(&record.key).copied().flatten() != Some(write)
            {
                lost.insert(write, format!("{write} of key {} in {}", record.key, region.name));
            }
        }
    }
    Ok(lost.into_values().collect())
}
