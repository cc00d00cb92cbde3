//! The size and the request rate of each replica of a table, for its heat map.

use super::snapshot::Snapshot;
use crate::access::credentials::Credentials;
use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::types::ReplicaUsage;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_millis(500);
/// A rate covers at least this time, and a reading is forgotten after the longer one.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub struct ReplicaLoad {
    pub items: u64,
    pub bytes: u64,
    /// Known from the second reading on.
    pub requests_per_s: Option<f64>,
    requests: u64,
}

/// By partition and node.
pub type TableLoad = BTreeMap<(u64, u64), ReplicaLoad>;

/// The previous reading of each table that is being viewed, by region and table.
#[derive(Default)]
pub struct PartitionLoads(Mutex<BTreeMap<(String, String), (Instant, TableLoad)>>);

impl PartitionLoads {
    /// Omits the nodes that are not ready, or whose release lacks the route.
    pub async fn read(
        &self,
        credentials: &Credentials,
        snapshot: &Snapshot,
        region: &str,
        table: &str,
    ) -> TableLoad {
        let (nodes, call) = (snapshot.ready_nodes(region), calls::replicas(table));
        let clients: Vec<_> = nodes.iter().map(|node| credentials.admin(&node.admin)).collect();
        let calls: Vec<_> = clients
            .iter()
            .map(|client| tokio::time::timeout(TIMEOUT, client.send(&call)))
            .collect();
        let mut load = TableLoad::new();
        for (node, response) in nodes.iter().zip(join_all(calls).await) {
            let Ok(Ok(response)) = response else { continue };
            for ReplicaUsage { partition, items, bytes, requests } in response.replicas {
                load.insert(
                    (partition, node.id),
                    ReplicaLoad { items, bytes, requests, requests_per_s: None },
                );
            }
        }
        self.with_rates((region.to_owned(), table.to_owned()), load)
    }

    fn with_rates(&self, table: (String, String), mut load: TableLoad) -> TableLoad {
        let mut readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        readings.retain(|_, (at, _)| at.elapsed() < INTERVAL_MAX);
        match readings.get(&table) {
            Some((at, previous)) if at.elapsed() < INTERVAL_MIN => return previous.clone(),
            Some((at, previous)) => {
                for (replica, now) in &mut load {
                    // A replica that has slept counts from 0 again.
                    let increase = |old: &ReplicaLoad| {
                        now.requests.checked_sub(old.requests).unwrap_or(now.requests)
                    };
                    now.requests_per_s = previous
                        .get(replica)
                        .map(|old| increase(old) as f64 / at.elapsed().as_secs_f64());
                }
            }
            None => {}
        }
        readings.insert(table, (Instant::now(), load.clone()));
        load
    }
}
