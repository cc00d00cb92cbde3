//! One poll of a node, a region or a router.
//!
//! Tested by `tests/console`.

use super::rates::Requests;
use super::snapshot::{NodeView, Observed, Partition, RegionView, RouterView};
use super::traffic::{Traffic, TrafficSum};
use crate::access::credentials::Credentials;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Method;
use meridian_admin::Body;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::health::{replicas, replication, routers};
use meridian_admin::metrics::series;
use meridian_admin::types::{
    ClusterStatus, Consistency, Lags, Operations, PartitionState, TableRoute, Tables,
};
use std::time::Duration;

/// A node or router that takes longer is unreachable.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Counters that are further apart give no rate, because it would hide what happened in between.
const RATE_INTERVAL_MAX: Duration = Duration::from_secs(30);

pub struct Failure {
    pub message: String,
    /// The credentials were refused, which says nothing about the source's health.
    pub is_denied: bool,
}

impl From<String> for Failure {
    fn from(message: String) -> Failure {
        Failure { message, is_denied: false }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        Failure {
            is_denied: matches!(error, CallError::Refused { status: 403, .. }),
            message: error.to_string(),
        }
    }
}

/// The status and the body of a route that needs no credentials.
async fn open_route(client: &AdminClient, path: &str) -> Result<(bool, String), Failure> {
    let response = client.call(Method::GET, path, Bytes::new(), TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    Ok((response.status().is_success(), String::from_utf8_lossy(response.body()).into_owned()))
}

async fn metrics(client: &AdminClient) -> Result<String, Failure> {
    let (is_success, page) = open_route(client, "/metrics").await?;
    if is_success { Ok(page) } else { Err(page.into()) }
}

fn rates<T>(
    now: &Requests,
    previous: &Observed<T>,
    counters: fn(&T) -> &Requests,
) -> Option<Requests> {
    let age = previous.age().filter(|age| *age < RATE_INTERVAL_MAX)?;
    now.rates_since(counters(previous.latest()?), age.as_secs_f64())
}

/// Unless the client `is_signed`, only the routes that need no credentials are requested.
pub async fn node(
    client: &AdminClient,
    previous: &Observed<NodeView>,
    is_signed: bool,
) -> Result<NodeView, Failure> {
    let (page, (is_ready, reason), faults, tasks) = tokio::try_join!(
        metrics(client),
        open_route(client, "/health/ready"),
        optional_route(client, calls::faults(), is_signed),
        optional_route(client, calls::tasks(), is_signed),
    )?;
    let gauge = |name| series(&page, name).next().map(|one| one.value);
    let counters = Requests::of_node(&page);
    let cpu_ms = gauge("meridian_process_cpu_milliseconds_total");
    let cpu_percent = || {
        let age = previous.age().filter(|age| *age < RATE_INTERVAL_MAX)?;
        Some((cpu_ms? - previous.latest()?.cpu_ms?) / age.as_secs_f64() / 10.0)
            .filter(|it| *it >= 0.0)
    };
    Ok(NodeView {
        resident_bytes: gauge("meridian_process_resident_bytes"),
        replica_bytes: gauge("meridian_replica_bytes"),
        cpu_ms,
        cpu_percent: cpu_percent(),
        unready: (!is_ready).then_some(reason),
        disk_free_bytes: gauge("meridian_disk_free_bytes"),
        clock_ahead_ms: gauge("meridian_clock_ahead_ms"),
        conflicts: gauge("meridian_replication_conflicts_total").unwrap_or(0.0),
        rates: rates(&counters, previous, |view| &view.counters).filter(|_| is_ready),
        counters,
        knows_faults: faults.is_some(),
        faults: faults.map(|all| all.faults).unwrap_or_default(),
        tasks,
    })
}

/// None from a node that is too old for the route, that a fault keeps down, or that refuses the credentials. Such a
/// node is still reachable.
async fn optional_route<R: Body>(
    client: &AdminClient,
    call: Call<R>,
    is_signed: bool,
) -> Result<Option<R>, Failure> {
    if !is_signed {
        return Ok(None);
    }
    match client.send(&call).await {
        Err(CallError::Refused { status: 403 | 404 | 503, .. }) => Ok(None),
        other => Ok(Some(other?)),
    }
}

pub async fn router(
    client: &AdminClient,
    previous: &Observed<RouterView>,
) -> Result<RouterView, Failure> {
    let page = metrics(client).await?;
    let counters = Requests::of_router(&page);
    let rates = rates(&counters, previous, |view| &view.counters);
    let moves = series(&page, "meridian_router_moves_total").next().map(|one| one.value);
    Ok(RouterView { status: routers::status_of_metrics(&page), moves, counters, rates })
}

/// Asks the nodes at these admin URLs in turn.
pub async fn operations(credentials: &Credentials, urls: &[String]) -> Result<Operations, Failure> {
    let mut failure = Failure::from("no node is ready".to_owned());
    for url in urls {
        let (client, call) = (credentials.admin(url), calls::operations());
        let response = client.send(&call).await;
        match response {
            Ok(operations) => return Ok(operations),
            // The node is too old for the route.
            Err(CallError::Refused { status: 404, .. }) => return Ok(Operations::default()),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Asks all nodes at these admin URLs, and omits those that do not respond.
pub async fn traffic(credentials: &Credentials, urls: &[String]) -> Result<Traffic, Failure> {
    let clients: Vec<_> = urls.iter().map(|url| credentials.admin(url)).collect();
    let (call, mut sum) = (calls::top(), TrafficSum::default());
    let mut failure = Failure::from("no node is ready".to_owned());
    let mut responses = FuturesUnordered::new();
    for client in &clients {
        responses.push(client.send(&call));
    }
    while let Some(response) = responses.next().await {
        match response {
            Ok(node) => sum.add(node),
            Err(error) => failure = error.into(),
        }
    }
    sum.finish().ok_or(failure)
}

/// Asks the nodes at these admin URLs in turn.
pub async fn region(credentials: &Credentials, urls: &[String]) -> Result<RegionView, Failure> {
    let mut failure = Failure::from("no node is ready".to_owned());
    for url in urls {
        let client = credentials.admin(url);
        let (status, tables, lag) = (calls::status(), calls::tables(), calls::lag());
        let routes = async {
            match client.send(&calls::regions()).await {
                // The node is too old for the route.
                Err(CallError::Refused { status: 404, .. }) => Ok(Vec::new()),
                other => other.map(|regions| regions.table_routes),
            }
        };
        match tokio::try_join!(
            client.send(&status),
            client.send(&tables),
            client.send(&lag),
            routes
        ) {
            Ok((status, tables, lag, routes)) => {
                // With thousands of tables this takes long enough to delay pages.
                let digested =
                    tokio::task::spawn_blocking(move || digest(status, &tables, &lag, routes));
                return digested.await.map_err(|error| error.to_string().into());
            }
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

fn digest(
    mut status: ClusterStatus,
    tables: &Tables,
    lag: &Lags,
    routes: Vec<TableRoute>,
) -> RegionView {
    let mut view = RegionView::default();
    replicas::find(&status, &mut view.findings);
    for listed in tables.tables.iter().filter(|listed| !listed.is_witness) {
        let table = view.tables.entry(listed.name.clone()).or_default();
        table.id = listed.id;
        table.status = listed.status.to_string();
        table.is_strong = listed.consistency == Consistency::Strong;
        table.rpo_limit_ms = listed.rpo_limit_ms.map(|ms| ms as f64);
        table.replicas = listed.replicas.iter().map(|one| one.region.clone()).collect();
    }
    for route in routes {
        if let Some(table) = view.tables.get_mut(&route.table) {
            table.route = route;
        }
    }
    view.moves = replicas::moves(&status.partitions);
    for listed in &status.partitions {
        let partition = Partition {
            id: listed.info.partition,
            leader: listed.info.leader,
            replicas: listed.info.replicas.clone(),
            bytes: listed.info.bytes,
            is_asleep: listed.asleep,
            lacks_leader: replicas::lacks_leader(listed),
            start: listed.info.start.clone(),
            is_splitting: listed.info.state == PartitionState::Splitting,
            is_moving: !listed.info.learners.is_empty(),
        };
        for node in &partition.replicas {
            let placement = view.placement.entry(*node).or_default();
            placement.replicas += 1;
            placement.leaders += usize::from(partition.leader == Some(*node));
            if let Some(bytes) = listed.info.bytes {
                *placement.bytes.get_or_insert(0) += bytes;
            }
        }
        if let Some(table) = view.tables.get_mut(listed.table_name()) {
            table.partitions.push(partition);
        }
    }
    for table in view.tables.values_mut() {
        table.partitions.sort_by(|one, other| one.start.cmp(&other.start));
    }
    view.long_lags = lag.lag.iter().filter(|one| replication::is_long(one)).cloned().collect();
    for listed in &lag.lag {
        let (origin, lag_ms) = (listed.origin.clone(), listed.lag_ms.map(|ms| ms as f64));
        if let Some(table) = view.tables.get_mut(listed.table.as_str()) {
            table.lag_ms.insert(origin.clone(), lag_ms);
        }
        let worst = view.lag_ms.entry(origin).or_insert(lag_ms);
        *worst = worst.zip(lag_ms).map(|(one, other)| one.max(other));
    }
    status.partitions = Vec::new();
    RegionView { status, ..view }
}
