//! The admin listener of a node, as a router calls it.

use crate::config::{Address, RouterConfig};
use meridian_admin::client::{AdminClient, CallError};
use meridian_client::tls::Trust;
use serde_json::Value;
use std::time::Duration;

/// Calls over TLS where that is configured, and without it where it is optional and the node does not support it.
pub(super) struct NodeAdmin {
    encrypted: Option<AdminClient>,
    plain: Option<AdminClient>,
}

impl NodeAdmin {
    pub(super) fn new(config: &RouterConfig, address: &Address, timeout: Duration) -> Self {
        let client = |url: &str| AdminClient::new(url, config.cluster_secret.clone(), timeout);
        let encryption = config.tls.for_nodes();
        let trust = encryption.as_ref().and_then(|encryption| Trust::of_nodes(&encryption.tls));
        let encrypted = trust.map(|trust| client(&format!("https://{address}")).trusting(trust));
        let is_required = encrypted.is_some() && encryption.is_some_and(|e| e.is_required);
        NodeAdmin { encrypted, plain: (!is_required).then(|| client(address.as_str())) }
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, CallError> {
        self.call(path, None).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, CallError> {
        self.call(path, Some(body)).await
    }

    async fn call(&self, path: &str, body: Option<&Value>) -> Result<Value, CallError> {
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
