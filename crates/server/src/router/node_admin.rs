//! The admin listener of a node, as a router calls it.

use super::Shared;
use crate::admin::{Action, action};
use crate::config::Address;
use crate::router::simulation::Environment;
use http::{Method, StatusCode, Uri};
use meridian_admin::ErrorCode;
use meridian_admin::client::{AdminClient, CallError};
use meridian_client::tls::Trust;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Calls over TLS where that is configured, and without it where it is optional and the node does not support it.
pub(super) struct NodeAdmin {
    encrypted: Option<AdminClient>,
    plain: Option<AdminClient>,
    /// Replaces both clients.
    simulated: Option<Simulated>,
}

impl NodeAdmin {
    pub(super) fn new(shared: &Shared, address: &Address, timeout: Duration) -> Self {
        if let Some(environment) = shared.simulation.clone() {
            let simulated = Some(Simulated { environment, address: address.clone(), timeout });
            return NodeAdmin { encrypted: None, plain: None, simulated };
        }
        let config = &shared.config;
        let client = |url: &str| AdminClient::new(url, config.cluster_secret.clone(), timeout);
        let encryption = config.tls.for_nodes();
        let trust = encryption.as_ref().and_then(|encryption| Trust::of_nodes(&encryption.tls));
        let encrypted = trust.map(|trust| client(&format!("https://{address}")).trusting(trust));
        let is_required = encrypted.is_some() && encryption.is_some_and(|e| e.is_required);
        NodeAdmin {
            encrypted,
            plain: (!is_required).then(|| client(address.as_str())),
            simulated: None,
        }
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, CallError> {
        self.call(path, None).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, CallError> {
        self.call(path, Some(body)).await
    }

    async fn call(&self, path: &str, body: Option<&Value>) -> Result<Value, CallError> {
        if let Some(simulated) = &self.simulated {
            return simulated.call(path, body).await;
        }
        let mut unreachable = None;
        for client in self.clients() {
            let result = match body {
                Some(body) => client.post(path, body).await,
                None => client.get(path).await,
            };
            match result {
                Err(error @ CallError::Unreachable { .. }) => unreachable = Some(error),
                ended => return ended,
            }
        }
        Err(unreachable.expect("there is a plain client wherever there is no encrypted one"))
    }

    pub(super) async fn is_ready(&self) -> bool {
        if let Some(Simulated { environment, address, timeout: time }) = &self.simulated {
            return timeout(*time, environment.is_ready(address.as_str())).await == Ok(true);
        }
        for client in self.clients() {
            if client.answers("/health/ready").await {
                return true;
            }
        }
        false
    }

    fn clients(&self) -> impl Iterator<Item = &AdminClient> {
        self.encrypted.iter().chain(&self.plain)
    }
}

struct Simulated {
    environment: Arc<dyn Environment>,
    address: Address,
    timeout: Duration,
}

impl Simulated {
    async fn call(&self, path: &str, body: Option<&Value>) -> Result<Value, CallError> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let uri: Uri = path.parse().expect("the router's paths are valid");
        let Ok(Action::Call(call)) = action(&method, &uri, body.unwrap_or(&Value::Null)) else {
            unreachable!("nodes have no route {method} {path}");
        };
        let (address, time) = (self.address.to_string(), self.timeout);
        match timeout(time, self.environment.call(self.address.as_str(), call)).await {
            Ok(Ok(result)) => result.map_err(|error| CallError::Refused {
                status: StatusCode::CONFLICT.as_u16(),
                code: ErrorCode::default(),
                text: error.to_string(),
                cluster_id: None,
            }),
            Ok(Err(_)) => Err(CallError::Broken { address }),
            Err(_) => Err(CallError::TimedOut { address, time }),
        }
    }
}
