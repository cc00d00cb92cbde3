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
use super::{INDEX, Site};
use crate::restore::backups::To;
use crate::restore::judge;
use crate::restore::ledger::Ledger;
use crate::restore::moment::{Chosen, Moment};
use crate::restore::scan;
use crate::verify;
use crate::workload::record::{Key, Nanos};

/// Differences that each check names.
const NAMED_MAX: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After every acknowledged write.
const END: Moment = Moment { earliest: Nanos::MAX, latest: Nanos::MAX };

/// The results of the checks.
#[derive(Default)]
pub struct Checked {
    pub findings: Vec<String>,
    /// Items of a table that lack an acknowledged write.
    pub lost: u64,
    pub items: u64,
    pub index_entries: u64,
    pub restore_points: usize,
}

impl Checked {
    pub fn add(&mut self, subject: &str, differences: &[String]) {
        let named = differences.iter().take(NAMED_MAX);
        self.findings.extend(named.map(|difference| format!("{subject}: {difference}")));
        if differences.len() > NAMED_MAX {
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

/// Scans until the result matches the history as of `moment`, or for at most `timeout`.
async fn compare(
    site: &Site<'_>,
    subject: &Subject<'_>,
    (ledger, moment): (&Ledger, Moment),
    timeout: Duration,
) -> anyhow::Result<judge::Verdict> {
    let (deadline, endpoints) =
        (Instant::now() + timeout, site.cluster()?.region(subject.region)?.endpoints.clone());
    loop {
        let scanned = match subject.index {
            Some(index) => scan::read_index(&endpoints, subject.table, index).await?,
            None => scan::read(&endpoints, subject.table, site.args.item_bytes.into()).await?,
        };
        let mut verdict = judge::compare(ledger, moment, &scanned.items);
        verdict.findings.extend(scanned.odd);
        if verdict.findings.is_empty() || Instant::now() >= deadline {
            return Ok(verdict);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Every item and every index entry in each region, and then the replicas of each partition.
pub async fn contents(
    site: &Site<'_>,
    ledger: &Ledger,
    checked: &mut Checked,
) -> anyhow::Result<()> {
    let (table, catch_up) = (site.table.as_str(), site.args.recovery_timeout);
    for region in &site.regions {
        let timeout = if region == site.home() { Duration::ZERO } else { catch_up };
        let items =
            compare(site, &Subject { region, table, index: None }, (ledger, END), timeout).await?;
        checked.add(&format!("table in {region}"), &items.findings);
        checked.lost = checked.lost.max(items.lost);
        checked.items += items.shown;
        let entries =
            compare(site, &Subject { region, table, index: Some(INDEX) }, (ledger, END), catch_up)
                .await?;
        checked.add(&format!("index in {region}"), &entries.findings);
        checked.index_entries += entries.shown;
    }
    let cluster = meridian_admin::members::refreshed(site.cluster()?).await;
    checked.add("replicas", &verify::compare(&cluster, table).await?.differences);
    Ok(())
}

/// Reads the stream until it has nothing new, so that a repeated record is seen too.
pub async fn stream(
    site: &Site<'_>,
    reader: &mut Reader,
    ledger: &Ledger,
    checked: &mut Checked,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + site.args.recovery_timeout;
    loop {
        let has_news = reader.poll().await?;
        let differences = reader.differences(ledger);
        if !has_news && differences.is_empty() || Instant::now() >= deadline {
            checked.add("stream", &differences);
            return Ok(());
        }
        if !has_news {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Restores the table to evenly spaced ones of `seconds`, from the first to the last.
pub async fn restore_points(
    site: &Site<'_>,
    ledger: &Ledger,
    seconds: &[Chosen],
    checked: &mut Checked,
) -> anyhow::Result<()> {
    let (backups, count) =
        (site.backups()?, usize::from(site.args.restore_points).min(seconds.len()));
    for number in 0..count {
        let chosen = seconds[number * (seconds.len() - 1) / (count - 1).max(1)];
        site.progress.status(&format!("restore point {} of {count}", number + 1));
        let table = &format!("{}-{}", site.table, number + 1);
        backups
            .restore((site.operator, site.clock), table, To::Second(chosen.epoch_s), Key::Pool(0))
            .await?;
        let subject = Subject { region: site.home(), table, index: None };
        let moment = chosen.moment.with_clock_skew();
        let verdict = compare(site, &subject, (ledger, moment), Duration::ZERO).await?;
        checked.add(&format!("table restored to second {}", chosen.epoch_s), &verdict.findings);
        checked.restore_points += 1;
        backups.delete_table(table).await?;
    }
    Ok(())
}
