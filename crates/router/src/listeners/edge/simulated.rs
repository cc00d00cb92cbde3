//! A router without listeners, whose network and state file are those of a [simulation](crate::simulation).

use super::RouterEdge;
use crate::Shared;
use crate::simulation::{
    CALLER, Environment, Request, Response, authenticated_connection, collect,
};
use http::{HeaderValue, Method};
use http_body_util::Full;
use meridian_config::RouterConfig;
use meridian_routing::region_selector::RegionSelector;
use meridian_runtime::{self as rt, Process};
use meridian_server::http::TARGET;
use meridian_server::listener::ConnectionAuth;
use meridian_wire::Operation;
use std::sync::Arc;
use std::time::Duration;

pub struct SimulatedRouter {
    edge: RouterEdge,
    connection_auth: ConnectionAuth,
}

impl SimulatedRouter {
    /// Starts the router's tasks, which end with `process`.
    pub fn start(
        config: RouterConfig,
        environment: Arc<dyn Environment>,
        process: Process,
    ) -> Self {
        let shared = Arc::new(Shared::with_environment(config, Some(environment)));
        for task in shared.tasks() {
            rt::spawn_in(process, task);
        }
        SimulatedRouter {
            edge: RouterEdge::new(shared),
            connection_auth: authenticated_connection(),
        }
    }

    /// Serves a request of the global listener. The request's headers are forwarded to the nodes.
    pub async fn respond(&self, operation: Operation, mut request: Request) -> Response {
        let target = HeaderValue::try_from(operation.target()).expect("a target is ASCII");
        request.headers_mut().insert(TARGET.clone(), target);
        *request.method_mut() = Method::POST;
        collect(
            self.edge.handle(request.map(Full::new), CALLER, &self.connection_auth, false).await,
        )
        .await
    }

    /// Reads the selector, at the router's present time.
    pub fn inspect<T>(&self, read: impl FnOnce(&RegionSelector, Duration) -> T) -> T {
        read(&self.edge.shared.selector(), self.edge.shared.uptime())
    }

    /// The equivalent of `GET /health/ready`.
    pub fn is_ready(&self) -> bool {
        self.edge.shared.readiness().is_ok()
    }

    /// The equivalent of `POST /admin/router/return`.
    pub fn readmit(&self, region: &str) {
        self.edge.shared.readmit(region);
    }
}
