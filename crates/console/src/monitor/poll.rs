//! One poll of a node, a region or a router.
//!
//! Tested by `tests/console`.

use super::rates::Requests;
use super::snapshot::{NodeView, Observed, Partition, RegionView, RouterView, Snapshot};
use super::traffic::{Traffic, TrafficSum};
use crate::access::credentials::Credentials;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Method;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::health::{replicas, replication, routers};
use meridian_admin::metrics::series;
use meridian_admin::types::{
    ClusterStatus, Consistency, Lags, Operations, PartitionState, Readiness, Regions, Tables,
};
use meridian_admin::{Body, readiness};
use std::time::Duration;

/// A node or router that takes longer is unreachable.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Readings that are further apart yield no rate, because an average would hide what happened in between.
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

/// Requests a route that needs no credentials, and returns whether it succeeded and its body.
async fn get_public_route(client: &AdminClient, path: &str) -> Result<(bool, String), Failure> {
    let response = client.call(Method::GET, path, Bytes::new(), TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    Ok((response.status().is_success(), String::from_utf8_lossy(response.body()).into_owned()))
}

async fn metrics(client: &AdminClient) -> Result<String, Failure> {
    let (is_success, page) = get_public_route(client, "/metrics").await?;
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
        get_public_route(client, "/health/ready"),
        get_optional_route(client, calls::faults(), is_signed),
        get_optional_route(client, calls::tasks(), is_signed),
    )?;
    let gauge = |name| series(&page, name).next().map(|sample| sample.value);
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

/// Returns `None` if the node is down because of an injected fault, or refuses the credentials.
/// Such a node still counts as reachable.
async fn get_optional_route<R: Body>(
    client: &AdminClient,
    call: Call<R>,
    is_signed: bool,
) -> Result<Option<R>, Failure> {
    if !is_signed {
        return Ok(None);
    }
    match client.send(&call).await {
        Err(CallError::Refused { status: 401 | 403 | 503, .. }) => Ok(None),
        other => Ok(Some(other?)),
    }
}

/// The metrics need no credentials. The whole status is requested only with a `signed` client.
pub async fn router(
    client: &AdminClient,
    signed: Option<&AdminClient>,
    previous: &Observed<RouterView>,
) -> Result<RouterView, Failure> {
    let page = metrics(client).await?;
    let counters = Requests::of_router(&page);
    let rates = rates(&counters, previous, |view| &view.counters);
    let moves = series(&page, "meridian_router_moves_total").next().map(|sample| sample.value);
    let mut status = None;
    if let Some(signed) = signed {
        status = get_optional_route(signed, calls::router_status(), true).await?;
    }
    let is_partial = status.is_none();
    let status = status.or_else(|| routers::status_from_metrics(&page));
    Ok(RouterView { status, is_partial, moves, counters, rates })
}

/// Assesses the tables and predicts their outlooks.
pub async fn assessments(
    credentials: &Credentials,
    snapshot: &Snapshot,
) -> Result<Readiness, Failure> {
    let evidence = evidence(credentials, snapshot).await?;
    let assessed = tokio::task::spawn_blocking(move || readiness::predict(&evidence));
    assessed.await.map_err(|error| error.to_string().into())
}

/// Asks the nodes for the evidence of a prediction, and adds the routers' statuses that `snapshot` already has.
pub async fn evidence(
    credentials: &Credentials,
    snapshot: &Snapshot,
) -> Result<readiness::Evidence, Failure> {
    let nodes = snapshot.responding_clients(credentials, readiness::TIMEOUT);
    let gathered =
        readiness::gather_for_prediction(readiness::Sources { nodes, routers: Vec::new() });
    let mut evidence = gathered.await.map_err(|error| match error.downcast::<CallError>() {
        Ok(error) => Failure::from(error),
        Err(error) => Failure::from(format!("{error:#}")),
    })?;
    for check in snapshot.router_checks() {
        match check.status {
            Ok(status) => evidence.routers.push((check.admin, status)),
            Err(_) => evidence.unchecked_routers.push(check.admin),
        }
    }
    Ok(evidence)
}

/// Queries the nodes at these admin URLs in turn.
pub async fn operations(credentials: &Credentials, urls: &[String]) -> Result<Operations, Failure> {
    let mut failure = Failure::from("no node is ready".to_owned());
    for url in urls {
        let client = credentials.admin(url);
        let call = calls::operations();
        let response = client.send(&call).await;
        match response {
            Ok(operations) => return Ok(operations),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Queries all nodes at these admin URLs, and omits those that do not respond.
pub async fn traffic(credentials: &Credentials, urls: &[String]) -> Result<Traffic, Failure> {
    let clients: Vec<_> = urls.iter().map(|url| credentials.admin(url)).collect();
    let call = calls::top();
    let mut sum = TrafficSum::default();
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

/// Queries the nodes at these admin URLs in turn.
pub async fn region(credentials: &Credentials, urls: &[String]) -> Result<RegionView, Failure> {
    let mut failure = Failure::from("no node is ready".to_owned());
    for url in urls {
        let client = credentials.admin(url);
        let status = calls::status();
        let tables = calls::tables();
        let lag = calls::lag();
        let regions = async { client.send(&calls::regions()).await };
        match tokio::try_join!(
            client.send(&status),
            client.send(&tables),
            client.send(&lag),
            regions
        ) {
            Ok((status, tables, lag, regions)) => {
                // With thousands of tables this takes long enough to delay pages.
                let summarized = tokio::task::spawn_blocking(move || {
                    region_view(status, &tables, &lag, regions)
                });
                return summarized.await.map_err(|error| error.to_string().into());
            }
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

fn region_view(
    mut status: ClusterStatus,
    tables: &Tables,
    lag: &Lags,
    regions: Regions,
) -> RegionView {
    let mut view = RegionView { region_records: regions.regions, ..RegionView::default() };
    replicas::find(&status, &mut view.findings);
    for listed in tables.tables.iter().filter(|listed| !listed.is_witness) {
        let table = view.tables.entry(listed.name.clone()).or_default();
        table.id = listed.id;
        table.status = listed.status.to_string();
        table.is_strong = listed.consistency == Consistency::Strong;
        table.is_changing_regions = listed.is_changing_regions;
        table.rpo_limit_ms = listed.rpo_limit_ms.map(|ms| ms as f64);
        table.replicas = listed.replicas.iter().map(|replica| replica.region.clone()).collect();
    }
    for route in regions.table_routes {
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
        table.partitions.sort_by(|left, right| left.start.cmp(&right.start));
    }
    view.notable_lags =
        lag.lag.iter().filter(|entry| replication::is_notable(entry)).cloned().collect();
    for listed in &lag.lag {
        let origin = listed.origin.clone();
        let lag_ms = listed.lag_ms.map(|ms| ms as f64);
        if let Some(table) = view.tables.get_mut(listed.table.as_str()) {
            table.lag_ms.insert(origin.clone(), lag_ms);
        }
        let worst = view.lag_ms.entry(origin).or_insert(lag_ms);
        *worst = worst.zip(lag_ms).map(|(left, right)| left.max(right));
    }
    status.partitions = Vec::new();
    RegionView { status, ..view }
}
