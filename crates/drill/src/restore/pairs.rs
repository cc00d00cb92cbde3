//! The effect of a backup and a restore on traffic: latency is measured alternately with and
//! without them.
//!
//! # Invariants
//!
//! - The order alternates from pair to pair, so that a drift in the machine's speed affects both
//!   equally.
//! - A call that is not answered counts with the time that its client waited.
//!
//! Tested below: the percentile of a span.

use anyhow::Context;
use std::time::Duration;

use super::backups::{Backups, To};
use super::site::Site;
use crate::measure::rpo_rto::percentile;
use crate::workload::record::{Key, Nanos, Record};

/// Delay between two spans, so that one does not affect the measurement of the next.
const SETTLE: Duration = Duration::from_secs(3);

/// The traffic alone and beside a backup and a restore.
#[derive(Debug, Clone, Copy)]
pub struct Pair {
    /// 99th percentile of the latency alone, in milliseconds.
    pub alone_ms: f64,
    /// The same while a backup and a restore were under way.
    pub beside_ms: f64,
    /// How long they were, in seconds.
    pub beside_s: f64,
}

/// What the pairs made: tables, and ARNs of backups.
#[derive(Default)]
struct Made {
    tables: Vec<String>,
    backups: Vec<String>,
}

/// Measures all pairs. What they made is deleted after the last one, as that costs the traffic as well.
pub async fn run(site: &mut Site, pairs: &mut Vec<Pair>) -> anyhow::Result<()> {
    let backups = Backups::of(site)?;
    let mut made = Made::default();
    let measured = measure(site, &backups, pairs, &mut made).await;
    site.progress.step("deleting the restored tables");
    for table in &made.tables {
        backups.delete_table(table).await?;
    }
    for backup in &made.backups {
        backups.delete_backup(backup).await?;
    }
    measured
}

async fn measure(
    site: &mut Site,
    backups: &Backups,
    pairs: &mut Vec<Pair>,
    made: &mut Made,
) -> anyhow::Result<()> {
    for number in 1..=site.args.pairs {
        site.progress.part(format!("pair {number}/{}", site.args.pairs));
        let pair = one(site, backups, number, made).await;
        let pair = pair.with_context(|| format!("pair {number}"))?;
        let (alone, beside) = (pair.alone_ms, pair.beside_ms);
        site.progress
            .say(&format!("pair {number}: p99 {alone:.1} ms alone, {beside:.1} ms beside"));
        pairs.push(pair);
    }
    Ok(())
}

async fn one(
    site: &mut Site,
    backups: &Backups,
    number: u32,
    made: &mut Made,
) -> anyhow::Result<Pair> {
    let load = site.load(site.args.trials + number - 1)?;
    let (alone, beside) = if number.is_multiple_of(2) {
        let beside = beside(site, backups, number, made).await?;
        (alone(site).await, beside)
    } else {
        let alone = alone(site).await;
        (alone, beside(site, backups, number, made).await?)
    };
    let records = load.finish().await;
    site.note(&records);
    site.ledger.settle();
    let p99 = |span| latency_ms(&records, span).unwrap_or(f64::INFINITY);
    let (alone_ms, beside_ms) = (p99(alone), p99(beside));
    let beside_s = Duration::from_nanos(beside.1 - beside.0).as_secs_f64();
    Ok(Pair { alone_ms, beside_ms, beside_s })
}

type Span = (Nanos, Nanos);

async fn alone(site: &Site) -> Span {
    site.progress.step("load alone");
    tokio::time::sleep(SETTLE).await;
    let from = site.clock.now();
    tokio::time::sleep(site.args.warmup).await;
    (from, site.clock.now())
}

async fn beside(
    site: &Site,
    backups: &Backups,
    number: u32,
    made: &mut Made,
) -> anyhow::Result<Span> {
    site.progress.step("load beside a backup and a restore");
    tokio::time::sleep(SETTLE).await;
    let target = format!("{}-pair-{number}", site.table);
    let from = site.clock.now();
    let (restored, backup) = tokio::join!(
        backups.restore((&site.operator, site.clock), &target, To::Latest, Key::Pool(0)),
        backups.back_up(&target),
    );
    let until = site.clock.now();
    made.backups.push(backup?);
    restored?;
    made.tables.push(target);
    Ok((from, until))
}

/// The 99th percentile of the latency of the calls that were intended within a span, in milliseconds.
fn latency_ms(records: &[Record], (from, until): Span) -> Option<f64> {
    let within = records.iter().filter(|one| (from..until).contains(&one.intended));
    let latencies: Vec<f64> = within.map(|one| one.latency() as f64 / 1e6).collect();
    percentile(&latencies, 99.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::{Asked, Fate, Seen};

    #[test]
    fn only_calls_of_the_span_count_and_unanswered_ones_too() {
        let record = |intended: Nanos, took: Nanos, fate| Record {
            client: 0,
            key: Key::Pool(0),
            asked: Asked::Get,
            fate,
            seen: Seen::Unreported,
            intended,
            started: intended,
            ended: intended + took,
            region: None,
        };
        let records = [
            record(5, 900_000_000, Fate::Ok),
            record(10, 2_000_000, Fate::Ok),
            record(19, 1_000_000_000, Fate::Unknown),
            record(20, 5_000_000_000, Fate::Ok),
        ];
        assert_eq!(latency_ms(&records, (10, 20)), Some(1000.0));
        assert_eq!(latency_ms(&records, (10, 19)), Some(2.0));
        assert_eq!(latency_ms(&records, (30, 40)), None);
    }
}
