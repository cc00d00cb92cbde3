//! The effect of a backup and a restore on traffic: latency is measured alternately with and
//! without them.
//!
//! # Invariants
//!
//! - The order alternates from pair to pair, so that a drift in the machine's speed affects both
//!   equally.
//! - A call without a response counts with the time for which its client waited.
//!
//! Tested below: the percentile of a span.

use anyhow::Context;
use std::time::Duration;

use super::backups::{Backups, RestoreTime};
use super::context::RestoreContext;
use crate::measure::rpo_rto::percentile;
use crate::workload::record::{Key, Nanos, Record};

/// Delay between two spans, so that one does not affect the measurement of the next.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Two measurements of the load: one alone, and one during a backup and a restore.
#[derive(Debug, Clone, Copy)]
pub struct Pair {
    /// 99th percentile of the latency alone, in milliseconds.
    pub alone_ms: f64,
    /// The same percentile during the backup and the restore.
    pub beside_ms: f64,
    /// The duration of the backup and the restore, in seconds.
    pub beside_s: f64,
}

/// The tables and the ARNs of the backups that the measurements created.
#[derive(Default)]
struct Created {
    tables: Vec<String>,
    backups: Vec<String>,
}

/// Measures all pairs. Their tables and backups are deleted only at the end, because a deletion also slows the load.
pub async fn run(context: &mut RestoreContext, pairs: &mut Vec<Pair>) -> anyhow::Result<()> {
    let backups = Backups::of(context)?;
    let mut created = Created::default();
    let measured = measure(context, &backups, pairs, &mut created).await;
    context.progress.step("deleting the restored tables");
    for table in &created.tables {
        backups.delete_table(table).await?;
    }
    for backup in &created.backups {
        backups.delete_backup(backup).await?;
    }
    measured
}

async fn measure(
    context: &mut RestoreContext,
    backups: &Backups,
    pairs: &mut Vec<Pair>,
    created: &mut Created,
) -> anyhow::Result<()> {
    for number in 1..=context.args.pairs {
        context.progress.set_prefix(format!("pair {number}/{}", context.args.pairs));
        let pair = measure_pair(context, backups, number, created).await;
        let pair = pair.with_context(|| format!("pair {number}"))?;
        let alone = pair.alone_ms;
        let beside = pair.beside_ms;
        context
            .progress
            .println(&format!("pair {number}: p99 {alone:.1} ms alone, {beside:.1} ms beside"));
        pairs.push(pair);
    }
    Ok(())
}

async fn measure_pair(
    context: &mut RestoreContext,
    backups: &Backups,
    number: u32,
    created: &mut Created,
) -> anyhow::Result<Pair> {
    let load = context.start_load(context.args.trials + number - 1)?;
    let (alone, beside) = if number.is_multiple_of(2) {
        let beside = run_load_with_restore(context, backups, number, created).await?;
        (run_load_alone(context).await, beside)
    } else {
        let alone = run_load_alone(context).await;
        (alone, run_load_with_restore(context, backups, number, created).await?)
    };
    let records = load.finish().await;
    context.record(&records);
    context.ledger.discard_superseded();
    let p99 = |span: &Span| latency_ms(&records, span).unwrap_or(f64::INFINITY);
    let alone_ms = p99(&alone);
    let beside_ms = p99(&beside);
    let beside_s = Duration::from_nanos(beside.end - beside.start).as_secs_f64();
    Ok(Pair { alone_ms, beside_ms, beside_s })
}

type Span = std::ops::Range<Nanos>;

async fn run_load_alone(context: &RestoreContext) -> Span {
    context.progress.step("load alone");
    tokio::time::sleep(SETTLE_TIME).await;
    let from = context.clock.now();
    tokio::time::sleep(context.args.warmup).await;
    from..context.clock.now()
}

async fn run_load_with_restore(
    context: &RestoreContext,
    backups: &Backups,
    number: u32,
    created: &mut Created,
) -> anyhow::Result<Span> {
    context.progress.step("load beside a backup and a restore");
    tokio::time::sleep(SETTLE_TIME).await;
    let target = format!("{}-pair-{number}", context.table);
    let from = context.clock.now();
    let (restored, backup) = tokio::join!(
        backups.restore(
            &context.operator,
            context.clock,
            &target,
            RestoreTime::Latest,
            Key::Pool(0)
        ),
        backups.back_up(&target),
    );
    let until = context.clock.now();
    created.backups.push(backup?);
    restored?;
    created.tables.push(target);
    Ok(from..until)
}

/// The 99th percentile of the latency of the calls that were intended within a span, in milliseconds.
fn latency_ms(records: &[Record], span: &Span) -> Option<f64> {
    let within = records.iter().filter(|record| span.contains(&record.intended));
    let latencies: Vec<f64> = within.map(|record| record.latency() as f64 / 1e6).collect();
    percentile(&latencies, 99.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::{CallStatus, ItemRequest, ReportedContent};

    #[test]
    fn only_calls_of_the_span_count_and_unanswered_ones_too() {
        let record = |intended: Nanos, took: Nanos, status| Record {
            client: 0,
            key: Key::Pool(0),
            request: ItemRequest::Get,
            status,
            seen: ReportedContent::Unreported,
            intended,
            started: intended,
            ended: intended + took,
            region: None,
        };
        let records = [
            record(5, 900_000_000, CallStatus::Ok),
            record(10, 2_000_000, CallStatus::Ok),
            record(19, 1_000_000_000, CallStatus::Unknown),
            record(20, 5_000_000_000, CallStatus::Ok),
        ];
        assert_eq!(latency_ms(&records, &(10..20)), Some(1000.0));
        assert_eq!(latency_ms(&records, &(10..19)), Some(2.0));
        assert_eq!(latency_ms(&records, &(30..40)), None);
    }
}
