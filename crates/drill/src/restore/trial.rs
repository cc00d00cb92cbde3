//! One trial: load, the chosen second, the damage, the restore, and the comparison.
//!
//! # Invariants
//!
//! - The faulty application's first call begins after the chosen second is over on every clock, including those of the nodes.
//! - The comparison uses only the clients' calls. The nodes supply nothing but the items.
//! - The RPO is zero only if the load had a write acknowledged shortly before the chosen second, and none is missing.
//!
//! Tested below and by running the drill; the comparison by `judge/tests.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::backups::{Backups, RestoreTime, RestoreTimes};
use super::context::RestoreContext;
use super::cutoff::{self, RestorePoint};
use super::judge::{self, ComparisonResult};
use super::recovery_lag::{LagSample, LagSampler};
use super::scan::{self, Table};
use crate::measure::rpo_rto::{SECOND, count, longest_gap, percentile};
use crate::report::{Trial, TrialReport, buckets, ms};
use crate::workload::record::{CallStatus, ItemRequest, Key, Nanos, Record};

/// The maximum number of the scan's anomalies that a report lists.
const LISTED_MAX: usize = 5;
/// How long before the chosen second the load's writes may have failed, if the trial is still to measure an RPO.
const FAILING_TIME_MAX: Nanos = 2 * SECOND;

/// Runs a trial. Also returns the lags that `DescribeContinuousBackups` reported before the damage, in milliseconds.
pub async fn run(
    context: &mut RestoreContext,
    number: u32,
) -> anyhow::Result<(TrialReport, Vec<f64>)> {
    let backups = Backups::of(context)?;
    let target = format!("{}-{}", context.table, number + 1);
    context.progress.step("load");
    let load = context.start_load(number)?;
    let recovery_lag = LagSampler::watch(context)?;
    let phase = context.random.random_range(0.0..1.0);
    tokio::time::sleep(context.args.warmup + Duration::from_secs_f64(phase)).await;

    let restore_point = cutoff::next_second(context.clock).await?;
    let on_nodes = if context.is_playground {
        restore_point.cutoff
    } else {
        restore_point.cutoff.with_clock_skew()
    };
    let remaining = on_nodes.latest.saturating_sub(context.clock.now());
    tokio::time::sleep(Duration::from_nanos(remaining)).await;
    let keys = random_half(context);
    context.progress.step("a faulty application overwrites and deletes half of the items");
    let damage = context.damage(&keys).await?;
    let damaged = context.clock.now();
    context.progress.step("restoring to the second before");
    let probe = keys.first().copied().unwrap_or(Key::Pool(0));
    let restored = backups
        .restore(
            &context.operator,
            context.clock,
            &target,
            RestoreTime::Second(restore_point.epoch_s),
            probe,
        )
        .await?;
    let records = load.finish().await;
    let lag_samples = recovery_lag.stop().await?;
    context.record(&damage);
    context.record(&records);

    context.progress.step("comparing every item with the history");
    let table = scan::read(&context.endpoints()?, &target, context.args.item_bytes).await?;
    let comparison = judge::compare(&context.ledger, on_nodes, &table.items);
    context.progress.step("repairing the table");
    backups.delete_table(&target).await?;
    if number + 1 < context.args.trials || context.args.pairs > 0 {
        context.rewrite_items(keys.iter().copied()).await?;
    }
    let steady = lags_within(&lag_samples, 0..restore_point.cutoff.earliest);
    let observations = Observations {
        restore_point,
        damage: &damage,
        damaged,
        restored,
        records: &records,
        table,
        lag_samples,
    };
    let rpo_gap = rpo_gap(&records, on_nodes.earliest, comparison.lost).map(str::to_owned);
    Ok((TrialReport { rpo_gap, ..report(&observations, comparison) }, steady))
}

/// Why the trial does not show an RPO of zero. The restore must include the writes acknowledged before `cutoff`.
fn rpo_gap(load: &[Record], cutoff: Nanos, lost: u64) -> Option<&'static str> {
    if lost > 0 {
        return Some("the drill does not determine the age of lost writes");
    }
    let writes = || load.iter().filter(|it| it.request != ItemRequest::Get && it.started < cutoff);
    // At a low rate, even the last write may be old.
    let last_started = writes().map(|it| it.started).max().unwrap_or(0);
    let recent = last_started.saturating_sub(FAILING_TIME_MAX)..cutoff;
    let has_evidence = writes().any(|it| it.status == CallStatus::Ok && recent.contains(&it.ended));
    (!has_evidence).then_some("no write was acknowledged shortly before the restored second")
}

/// A new random half of the items.
fn random_half(context: &mut RestoreContext) -> Vec<Key> {
    let mut keys: Vec<Key> = (0..context.args.items).map(Key::Pool).collect();
    keys.shuffle(&mut context.random);
    keys.truncate(keys.len().div_ceil(2));
    keys
}

/// The lag of the latest restorable time in each sample within a time span, in milliseconds.
fn lags_within(lag_samples: &[LagSample], period: std::ops::Range<Nanos>) -> Vec<f64> {
    let within = lag_samples.iter().filter(|sample| period.contains(&sample.received));
    within.filter_map(|sample| sample.behind_ms).collect()
}

/// The observations of a trial.
struct Observations<'a> {
    restore_point: RestorePoint,
    damage: &'a [Record],
    damaged: Nanos,
    restored: RestoreTimes,
    records: &'a [Record],
    table: Table,
    lag_samples: Vec<LagSample>,
}

fn report(observations: &Observations<'_>, comparison: ComparisonResult) -> TrialReport {
    let Observations { restore_point, restored, records, .. } = observations;
    let t0 = restore_point.cutoff.latest;
    let seconds = |time: Nanos| (time as f64 - t0 as f64) / SECOND as f64;

    let gap = longest_gap(records, t0..=restored.read, |record| Some(record.client));
    let mut findings = comparison.findings.clone();
    if comparison.defect_count() > findings.len() as u64 {
        findings.push(format!(
            "{} items differ from their state before the damage",
            comparison.defect_count()
        ));
    }
    findings.extend(
        observations
            .table
            .anomalies
            .iter()
            .take(LISTED_MAX)
            .map(|anomaly| format!("odd item: {anomaly}")),
    );
    TrialReport {
        trial: Trial {
            rto_ms: Some(ms(restored.read - restored.requested)),
            rpo_ms: 0.0,
            rpo_writes: comparison.lost,
            stranded: 0,
            merged: 0,
            overwritten: 0,
            lost: comparison.lost,
            failed: count(records, CallStatus::Failed, ..),
            unknown: count(records, CallStatus::Unknown, ..),
            gap_ms_max: ms(gap),
            regions_equal: comparison.defect_count() == 0
                && observations.table.anomalies.is_empty(),
        },
        measures: measures(observations, &comparison),
        buckets: buckets(records, &[], t0),
        marks: vec![
            (0.0, "faulty program started".to_owned()),
            (seconds(observations.damaged), "half of the items damaged".to_owned()),
            (seconds(restored.requested), "restore requested".to_owned()),
            (seconds(restored.read), "restored table read".to_owned()),
        ],
        findings,
        ..TrialReport::default()
    }
}

fn measures(
    observations: &Observations<'_>,
    comparison: &ComparisonResult,
) -> BTreeMap<String, f64> {
    let Observations { restore_point, restored, lag_samples, .. } = observations;
    let megabytes = observations.table.bytes as f64 / 1e6;
    let seconds = (restored.read - restored.requested) as f64 / SECOND as f64;
    let first =
        observations.damage.iter().map(|call| call.started).min().unwrap_or(observations.damaged);
    let cutoff = restore_point.cutoff;
    let lags_ms = lags_within(lag_samples, cutoff.earliest..restored.read);
    let unanswered = lag_samples.iter().filter(|sample| sample.behind_ms.is_none()).count();
    let mut measures = BTreeMap::from([
        ("active_ms".to_owned(), ms(restored.active - restored.requested)),
        ("restored_mb".to_owned(), megabytes),
        ("restore_mb_per_s".to_owned(), megabytes / seconds),
        ("items_shown".to_owned(), comparison.scanned as f64),
        ("items_wrong".to_owned(), comparison.wrong as f64),
        ("items_extra".to_owned(), comparison.extra as f64),
        ("items_open_at_the_second".to_owned(), comparison.ambiguous as f64),
        ("bad_writes".to_owned(), observations.damage.len() as f64),
        ("first_bad_write_ms_after_the_second".to_owned(), ms(first - cutoff.latest)),
        ("clocks_apart_us_max".to_owned(), (cutoff.latest - cutoff.earliest) as f64 / 1e3),
        ("latest_restorable_untold".to_owned(), unanswered as f64),
    ]);
    if let Some(lags_ms) = percentile(&lags_ms, 99.0) {
        measures.insert("behind_p99_ms_under_damage_and_restore".to_owned(), lags_ms);
    }
    measures
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::PendingCall;

    fn call(request: ItemRequest, status: CallStatus, second: u64) -> Record {
        let started = second * SECOND;
        PendingCall::unscheduled(0, Key::Pool(0), request, started)
            .complete(status.into(), started + 1)
    }

    #[test]
    fn an_rpo_of_zero_requires_a_recent_acknowledged_write_and_no_loss() {
        let is_zero = |load: &[Record], lost: u64| rpo_gap(load, 10 * SECOND, lost).is_none();
        let acknowledged = |second: u64| call(ItemRequest::Delete, CallStatus::Ok, second);
        assert!(is_zero(&[acknowledged(9)], 0));
        assert!(is_zero(&[acknowledged(1)], 0), "a low rate");
        assert!(!is_zero(&[acknowledged(9)], 1));
        assert!(!is_zero(&[], 0));
        assert!(!is_zero(&[call(ItemRequest::Get, CallStatus::Ok, 9), acknowledged(11)], 0));
        for status in [CallStatus::Failed, CallStatus::Unknown] {
            let failed = call(ItemRequest::Delete, status, 9);
            assert!(is_zero(&[acknowledged(8), failed], 0));
            assert!(!is_zero(&[acknowledged(1), failed], 0));
        }
    }
}
