//! The monitor's Prometheus metrics and the listener that serves them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_admin::types::{TableOutcome, TableResult};
use meridian_client::prometheus::Registry;
use metrics::{Key, counter, gauge, histogram, with_local_recorder};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::workload::record::{CallStatus, Record};

/// Bounds of the latency histogram; a request times out after one second.
const LATENCY_BOUNDS_S: [f64; 10] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0];
/// The maximum number of concurrent connections, and how long each may last.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of tables that have their own series.
const TABLES_MAX: usize = 100;

#[derive(Clone)]
pub(super) struct Metrics(Arc<Registry>);

impl Metrics {
    pub(super) fn new() -> Metrics {
        let metrics = Metrics(Arc::new(Registry::with_bounds(&LATENCY_BOUNDS_S)));
        metrics.add("meridian_monitor_outages_total", 0);
        metrics.add("meridian_monitor_moves_total", 0);
        metrics.add("meridian_monitor_lost_writes_total", 0);
        metrics
    }

    pub(super) fn request(&self, record: &Record) {
        let operation = if record.write().is_some() { "write" } else { "read" };
        with_local_recorder(&*self.0, || {
            // Every outcome has a series from the start, so that `rate()` sees its first increase.
            for (outcome, status) in [
                ("ok", CallStatus::Ok),
                ("failed", CallStatus::Failed),
                ("unknown", CallStatus::Unknown),
            ] {
                counter!("meridian_monitor_requests_total", "operation" => operation, "outcome" => outcome)
                    .increment(u64::from(record.status == status));
            }
            if record.is_served() {
                histogram!("meridian_monitor_request_seconds", "operation" => operation)
                    .record(Duration::from_nanos(record.latency()));
            }
        });
    }

    pub(super) fn add(&self, name: &'static str, count: u64) {
        with_local_recorder(&*self.0, || counter!(name).increment(count));
    }

    pub(super) fn set(&self, name: &'static str, value: f64) {
        with_local_recorder(&*self.0, || gauge!(name).set(value));
    }

    pub(super) fn set_for_region(&self, name: &'static str, region: &str, value: f64) {
        with_local_recorder(&*self.0, || gauge!(name, "region" => region.to_owned()).set(value));
    }

    /// Replaces the series of the application tables. Those with an objective are kept first, and then the slowest.
    pub(super) fn set_tables(&self, mut tables: Vec<TableResult>) {
        tables.retain(|result| result.outcome != TableOutcome::NotMeasured);
        tables.sort_by_key(|result| {
            let slowest_first = std::cmp::Reverse(result.rto_ms.unwrap_or(u64::MAX));
            (result.objective.rto_ms_max.is_none(), slowest_first)
        });
        tables.truncate(TABLES_MAX);
        let kept: BTreeSet<String> = tables.iter().map(|result| result.table.clone()).collect();
        self.0.set_filter(Arc::new(move |key: &Key| {
            key.labels().all(|label| label.key() != "table" || kept.contains(label.value()))
        }));
        self.0.expire();
        with_local_recorder(&*self.0, || {
            for TableResult { table, rto_ms, .. } in tables {
                gauge!("meridian_monitor_table_rto_seconds", "table" => table)
                    .set(rto_ms.map_or(f64::NAN, |ms| ms as f64 / 1000.0));
            }
        });
    }

    /// Serves `/metrics` until the process ends; returns the address that was bound.
    pub(super) async fn serve(&self, address: SocketAddr) -> anyhow::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await;
        let listener =
            listener.with_context(|| format!("cannot listen on {address} (--listen)"))?;
        let bound = listener.local_addr()?;
        tokio::spawn(self.clone().accept(listener));
        Ok(bound)
    }

    async fn accept(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let metrics = self.clone();
            let service = service_fn(move |request| {
                std::future::ready(Ok::<_, !>(metrics.respond(&request)))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(socket), service);
            connections.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, connection));
        }
    }

    fn respond<B>(&self, request: &Request<B>) -> Response<Full<Bytes>> {
        let (status, text) = match request.uri().path() {
            "/metrics" => (StatusCode::OK, self.0.render()),
            _ => (StatusCode::NOT_FOUND, "the metrics are at /metrics\n".to_owned()),
        };
        let mut response = Response::new(Full::from(text));
        *response.status_mut() = status;
        let format = http::HeaderValue::from_static("text/plain; version=0.0.4");
        response.headers_mut().insert(http::header::CONTENT_TYPE, format);
        response
    }
}
