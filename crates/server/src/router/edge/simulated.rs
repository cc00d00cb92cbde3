//! A router without listeners, whose network and state file are those of a [simulation](crate::router::simulation).

use super::RouterEdge;
use crate::config::RouterConfig;
use crate::http::TARGET;
use crate::listener::Standing;
use crate::router::Shared;
use crate::router::region_selector::RegionSelector;
use crate::router::simulation::{
    CALLER, Environment, Request, Response, collect, known_connection,
};
use http::{HeaderValue, Method};
use http_body_util::Full;
use meridian_runtime::{self as rt, Process};
use meridian_wire::Operation;
use std::sync::Arc;
use std::time::Duration;

pub struct SimulatedRouter {
    edge: RouterEdge,
    standing: Standing,
}

impl SimulatedRouter {
    /// Starts the router's tasks, which end with `process`.
    pub fn start(
        config: RouterConfig,
        environment: Arc<dyn Environment>,
        process: Process,
    ) -> Self {
        let shared = Arc::new(Shared::within(config, Some(environment)));
        for task in shared.tasks() {
            rt::spawn_in(process, task);
        }
        SimulatedRouter { edge: RouterEdge::new(shared), standing: known_connection() }
    }

    /// Serves a request of the global listener. The nodes get its headers too.
    pub async fn respond(&self, operation: Operation, mut request: Request) -> Response {
        let target = HeaderValue::try_from(operation.target()).expect("a target is ASCII");
        request.headers_mut().insert(TARGET.clone(), target);
        *request.method_mut() = Method::POST;
        collect(self.edge.pass_on(request.map(Full::new), CALLER, &self.standing, false).await)
            .await
    }

    /// Reads the selector, at the router's present time.
    pub fn inspect<T>(&self, read: impl FnOnce(&RegionSelector, Duration) -> T) -> T {
        read(&self.edge.shared.choice(), self.edge.shared.since_begin())
    }

    /// As `GET /health/ready`.
    pub fn is_ready(&self) -> bool {
        self.edge.shared.readiness().is_ok()
    }

    /// As `POST /admin/router/return`.
    pub fn readmit(&self, region: &str) {
        self.edge.shared.readmit(region);
    }
}
