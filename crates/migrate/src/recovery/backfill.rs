//! Gives restored tables a replica in another region.

use crate::recovery::report::table_count;
use crate::recovery::target::{POLL_INTERVAL, RETRY_TIMEOUT, Target, send};
use meridian_admin::calls;
use meridian_admin::types::{FillRequest, ReplicaState};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Replicates the tables from `home` to `region`, and waits while any backfill is running. Returns the reason for each
/// table that has no active replica in the end.
pub(crate) async fn backfill_replicas(
    target: &Target,
    home: &str,
    region: &str,
    tables: Vec<String>,
) -> BTreeMap<String, String> {
    let unlisted = |name| (name, "the table was deleted meanwhile".to_owned());
    let mut pending: BTreeMap<String, String> = tables.into_iter().map(unlisted).collect();
    if !pending.is_empty() {
        target
            .all
            .show(&format!("replicating {} from {home} to {region}", table_count(pending.len())));
    }
    let mut deadline = Instant::now() + RETRY_TIMEOUT;
    while !pending.is_empty() && Instant::now() < deadline {
        let request = FillRequest { tables: Some(pending.keys().cloned().collect()) };
        let listed = match send(target.region(home), calls::fill_region(region, &request)).await {
            Ok(listed) => listed.tables,
            Err(error) => {
                return pending.into_keys().map(|it| (it, format!("{error:#}"))).collect();
            }
        };
        for table in listed {
            match table.replica {
                Some(ReplicaState::Active) => drop(pending.remove(&table.name)),
                Some(ReplicaState::Creating) => deadline = Instant::now() + RETRY_TIMEOUT,
                Some(state) => drop(pending.insert(table.name, format!("its replica is {state}"))),
                None => pending.extend(table.problem.map(|problem| (table.name, problem))),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    pending
}

/// Waits until a region serves its replicas, which it learns from the global group. Returns those that it does not serve
/// in time.
pub(crate) async fn await_serving(
    target: &Target,
    region: &str,
    mut tables: Vec<String>,
) -> anyhow::Result<Vec<String>> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let listed = target.tables_in(region).await?;
        tables.retain(|name| !listed.get(name).is_some_and(|it| it.is_ready));
        if tables.is_empty() || Instant::now() >= deadline {
            return Ok(tables);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
