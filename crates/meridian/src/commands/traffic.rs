//! Follows a move of traffic for `evacuate` and `failback`: first the cluster's operation, and then the routers.

use crate::admin::ask::Cluster;
use crate::terminal::Progress;
use meridian_admin::calls;
use meridian_admin::types::{OperationState, Operations, RouterStatus};
use meridian_client::readable::list;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the routers may take to learn of a region's new state.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Awaits `change`, and meanwhile shows the progress of the operation `id`, such as `evacuate/eu-west-1`.
pub(super) async fn with_progress<T>(
    cluster: &Cluster,
    id: &str,
    activity: &str,
    change: impl Future<Output = T>,
) -> T {
    let progress = Progress::start(activity);
    let mut change = std::pin::pin!(change);
    loop {
        tokio::select! {
            biased;
            result = &mut change => return result,
            step = next_report(cluster, id) => {
                if let Some(step) = step {
                    progress.set(&format!("{activity}: {step}"));
                }
            }
        }
    }
}

async fn next_report(cluster: &Cluster, id: &str) -> Option<String> {
    tokio::time::sleep(POLL_INTERVAL).await;
    let responses = cluster.query_each_region(&calls::operations()).await;
    let listed = Operations::merged(responses.into_iter().filter_map(|(_, it)| it.ok()).collect());
    let operation = listed.operations.into_iter().find(|it| it.id == id)?;
    let has_news = operation.state == OperationState::Running && !operation.progress.is_empty();
    has_news.then_some(operation.progress)
}

/// Where the routers send their traffic.
#[derive(Debug, Default, Serialize)]
pub(super) struct Traffic {
    pub regions: BTreeSet<String>,
    /// The admin URLs of the routers that did not respond, or have not followed the change.
    pub unconfirmed_routers: Vec<String>,
}

impl Traffic {
    /// Waits a short time until every router that responds `has_followed`.
    pub(super) async fn settled(
        cluster: &Cluster,
        has_followed: impl Fn(&RouterStatus) -> bool,
    ) -> Traffic {
        let began = Instant::now();
        let mut checks = cluster.router_checks().await;
        while checks.iter().any(|it| it.status.as_ref().is_ok_and(|it| !has_followed(it)))
            && began.elapsed() < ROUTER_TIMEOUT
        {
            tokio::time::sleep(POLL_INTERVAL).await;
            checks = cluster.router_checks().await;
        }
        let mut traffic = Traffic::default();
        for check in checks {
            if !check.status.as_ref().is_ok_and(&has_followed) {
                traffic.unconfirmed_routers.push(check.admin);
            }
            traffic.regions.extend(check.status.ok().map(|router| router.region));
        }
        traffic
    }

    /// The sentences about the traffic, each after a space. Empty if no router is known.
    pub(super) fn sentences(&self) -> String {
        let mut text = String::new();
        if !self.regions.is_empty() {
            text += &format!(" Traffic is now in {}.", list(&Vec::from_iter(&self.regions)));
        }
        for router in &self.unconfirmed_routers {
            text += &format!(" The router at {router} has not confirmed the change.");
        }
        text
    }
}
