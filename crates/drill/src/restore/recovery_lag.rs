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

use super::backups::latest_restorable_time;
use super::context::RestoreContext;
use super::cutoff::wall_time;
use crate::cluster::admin;
use crate::workload::record::{Clock, Nanos};
use meridian_admin::metrics::Histogram;
use meridian_client::dynamo::Client;

/// Polling interval.
const INTERVAL: Duration = Duration::from_millis(200);
/// The metric in which the nodes report the same lag.
const METRIC: &str = "meridian_archive_lag_seconds";

/// One sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LagSample {
    /// The time at which the response arrived.
    pub received: Nanos,
    /// The age of the latest restorable time in milliseconds, or `None` if the response had no such time.
    pub behind_ms: Option<f64>,
}

/// Samples the lag repeatedly until it is stopped.
pub struct LagSampler {
    stop: watch::Sender<bool>,
    lag_samples: JoinHandle<Vec<LagSample>>,
}

impl LagSampler {
    pub fn watch(context: &RestoreContext) -> anyhow::Result<LagSampler> {
        let client = Arc::new(Client::new(&context.endpoints()?[0])?);
        let (stop, stopped) = watch::channel(false);
        let lag_samples =
            tokio::spawn(sample_lag(client, context.table.clone(), context.clock, stopped));
        Ok(LagSampler { stop, lag_samples })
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
        let latest = latest_restorable_time(&client, &table).await;
        let now = wall_time().ok();
        let behind_ms = now.zip(latest).map(|(now, latest)| {
            now.saturating_sub(Duration::from_secs(latest)).as_secs_f64() * 1e3
        });
        lag_samples.push(LagSample { received: clock.now(), behind_ms });
    }
}

/// An upper bound, in seconds, on a percentile of the lag that all nodes report. Returns `None` if they have
/// no samples.
pub async fn lag_metric_bound(
    context: &RestoreContext,
    percent: f64,
) -> anyhow::Result<Option<f64>> {
    let cluster = context.cluster()?;
    let mut lags = Histogram::default();
    for region in &cluster.regions {
        for node in admin::region_admins(&cluster, &region.name)? {
            lags.add(&node.text("/metrics").await?, METRIC, Some(&context.table));
        }
    }
    Ok(lags.bound(percent))
}
