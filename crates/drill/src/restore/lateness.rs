//! The lag of the latest restorable time, as reported by DescribeContinuousBackups and by the
//! nodes' metric.
//!
//! # Invariants
//!
//! - A sample is timed when its response arrives, so the lag is never underestimated.
//! - A poll that returns no time yields no sample, but is counted.
//!
//! Tested by running the drill.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::backups::latest;
use super::moment::wall;
use super::site::Site;
use crate::cluster::admin;
use crate::workload::record::{Clock, Nanos};
use meridian_admin::metrics::Histogram;
use meridian_client::dynamo::Client;

/// Polling interval.
const INTERVAL: Duration = Duration::from_millis(200);
/// The nodes' own measure.
const METRIC: &str = "meridian_archive_lag_seconds";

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
    let (cluster, mut lags) = (site.cluster()?, Histogram::default());
    for region in &cluster.regions {
        for node in admin::of_region(&cluster, &region.name)? {
            lags.add(&node.text("/metrics").await?, METRIC, Some(&site.table));
        }
    }
    Ok(lags.bound(percent))
}
