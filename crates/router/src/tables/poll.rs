//! Keeps the inventory of one region current, and the state file with it.

use super::inventory::Details;
use crate::Shared;
use crate::nodes::node_admin::NodeAdmin;
use crate::steering::records;
use meridian_config::Address;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often a node is asked whether the tables have changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Added to the interval after each list, so that a long list that keeps changing costs little.
const DELAY_PER_TABLE: Duration = Duration::from_micros(500);
/// The timeout of each call, in addition to the injected latency.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The last list of the region.
struct LastListing {
    digest: Option<String>,
    requested: Duration,
    tables: u32,
}

pub(crate) async fn poll(shared: Arc<Shared>, region: usize) {
    let mut clients: BTreeMap<String, NodeAdmin> = BTreeMap::new();
    let mut last: Option<LastListing> = None;
    // When the consecutive failures began, and their number.
    let mut failures: Option<(Duration, usize)> = None;
    // The nodes are asked in turn, because any one of them may be down or behind.
    for turn in 0_usize.. {
        let endpoints = shared.admin_endpoints(region);
        clients.retain(|known, _| endpoints.iter().any(|address| address.as_str() == known));
        if let Some(address) =
            turn.checked_rem(endpoints.len()).and_then(|index| endpoints.get(index))
        {
            let client =
                clients.entry(address.to_string()).or_insert_with(|| client(&shared, address));
            let began = shared.uptime();
            match refresh(&shared, region, client, &mut last).await {
                Ok(is_current) => {
                    failures = None;
                    if is_current {
                        shared.table_checks.completed(region, began);
                    }
                }
                Err(failure) => {
                    // The next attempt uses the certificates that are current then.
                    if matches!(failure, Failure::Unavailable) {
                        clients.remove(address.as_str());
                    }
                    failures.get_or_insert((began, 0)).1 += 1;
                }
            }
            if let Some((began, _)) = failures.take_if(|(_, count)| *count >= endpoints.len()) {
                shared.table_checks.failed(region, began);
            }
        }
        if shared.tables().take_changed() {
            let shared = Arc::clone(&shared);
            meridian_runtime::blocking(move || shared.save_state()).await;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn client(shared: &Shared, address: &Address) -> NodeAdmin {
    NodeAdmin::new(shared, address, CALL_TIMEOUT + shared.config.latency)
}

/// Why a node's tables were not listed. The probes report both cases, so they are not logged here.
enum Failure {
    /// The node gave no usable response.
    Unavailable,
    /// A node that is catching up or cut off would list too few tables.
    NotReady,
}

/// Lists the tables if they may have changed since `last`. Returns false if that is not yet due.
async fn refresh(
    shared: &Shared,
    region: usize,
    client: &NodeAdmin,
    last: &mut Option<LastListing>,
) -> Result<bool, Failure> {
    let regions = client.get("/admin/regions").await.map_err(|_| Failure::Unavailable)?;
    // This loop waits for no other region, so a notice is seen here even while `records::poll` waits for a silent node.
    records::apply_response(shared, &regions);
    let digest = regions["tables_digest"].as_str().map(str::to_owned);
    let requested = shared.uptime();
    let is_due = last.as_ref().is_none_or(|last| {
        let age = requested.saturating_sub(last.requested + DELAY_PER_TABLE * last.tables);
        let may_differ = digest != last.digest;
        !age.is_zero() && (may_differ || shared.tables().needs_list(region, requested))
    });
    if !is_due {
        return Ok(last.as_ref().is_some_and(|last| last.digest == digest));
    }
    if !client.is_ready().await {
        return Err(Failure::NotReady);
    }
    let list = client.get("/admin/tables").await.map_err(|_| Failure::Unavailable)?;
    let names = names(&list).ok_or(Failure::Unavailable)?;
    let tables = u32::try_from(names.len()).unwrap_or(u32::MAX);
    *last = Some(LastListing { digest, requested, tables });
    let mut inventory = shared.tables();
    inventory.record_list(region, names, requested);
    inventory.record_details(region, details(&list));
    Ok(true)
}

/// Reads the response of `/admin/tables`. The entries of an index are listed there as `table/index`.
fn names(list: &Value) -> Option<BTreeSet<String>> {
    let tables = list["tables"].as_array()?.iter().filter(|table| table["status"] != "Deleting");
    let names = tables.filter_map(|table| table["name"].as_str());
    Some(names.filter(|name| !name.contains('/')).map(str::to_owned).collect())
}

fn details(list: &Value) -> BTreeMap<String, Details> {
    let entry = |it: &Value| {
        let details = Details { id: it["id"].as_u64()?, is_creating: it["status"] == "Creating" };
        Some((it["name"].as_str()?.to_owned(), details))
    };
    list["tables"].as_array().into_iter().flatten().filter_map(entry).collect()
}
