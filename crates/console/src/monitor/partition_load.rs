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
/// A rate covers at least `INTERVAL_MIN`, and a reading is discarded after `INTERVAL_MAX`.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub struct ReplicaLoad {
    pub items: u64,
    pub bytes: u64,
    /// The request rate, or `None` until there are two readings.
    pub requests_per_s: Option<f64>,
    requests: u64,
}

/// The load of each replica, by partition id and node id.
pub type TableLoad = BTreeMap<(u64, u64), ReplicaLoad>;

/// The previous reading of each table that is being viewed, by region and table.
#[derive(Default)]
pub struct PartitionLoads(Mutex<BTreeMap<(String, String), (Instant, TableLoad)>>);

impl PartitionLoads {
    /// Omits the nodes that are not ready, or do not respond.
    pub async fn read(
        &self,
        credentials: &Credentials,
        snapshot: &Snapshot,
        region: &str,
        table: &str,
    ) -> TableLoad {
        let nodes = snapshot.ready_nodes(region);
        let call = calls::replicas(table);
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
        self.with_rates(region, table, load)
    }

    fn with_rates(&self, region: &str, table: &str, mut load: TableLoad) -> TableLoad {
        let key = (region.to_owned(), table.to_owned());
        let mut readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        readings.retain(|_, (read_at, _)| read_at.elapsed() < INTERVAL_MAX);
        match readings.get(&key) {
            Some((read_at, previous)) if read_at.elapsed() < INTERVAL_MIN => {
                return previous.clone();
            }
            Some((read_at, previous)) => {
                for (replica, current) in &mut load {
                    // A replica's request counter restarts at 0 when its partition wakes.
                    let increase = |old: &ReplicaLoad| {
                        current.requests.checked_sub(old.requests).unwrap_or(current.requests)
                    };
                    current.requests_per_s = previous
                        .get(replica)
                        .map(|old| increase(old) as f64 / read_at.elapsed().as_secs_f64());
                }
            }
            None => {}
        }
        readings.insert(key, (Instant::now(), load.clone()));
        load
    }
}
