//! Posts the router's notices to every node, when they change and every second, because nodes keep them in memory.

use crate::Shared;
use crate::nodes::node_admin::NodeAdmin;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_admin::notice::{NOTICES_PATH, Notices};
use meridian_config::Address;
use serde_json::json;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const POST_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a post, in addition to the injected latency.
const POST_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn publish(shared: Arc<Shared>) {
    let config = &shared.config;
    let mut clients: BTreeMap<String, Arc<NodeAdmin>> = BTreeMap::new();
    // Concurrent, so that an unreachable node delays neither the others nor the next notice.
    let mut posts = FuturesUnordered::new();
    loop {
        let notices = shared.selector().notices();
        let abandoned = shared.selector().abandoned_regions().into_iter();
        let abandoned: BTreeMap<_, _> =
            abandoned.filter_map(|it| Some((it.region, it.restored_ms?))).collect();
        let regions =
            (0..config.regions.len()).filter(|_| !notices.is_empty() || !abandoned.is_empty());
        let addresses: Vec<Address> =
            regions.flat_map(|index| shared.admin_endpoints(index)).collect();
        clients.retain(|known, _| addresses.iter().any(|address| address.as_str() == known));
        let body = json!(Notices { notices, abandoned });
        for address in addresses {
            let new = || Arc::new(NodeAdmin::new(&shared, &address, POST_TIMEOUT + config.latency));
            let client = Arc::clone(clients.entry(address.to_string()).or_insert_with(new));
            let body = body.clone();
            // Errors are not logged, because the probes report a node that is down.
            posts.push(async move {
                client.post(NOTICES_PATH, &body).await.err().map(|_| address.to_string())
            });
        }
        let mut due = pin!(tokio::time::timeout(POST_INTERVAL, shared.notices_changed.notified()));
        loop {
            tokio::select! {
                biased;
                Some(failed) = posts.next() => {
                    // The next attempt uses the certificates that are current then.
                    if let Some(address) = failed {
                        clients.remove(&address);
                    }
                }
                _ = &mut due => break,
            }
        }
    }
}
