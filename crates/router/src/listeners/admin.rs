//! The router's admin API.

use crate::Shared;
use crate::nodes::node::Node;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use meridian_admin::Body;
use meridian_admin::types::{
    RegionState, ReturnRequest, RoutedNode, RoutedRegion, RouterStatus, TrafficMove, Verdict,
};
use meridian_client::tls::TlsMode;
use meridian_server::admin::{Guard, error, read_json, unknown_route_response};
use meridian_server::listener::{Caller, ConnectionAuth, HttpHandler, HttpResponse};
use meridian_server::metering::MetricsPage;
use meridian_server::responses::{answer, is_health_check, json, text};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Handles the requests of a router's admin listener.
pub(crate) struct RouterAdmin {
    shared: Arc<Shared>,
    guard: Guard,
    metrics: MetricsPage,
    /// What the client listeners have run out of.
    exhausted: watch::Receiver<Option<&'static str>>,
}

impl RouterAdmin {
    pub(crate) fn new(
        shared: Arc<Shared>,
        guard: Guard,
        metrics: MetricsPage,
        exhausted: watch::Receiver<Option<&'static str>>,
    ) -> Self {
        RouterAdmin { shared, guard, metrics, exhausted }
    }

    fn ready(&self) -> HttpResponse {
        match self.shared.readiness() {
            Ok(()) => text(StatusCode::OK, "ready"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
        }
    }

    fn status(&self) -> RouterStatus {
        let mut status = self.selector_status();
        status.client_port = Some(self.shared.config.listen.port());
        status.leave_after_ms = Some(self.shared.config.leave_after.as_millis() as u64);
        status.leave_refused_after_ms = Some(self.shared.config.leave_refused_after_ms());
        status.nodes = self.shared.nodes().iter().map(|node| self.node_status(node)).collect();
        let exhausted = *self.exhausted.borrow();
        status.exhausted_resource = exhausted.map(str::to_owned);
        self.add_tables(&mut status);
        let paths = self.shared.paths.lock().unwrap_or_else(PoisonError::into_inner);
        for (region, path) in status.regions.iter_mut().zip(paths.iter()) {
            region.slow_path = path.is_slow();
            region.round_trip_ms = path.round_trip.map(milliseconds);
        }
        status
    }

    /// The part of the status that the region selector knows.
    fn selector_status(&self) -> RouterStatus {
        let config = &self.shared.config;
        let selector = self.shared.selector();
        let now = self.shared.uptime();
        let name = |region: usize| self.shared.name(region).to_owned();
        let age_ms = |time: Duration| now.saturating_sub(time).as_millis() as u64;
        let moves = selector.moves().map(|(step, time)| TrafficMove {
            from: name(step.from),
            to: name(step.to),
            reason: step.reason.name(),
            last_resort: step.is_last_resort,
            age_ms: age_ms(time),
        });
        let mut status = RouterStatus {
            region: name(selector.current()),
            group: (0..config.regions.len()).map(name).collect(),
            follow_routers: config.follow_routers,
            leave_degraded: config.leave_degraded,
            holding: selector.hold_source_region(now).is_some(),
            fencing_tokens: selector.tokens().to_string(),
            declined_returns: selector.declined_returns(),
            moves: moves.collect(),
            failover_order: Some(selector.failover_order(now).into_iter().map(name).collect()),
            ..RouterStatus::default()
        };
        for region in 0..config.regions.len() {
            let summary = selector.summary(region, now);
            let record = summary.record.as_ref();
            status.regions.push(RoutedRegion {
                name: name(region),
                current: region == selector.current(),
                healthy: summary.is_healthy,
                abandoned: summary.is_abandoned,
                degraded: summary.is_degraded,
                currency: Some(summary.currency.into()),
                notice: summary.is_under_notice,
                state: record.map(|it| RegionState::from(it.status.name().to_owned())),
                epoch: record.map(|it| it.epoch),
                silent_ms: summary.last_response.map(age_ms),
                leave_after_ms: Some(summary.tolerated_silence.as_millis() as u64),
                ..RoutedRegion::default()
            });
            status.notices.extend(summary.notice);
        }
        status
    }

    fn add_tables(&self, status: &mut RouterStatus) {
        let healthy = (0..status.regions.len()).filter(|index| status.regions[*index].healthy);
        let healthy = Vec::from_iter(healthy);
        let tables = self.shared.tables();
        for (index, region) in status.regions.iter_mut().enumerate() {
            region.knows_tables = Some(tables.is_listed(index));
            if !region.healthy && healthy.iter().all(|other| tables.is_listed(*other)) {
                region.unreachable_tables = tables.tables_missing_from(index, &healthy);
            }
        }
    }

    fn node_status(&self, node: &Node) -> RoutedNode {
        let required = self.shared.config.tls.nodes == TlsMode::Required;
        let scheme = if required { "https" } else { "http" };
        let path = node.path();
        RoutedNode {
            endpoint: format!("{scheme}://{}", node.address),
            region: self.shared.name(node.region).to_owned(),
            healthy: node.is_healthy(),
            ejected: node.is_ejected(),
            verdict: path.verdict.map(Verdict::from),
            slow_path: path.is_slow(),
            round_trip_ms: path.round_trip().map(milliseconds),
        }
    }

    /// The metrics, with the state of each region as of now.
    fn metrics(&self) -> String {
        let status = self.status();
        for (position, region) in status.regions.iter().enumerate() {
            let labels = [("region", region.name.clone())];
            for (metric, is_set) in [
                ("meridian_router_region_current", region.current),
                ("meridian_router_region_healthy", region.healthy),
                ("meridian_router_region_abandoned", region.abandoned),
                ("meridian_router_region_degraded", region.degraded),
                ("meridian_router_region_slow_path", region.slow_path),
            ] {
                metrics::gauge!(metric, &labels).set(f64::from(is_set));
            }
            let nodes = status.nodes.iter().filter(|node| node.region == region.name);
            let ejected = nodes.filter(|node| node.ejected).count();
            metrics::gauge!("meridian_router_nodes_ejected", &labels).set(ejected as f64);
            metrics::gauge!("meridian_router_region_position", &labels).set(position as f64);
        }
        metrics::gauge!("meridian_router_tables_interrupted")
            .set(self.shared.interrupted_tables() as f64);
        self.metrics.render()
    }

    async fn readmit(&self, request: Request<Incoming>) -> HttpResponse {
        let body = match read_json(request.into_body()).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        let region = match ReturnRequest::from_json(&body) {
            Ok(request) => request.region,
            Err(invalid) => return error(StatusCode::BAD_REQUEST, &invalid.to_string()),
        };
        if !self.shared.readmit(&region) {
            return error(StatusCode::NOT_FOUND, &format!("no region {region}"));
        }
        json(StatusCode::OK, &self.status().to_json())
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

impl HttpHandler for RouterAdmin {
    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let path = request.uri().path().to_owned();
        let is_check = is_health_check(request.method(), request.headers());
        match (request.method(), path.as_str()) {
            (_, "/health/live") if is_check => text(StatusCode::OK, "live"),
            (_, "/health/ready") if is_check => self.ready(),
            (&Method::GET, "/metrics") => {
                answer(StatusCode::OK, MetricsPage::CONTENT_TYPE, self.metrics())
            }
            (method, path) => {
                if let Err(refusal) = self.guard.admit(&request, caller, connection_auth) {
                    return refusal.response();
                }
                match (method, path) {
                    (&Method::GET, "/admin/router/status") => {
                        json(StatusCode::OK, &self.status().to_json())
                    }
                    (&Method::GET, "/admin/router/traffic") => {
                        json(StatusCode::OK, &self.shared.traffic_with_stalls().to_json())
                    }
                    (&Method::GET, "/admin/config") => {
                        json(StatusCode::OK, &self.shared.config.redacted())
                    }
                    (&Method::POST, "/admin/router/return") => self.readmit(request).await,
                    _ => unknown_route_response(),
                }
            }
        }
    }

    fn panic_response(&self) -> HttpResponse {
        error(StatusCode::INTERNAL_SERVER_ERROR, "the admin call panicked; see the log")
    }

    fn tls_required_response(&self, text: &'static str) -> HttpResponse {
        error(StatusCode::BAD_REQUEST, text)
    }
}
