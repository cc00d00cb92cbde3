//! The router's admin API.

use super::{Shared, slow_nodes};
use crate::admin::{Guard, error, read_json, unknown_route};
use crate::answers::{answer, json, text};
use crate::listener::{Answer, Caller, HttpResponse, Standing};
use crate::metering::MetricsPage;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use meridian_client::tls::TlsMode;
use serde_json::{Value, json};
use std::sync::Arc;

/// The admin answers of a router.
pub(super) struct RouterAdmin {
    shared: Arc<Shared>,
    guard: Guard,
    metrics: MetricsPage,
}

impl RouterAdmin {
    pub(super) fn new(shared: Arc<Shared>, guard: Guard, metrics: MetricsPage) -> Self {
        RouterAdmin { shared, guard, metrics }
    }

    fn ready(&self) -> HttpResponse {
        let region = self.shared.course.borrow().region;
        match self.shared.pick(region, &[]) {
            Some(_) => text(StatusCode::OK, "ready"),
            None => text(StatusCode::SERVICE_UNAVAILABLE, "no node answers"),
        }
    }

    fn status(&self) -> Value {
        let mut status = self.shared.choice().status(self.shared.since_begin());
        let known = self.shared.nodes();
        let required = self.shared.config.tls.nodes == TlsMode::Required;
        let scheme = if required { "https" } else { "http" };
        let nodes = known.iter().map(|node| {
            let region = self.shared.config.regions.get(node.region).map(|r| r.name.as_str());
            let mut entry = json!({
                "endpoint": format!("{scheme}://{}", node.address),
                "region": region,
                "healthy": node.is_healthy(),
            });
            slow_nodes::describe_node(node, &mut entry);
            entry
        });
        slow_nodes::describe_regions(&self.shared, &mut status["regions"]);
        status["leave_after_ms"] = json!(self.shared.config.leave_after.as_millis() as u64);
        status["leave_refused_after_ms"] = json!(self.shared.config.leave_refused_after_ms());
        status["nodes"] = nodes.collect();
        status
    }

    /// The metrics, with the state of each region as of now.
    fn metrics(&self) -> String {
        let status = self.status();
        let list = |member: &str| status[member].as_array().into_iter().flatten();
        for (position, region) in list("regions").enumerate() {
            let labels = [("region", region["name"].as_str().unwrap_or_default().to_owned())];
            for (metric, field) in [
                ("meridian_router_region_current", "current"),
                ("meridian_router_region_healthy", "healthy"),
                ("meridian_router_region_abandoned", "abandoned"),
                ("meridian_router_region_degraded", "degraded"),
                ("meridian_router_region_slow_path", "slow_path"),
            ] {
                metrics::gauge!(metric, &labels).set(f64::from(region[field] == true));
            }
            let nodes = list("nodes").filter(|node| node["region"] == region["name"]);
            let ejected = nodes.filter(|node| node["ejected"] == true).count();
            metrics::gauge!("meridian_router_nodes_ejected", &labels).set(ejected as f64);
            metrics::gauge!("meridian_router_region_position", &labels).set(position as f64);
        }
        self.metrics.render()
    }

    async fn readmit(&self, request: Request<Incoming>) -> HttpResponse {
        let body = match read_json(request.into_body()).await {
            Ok(body) => body,
            Err(refusal) => return refusal,
        };
        let Some(region) = body.get("region").and_then(Value::as_str) else {
            return error(StatusCode::BAD_REQUEST, "`region` is needed");
        };
        if !self.shared.choice().readmit(region) {
            return error(StatusCode::NOT_FOUND, &format!("no region {region}"));
        }
        tracing::info!(region, "region may take traffic again");
        self.shared.announce();
        json(StatusCode::OK, &self.status())
    }
}

impl Answer for RouterAdmin {
    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        standing: &Standing,
    ) -> HttpResponse {
        let path = request.uri().path().to_owned();
        match (request.method(), path.as_str()) {
            (&Method::GET, "/health/live") => text(StatusCode::OK, "live"),
            (&Method::GET, "/health/ready") => self.ready(),
            (&Method::GET, "/metrics") => {
                answer(StatusCode::OK, MetricsPage::CONTENT_TYPE, self.metrics())
            }
            (method, path) => {
                if let Err(refusal) = self.guard.admit(&request, caller, standing) {
                    return refusal.response();
                }
                match (method, path) {
                    (&Method::GET, "/admin/router/status") => json(StatusCode::OK, &self.status()),
                    (&Method::GET, "/admin/config") => {
                        json(StatusCode::OK, &self.shared.config.redacted())
                    }
                    (&Method::POST, "/admin/router/return") => self.readmit(request).await,
                    _ => unknown_route(),
                }
            }
        }
    }

    fn panicked(&self) -> HttpResponse {
        error(StatusCode::INTERNAL_SERVER_ERROR, "the admin call panicked; see the log")
    }

    fn needs_tls(&self, text: &'static str) -> HttpResponse {
        error(StatusCode::BAD_REQUEST, text)
    }
}
