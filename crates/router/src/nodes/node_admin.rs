//! The router's client for the admin listener of a node.

use crate::Shared;
use crate::simulation::Environment;
use http::{Method, StatusCode, Uri};
use meridian_admin::ErrorCode;
use meridian_admin::calls::RawCall;
use meridian_admin::client::{AdminClient, CallError};
use meridian_client::tls::Trust;
use meridian_config::Address;
use meridian_server::admin::{Action, action};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Calls over TLS if that is configured, and falls back to plaintext if TLS is optional and the node does not support
/// it.
pub(crate) struct NodeAdmin {
    encrypted: Option<AdminClient>,
    plain: Option<AdminClient>,
    /// In a simulation, this replaces both clients.
    simulated: Option<Simulated>,
}

impl NodeAdmin {
    pub(crate) fn new(shared: &Shared, address: &Address, timeout: Duration) -> Self {
        if let Some(environment) = shared.simulation.clone() {
            let simulated = Some(Simulated { environment, address: address.clone(), timeout });
            return NodeAdmin { encrypted: None, plain: None, simulated };
        }
        let config = &shared.config;
        let client = |url: &str| AdminClient::new(url, config.cluster_secret.clone(), timeout);
        let encryption = config.tls.for_nodes();
        let trust = encryption.as_ref().and_then(|encryption| Trust::of_nodes(&encryption.tls));
        let encrypted = trust.map(|trust| client(&format!("https://{address}")).with_trust(trust));
        let is_required = encrypted.is_some() && encryption.is_some_and(|e| e.is_required);
        NodeAdmin {
            encrypted,
            plain: (!is_required).then(|| client(address.as_str())),
            simulated: None,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value, CallError> {
        self.call(path, None).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<Value, CallError> {
        self.call(path, Some(body)).await
    }

    pub(crate) async fn send(&self, request: &RawCall) -> Result<Value, CallError> {
        self.call(&request.path, request.body.as_ref()).await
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
                result => return result,
            }
        }
        Err(unreachable.expect("there is a plain client wherever there is no encrypted one"))
    }

    pub(crate) async fn is_ready(&self) -> bool {
        if let Some(Simulated { environment, address, timeout: time }) = &self.simulated {
            return timeout(*time, environment.is_ready(address.as_str())).await == Ok(true);
        }
        for client in self.clients() {
            if client.get_succeeds("/health/ready").await {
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
        let address = self.address.to_string();
        let time = self.timeout;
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
