//! The target cluster of a recovery, and admin calls that are retried across a change of leader.

use crate::recovery::connection::Nodes;
use anyhow::{Context, ensure};
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_admin::types::{RecoveredTable, RegionState};
use meridian_admin::{Body, ErrorCode};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command retries a step that fails or does not begin.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The tables of each region, by name.
pub(crate) type Catalog = BTreeMap<String, BTreeMap<String, RecoveredTable>>;

pub(crate) struct Target {
    pub all: Nodes,
    /// The Active regions.
    regions: BTreeMap<String, Nodes>,
}

impl Target {
    pub async fn new(cluster: &Nodes) -> anyhow::Result<Target> {
        let mut regions = BTreeMap::new();
        for region in cluster.regions().await?.regions {
            if region.state == RegionState::Active {
                let nodes = cluster
                    .of_region(&region.name)
                    .with_context(|| unreachable_message(&region.name))?;
                regions.insert(region.name, nodes);
            }
        }
        Ok(Target { all: cluster.clone(), regions })
    }

    pub fn region_names(&self) -> Vec<String> {
        self.regions.keys().cloned().collect()
    }

    /// `name` is one of [`Target::region_names`].
    pub fn region(&self, name: &str) -> &Nodes {
        &self.regions[name]
    }

    pub async fn tables_in(
        &self,
        region: &str,
    ) -> anyhow::Result<BTreeMap<String, RecoveredTable>> {
        let listed = send(self.region(region), calls::recovered_tables()).await?;
        ensure!(listed.region == region, unreachable_message(region));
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

fn unreachable_message(region: &str) -> String {
    format!(
        "a recovery must reach every region, also {region}; give a --cluster FILE that lists it"
    )
}

/// Sends an idempotent call, and retries until a node accepts or refuses it.
pub(crate) async fn send<R: Body>(cluster: &Nodes, call: Call<R>) -> anyhow::Result<R> {
    send_until(cluster, call, |status, _| status < 500).await
}

/// Like [`send`], but also retries a refusal, because a table refuses a change until its previous change is complete.
pub(crate) async fn send_until_accepted<R: Body>(
    cluster: &Nodes,
    call: Call<R>,
) -> anyhow::Result<R> {
    send_until(cluster, call, |status, code| status < 500 && *code != ErrorCode::Refused).await
}

async fn send_until<R: Body>(
    cluster: &Nodes,
    call: Call<R>,
    is_final: fn(u16, &ErrorCode) -> bool,
) -> anyhow::Result<R> {
    let call = call.verbatim();
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let error = match cluster.call(&call).await {
            Ok(response) => return Ok(R::from_json(&response)?),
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
