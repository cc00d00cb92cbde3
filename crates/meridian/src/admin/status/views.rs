//! Collects the views of the cluster that `admin status` merges.
//!
//! One node of each region normally suffices. If any of them reports a missing leader or node, all other nodes are
//! queried too.
//!
//! Tested by `tests/operations/cluster/test_status.py`.

use crate::admin::ask::{self, Cluster};
use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::health::{Evidence, merged};
use meridian_admin::types::{ClusterStatus, Lag};
use std::time::Duration;

/// Timeout for the queries of the remaining nodes. A node that hangs delays the command by this much.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Views {
    /// The merged status of the regions that responded.
    pub status: ClusterStatus,
    /// The regions of the cluster file of which no node responded.
    pub silent: Vec<String>,
    /// The regions that reported their status but not their lag.
    pub without_lag: Vec<String>,
    /// The entries of `/admin/lag`.
    pub lags: Vec<Lag>,
    pub evidence: Evidence,
}

impl Views {
    /// Fails if no node responds.
    pub(super) async fn collect(cluster: &Cluster) -> anyhow::Result<Views> {
        let status = calls::status();
        let lag = calls::lag();
        let (statuses, lags) =
            tokio::join!(cluster.query_each_region(&status), cluster.query_each_region(&lag));
        let mut views = Vec::new();
        let mut silent = Vec::new();
        let mut failure = None;
        let mut all_lags = Vec::new();
        let mut without_lag = Vec::new();
        for ((region, status), (_, lag)) in statuses.into_iter().zip(lags) {
            match (status, lag) {
                (Ok(status), lag) => {
                    match lag {
                        Ok(lag) => all_lags.extend(lag.lag),
                        Err(_) => without_lag.push(status.region.clone()),
                    }
                    views.push(status);
                }
                (Err(error), _) => {
                    silent.extend(region);
                    failure = failure.filter(ask::is_denied).or(Some(error));
                }
            }
        }
        if let Some(error) = failure.filter(|_| views.is_empty()) {
            return Err(error);
        }
        let mut evidence = Evidence::of(&views);
        if evidence.needs_all_views() {
            query_remaining_nodes(cluster, &views, &mut evidence).await;
        }
        Ok(Views { status: merged(views), silent, without_lag, lags: all_lags, evidence })
    }
}

async fn query_remaining_nodes(
    cluster: &Cluster,
    views: &[ClusterStatus],
    evidence: &mut Evidence,
) {
    let queries = cluster.named_nodes().into_iter().map(async |(id, url)| {
        let client = cluster.client(&url, EVIDENCE_TIMEOUT);
        let is_known = id.is_none_or(|id| views.iter().any(|view| view.node == id));
        let status =
            async { if is_known { None } else { client.send(&calls::status()).await.ok() } };
        let regions = calls::regions();
        tokio::join!(status, client.send(&regions))
    });
    let (statuses, regions): (Vec<_>, Vec<_>) = join_all(queries).await.into_iter().unzip();
    statuses.iter().flatten().for_each(|status| evidence.add(status));
    let newest = regions.into_iter().flatten().max_by_key(|one| one.applied);
    evidence.set_regions(newest.unwrap_or_default().regions);
}
