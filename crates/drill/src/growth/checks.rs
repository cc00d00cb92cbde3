//! Compares what the cluster holds after the growth drill with the clients' history.
//!
//! # Invariants
//!
//! - The table in its own region and every restored table must be correct at the first reading. Only indexes, streams
//!   and the other region are given time to catch up.
//!
//! Tested by running the drill.

use std::time::Duration;

use tokio::time::Instant;

use super::stream::Reader;
use super::{GrowthContext, INDEX};
use crate::restore::backups::RestoreTime;
use crate::restore::cutoff::{Cutoff, RestorePoint};
use crate::restore::judge;
use crate::restore::ledger::Ledger;
use crate::restore::scan;
use crate::verify;
use crate::workload::record::{Key, Nanos};

/// The maximum number of differences that each check lists.
const LISTED_MAX: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A cutoff that follows every acknowledged write.
const END: Cutoff = Cutoff { earliest: Nanos::MAX, latest: Nanos::MAX };

/// The results of the checks.
#[derive(Default)]
pub struct CheckResults {
    pub findings: Vec<String>,
    /// Items of a table that lack an acknowledged write.
    pub lost: u64,
    pub items: u64,
    pub index_entries: u64,
    pub restore_points: usize,
}

impl CheckResults {
    pub fn add(&mut self, subject: &str, differences: &[String]) {
        let named = differences.iter().take(LISTED_MAX);
        self.findings.extend(named.map(|difference| format!("{subject}: {difference}")));
        if differences.len() > LISTED_MAX {
            self.findings.push(format!("{subject}: and more"));
        }
    }
}

/// A table, or its index, in one region.
struct Subject<'a> {
    region: &'a str,
    table: &'a str,
    index: Option<&'a str>,
}

/// Scans until the result matches the history as of `cutoff`, or for at most `timeout`.
async fn compare(
    context: &GrowthContext<'_>,
    subject: &Subject<'_>,
    ledger: &Ledger,
    cutoff: Cutoff,
    timeout: Duration,
) -> anyhow::Result<judge::ComparisonResult> {
    let deadline = Instant::now() + timeout;
    let endpoints = context.cluster()?.region(subject.region)?.endpoints.clone();
    loop {
        let scanned = match subject.index {
            Some(index) => scan::read_index(&endpoints, subject.table, index).await?,
            None => scan::read(&endpoints, subject.table, context.args.item_bytes.into()).await?,
        };
        let mut comparison = judge::compare(ledger, cutoff, &scanned.items);
        comparison.findings.extend(scanned.anomalies);
        if comparison.findings.is_empty() || Instant::now() >= deadline {
            return Ok(comparison);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks every item and index entry in each region, and then the replicas of each partition.
pub async fn contents(
    context: &GrowthContext<'_>,
    ledger: &Ledger,
    results: &mut CheckResults,
) -> anyhow::Result<()> {
    let table = context.table.as_str();
    let catch_up = context.args.recovery_timeout;
    for region in &context.regions {
        let timeout = if region == context.home() { Duration::ZERO } else { catch_up };
        let items =
            compare(context, &Subject { region, table, index: None }, ledger, END, timeout).await?;
        results.add(&format!("table in {region}"), &items.findings);
        results.lost = results.lost.max(items.lost);
        results.items += items.scanned;
        let entries =
            compare(context, &Subject { region, table, index: Some(INDEX) }, ledger, END, catch_up)
                .await?;
        results.add(&format!("index in {region}"), &entries.findings);
        results.index_entries += entries.scanned;
    }
    let cluster = meridian_admin::members::refresh_members(context.cluster()?).await;
    results.add("replicas", &verify::compare(&cluster, table).await?.differences);
    Ok(())
}

/// Checks the stream. It is read until no new record arrives, so that a duplicate record is also detected.
pub async fn stream(
    context: &GrowthContext<'_>,
    reader: &mut Reader,
    ledger: &Ledger,
    results: &mut CheckResults,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + context.args.recovery_timeout;
    loop {
        let has_new_records = reader.poll().await?;
        let differences = reader.differences(ledger);
        if !has_new_records && differences.is_empty() || Instant::now() >= deadline {
            results.add("stream", &differences);
            return Ok(());
        }
        if !has_new_records {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Restores the table to evenly spaced elements of `seconds`, and checks each restored table.
pub async fn restore_points(
    context: &GrowthContext<'_>,
    ledger: &Ledger,
    seconds: &[RestorePoint],
    results: &mut CheckResults,
) -> anyhow::Result<()> {
    let backups = context.backups()?;
    let count = usize::from(context.args.restore_points).min(seconds.len());
    for number in 0..count {
        let restore_point = seconds[number * (seconds.len() - 1) / (count - 1).max(1)];
        context.progress.status(&format!("restore point {} of {count}", number + 1));
        let table = &format!("{}-{}", context.table, number + 1);
        backups
            .restore(
                context.operator,
                context.clock,
                table,
                RestoreTime::Second(restore_point.epoch_s),
                Key::Pool(0),
            )
            .await?;
        let subject = Subject { region: context.home(), table, index: None };
        let cutoff = restore_point.cutoff.with_clock_skew();
        let comparison = compare(context, &subject, ledger, cutoff, Duration::ZERO).await?;
        results.add(
            &format!("table restored to second {}", restore_point.epoch_s),
            &comparison.findings,
        );
        results.restore_points += 1;
        backups.delete_table(table).await?;
    }
    Ok(())
}
