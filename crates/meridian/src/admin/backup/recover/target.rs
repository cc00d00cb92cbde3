//! The cluster that is being recovered into, with calls that outlast a change of leader.

use crate::admin::ask::Cluster;
use anyhow::{Context, ensure};
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_admin::types::{RecoveredTable, RegionState, RegionsQuery};
use meridian_admin::{Body, ErrorCode};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a step is retried that fails or does not begin.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The tables of each region, by name.
pub(super) type Catalog = BTreeMap<String, BTreeMap<String, RecoveredTable>>;

pub(super) struct Target {
    pub all: Cluster,
    /// The Active regions.
    regions: BTreeMap<String, Cluster>,
}

impl Target {
    pub async fn new(cluster: &Cluster) -> anyhow::Result<Target> {
        let mut regions = BTreeMap::new();
        for region in cluster.regions(&RegionsQuery::default()).await?.regions {
            if region.state == RegionState::Active {
                let nodes =
                    cluster.of_region(&region.name).with_context(|| unreached(&region.name))?;
                regions.insert(region.name, nodes);
            }
        }
        Ok(Target { all: cluster.clone(), regions })
    }

    pub fn region_names(&self) -> Vec<String> {
        self.regions.keys().cloned().collect()
    }

    /// `name` is one of [`Target::region_names`].
    pub fn region(&self, name: &str) -> &Cluster {
        &self.regions[name]
    }

    pub async fn tables_in(
        &self,
        region: &str,
    ) -> anyhow::Result<BTreeMap<String, RecoveredTable>> {
        let listed = send(self.region(region), &calls::recovered_tables()).await?;
        ensure!(listed.region == region, unreached(region));
        Ok(listed.tables.into_iter().map(|it| (it.name.clone(), it)).collect())
    }

    pub async fn catalog(&self) -> anyhow::Result<Catalog> {
        let mut catalog = Catalog::new();
        for region in self.regions.keys() {
            catalog.insert(region.clone(), self.tables_in(region).await?);
        }
        Ok(catalog)
    }
}

fn unreached(region: &str) -> String {
    format!("a recovery must reach every region, also {region}; give --cluster FILE, and no --in")
}

/// Sends a call that can be repeated, until a node accepts or refuses it.
pub(super) async fn send<R: Body>(cluster: &Cluster, call: &Call<R>) -> anyhow::Result<R> {
    send_until(cluster, call, |status, _| status < 500).await
}

/// The same for a change that a table refuses until its previous change has settled.
pub(super) async fn insist<R: Body>(cluster: &Cluster, call: &Call<R>) -> anyhow::Result<R> {
    send_until(cluster, call, |status, code| status < 500 && *code != ErrorCode::Refused).await
}

async fn send_until<R: Body>(
    cluster: &Cluster,
    call: &Call<R>,
    is_final: fn(u16, &ErrorCode) -> bool,
) -> anyhow::Result<R> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let error = match cluster.slowly(call).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let is_refused = matches!(
            error.downcast_ref(),
            Some(CallError::Refused { status, code, .. }) if is_final(*status, code)
        );
        if is_refused || Instant::now() >= deadline {
            return Err(error);
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}
