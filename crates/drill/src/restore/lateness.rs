//! The lag of the latest restorable time, as reported by DescribeContinuousBackups and by the
//! nodes' metric.
//!
//! # Invariants
//!
//! - A sample is timed when its response arrives, so the lag is never underestimated.
//! - A poll that returns no time yields no sample, but is counted.
//!
//! Tested below: the reading of the metric.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::backups::latest;
use super::moment::wall;
use super::site::Site;
use crate::cluster::admin::{self, Admin};
use crate::cluster::client::Client;
use crate::cluster::metrics::series;
use crate::workload::record::{Clock, Nanos};

/// Polling interval.
const INTERVAL: Duration = Duration::from_millis(200);
/// The nodes' own measure.
const METRIC: &str = "meridian_archive_lag_seconds_bucket";

/// One sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LagSample {
    /// When its answer came.
    pub at: Nanos,
    /// Now less the latest restorable time, in milliseconds; none where none was told.
    pub behind_ms: Option<f64>,
}

/// Samples the lag repeatedly until it is stopped.
pub struct Lateness {
    stop: watch::Sender<bool>,
    lag_samples: JoinHandle<Vec<LagSample>>,
}

impl Lateness {
    pub fn watch(site: &Site) -> anyhow::Result<Lateness> {
        let client = Arc::new(Client::new(&site.endpoints()?[0])?);
        let (stop, stopped) = watch::channel(false);
        let lag_samples = tokio::spawn(sample_lag(client, site.table.clone(), site.clock, stopped));
        Ok(Lateness { stop, lag_samples })
    }

    /// Stops sampling and returns the samples.
    pub async fn stop(self) -> anyhow::Result<Vec<LagSample>> {
        self.stop.send_replace(true);
        Ok(self.lag_samples.await?)
    }
}

async fn sample_lag(
    client: Arc<Client>,
    table: String,
    clock: Clock,
    mut stopped: watch::Receiver<bool>,
) -> Vec<LagSample> {
    let mut lag_samples = Vec::new();
    let mut turns = tokio::time::interval(INTERVAL);
    turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = turns.tick() => {}
            _ = stopped.wait_for(|stopped| *stopped) => return lag_samples,
        }
        let latest = latest(&client, &table).await;
        let now = wall().ok();
        let behind_ms = now.zip(latest).map(|(now, latest)| {
            now.saturating_sub(Duration::from_secs(latest)).as_secs_f64() * 1e3
        });
        lag_samples.push(LagSample { at: clock.now(), behind_ms });
    }
}

/// The bound in seconds below which this share of the nodes' own samples lies, over all nodes; none
/// where there is no sample.
pub async fn metric(site: &Site, percent: f64) -> anyhow::Result<Option<f64>> {
    let mut counts = BTreeMap::new();
    let cluster = site.cluster()?;
    for region in &cluster.regions {
        for node in admin::of_region(&cluster, &region.name)? {
            add_counts(&page(&node).await?, &site.table, &mut counts);
        }
    }
    Ok(bound(&counts, percent))
}

async fn page(node: &Admin) -> anyhow::Result<String> {
    node.text("/metrics").await
}

/// Counts of samples by the bound that they are below, in microseconds; the highest is for all.
type Counts = BTreeMap<u64, u64>;

/// Adds the buckets of a table on one page of metrics.
fn add_counts(page: &str, table: &str, counts: &mut Counts) {
    for one in series(page, METRIC).filter(|one| one.label("table") == Some(table)) {
        let Some(bound) = one.label("le") else { continue };
        let micros = match bound.parse::<f64>() {
            Ok(bound) if bound.is_finite() => (bound * 1e6).round() as u64,
            Ok(_) | Err(_) => u64::MAX,
        };
        *counts.entry(micros).or_default() += one.value as u64;
    }
}

fn bound(counts: &Counts, percent: f64) -> Option<f64> {
    let all = *counts.get(&u64::MAX).filter(|all| **all > 0)?;
    let wanted = percent / 100.0 * all as f64;
    let (micros, _) = counts.iter().find(|(_, count)| **count as f64 >= wanted)?;
    Some(if *micros == u64::MAX { f64::INFINITY } else { *micros as f64 / 1e6 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# TYPE meridian_archive_lag_seconds histogram\n\
        meridian_archive_lag_seconds_bucket{table=\"t\",le=\"1\"} 0\n\
        meridian_archive_lag_seconds_bucket{table=\"t\",le=\"2.5\"} 98\n\
        meridian_archive_lag_seconds_bucket{table=\"t\",le=\"5\"} 100\n\
        meridian_archive_lag_seconds_bucket{table=\"t\",le=\"+Inf\"} 100\n\
        meridian_archive_lag_seconds_bucket{table=\"other\",le=\"+Inf\"} 7\n\
        meridian_archive_lag_seconds_count{table=\"t\"} 100\n";

    #[test]
    fn the_metric_tells_the_bound_of_a_share_over_all_nodes() {
        let mut counts = Counts::new();
        assert_eq!(bound(&counts, 99.0), None);
        add_counts(PAGE, "t", &mut counts);
        assert_eq!(bound(&counts, 50.0), Some(2.5));
        assert_eq!(bound(&counts, 99.0), Some(5.0));
        let far = "meridian_archive_lag_seconds_bucket{table=\"t\",le=\"+Inf\"} 50\n";
        add_counts(far, "t", &mut counts);
        assert_eq!(counts[&u64::MAX], 150);
        assert_eq!(bound(&counts, 99.0), Some(f64::INFINITY));
    }
}
