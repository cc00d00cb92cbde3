//! Creates the monitor's clients. They share one access key, and sign each request for the region that receives it.
//!
//! Tested by `monitor/tests.rs`, and by `tests/operations/drills/test_monitor_balanced.py`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use meridian_client::aws_credentials::Credentials;
use meridian_client::cluster_file::{Cluster, Region};
use meridian_client::dynamo::{
    Client, INVALID_SIGNATURE, Operation, RegionalSigner, is_refusal, is_throttling,
};
use serde_json::{Value, json};

use super::routers::Routers;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A GetItem or DeleteItem of a key that nobody writes.
pub(super) fn probe_request(table: &str) -> Value {
    json!({ "TableName": table, "Key": { "pk": { "S": "probe" } } })
}

#[derive(Clone)]
pub(super) struct Clients {
    pub(super) routers: Routers,
    signer: RegionalSigner,
    /// Whether the endpoints are those of `--endpoint`, which a proxy may lead to.
    is_external: bool,
    /// When each error for throttling or a lack of permission was last received.
    rejections: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl Clients {
    pub(super) fn new(cluster: &Cluster, routers: Routers, credentials: Credentials) -> Clients {
        let regions = cluster.regions.iter().map(|region| region.name.clone()).collect();
        Clients {
            routers,
            signer: RegionalSigner::new(credentials, regions),
            is_external: cluster.nodes().next().is_none(),
            rejections: Arc::default(),
        }
    }

    /// A client of the applications' endpoint: the routers, or a load balancer.
    pub(super) fn of_ingress(&self, timeout: Duration) -> anyhow::Result<Client> {
        Ok(self.configure(self.routers.client(timeout)?, self.signer.clone()))
    }

    /// A client for each endpoint of the region.
    pub(super) fn of_region(
        &self,
        region: &Region,
        timeout: Duration,
    ) -> anyhow::Result<Vec<Client>> {
        let mut clients = Vec::new();
        for url in &region.endpoints {
            let client = Client::with_timeout(url, timeout)?;
            clients.push(self.configure(client, self.signer.for_region(&region.name)));
        }
        Ok(clients)
    }

    fn configure(&self, client: Client, signer: RegionalSigner) -> Client {
        let rejections = Arc::clone(&self.rejections);
        let observer = move |code: &str| {
            if is_throttling(code) || is_refusal(code) {
                let mut rejections = rejections.lock().unwrap_or_else(PoisonError::into_inner);
                rejections.insert(code.to_owned(), Instant::now());
            }
        };
        let client = if self.is_external { client.external() } else { client };
        client.with_regional_signer(signer).with_error_observer(Arc::new(observer))
    }

    /// The errors for throttling or a lack of permission that any client has received since `time`.
    pub(super) fn rejections_since(&self, time: Instant) -> Vec<String> {
        let rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = rejections.iter().filter(|(_, last)| **last >= time);
        recent.map(|(code, _)| code.clone()).collect()
    }

    /// Tests whether a load balancer accepts the signatures of only one region, as DynamoDB does. Clients that are
    /// created afterwards then know which region served each request.
    pub(super) async fn detect_regional_signatures(
        &mut self,
        regions: &[Region],
        table: &str,
    ) -> anyhow::Result<()> {
        if regions.len() < 2 || !self.routers.is_balanced() {
            return Ok(());
        }
        let mut clients = Vec::new();
        for region in regions {
            let client = self.routers.client(PROBE_TIMEOUT)?;
            clients.push(self.configure(client, self.signer.for_region(&region.name)));
        }
        let get = probe_request(table);
        let calls = clients.iter().map(|client| client.call(Operation::GetItem, &get));
        let outcomes = join_all(calls).await;
        let rejected = outcomes.iter().filter(|it| it.error_code() == Some(INVALID_SIGNATURE));
        if rejected.count() + 1 == regions.len() {
            self.signer.identify_region_by_signature();
        }
        Ok(())
    }
}
