//! The client that sends the monitor's load, and the renewal of its connections.
//!
//! An open connection follows no change in DNS or in a TCP load balancer. Unlike a drill, the monitor does not let
//! connections expire: over a long path, it would report the simultaneous handshakes as an outage.
//!
//! Tested by `tests/operations/drills/test_monitor_balanced.py`.

use std::sync::Arc;

use futures_util::future::join_all;
use meridian_client::dynamo::{CALL_TIMEOUT, Client, Operation};
use tokio::sync::watch;
use tokio::time::sleep;

use super::clients::{Clients, probe_request};
use crate::cluster::ingress::CONNECTION_AGE_MAX;

/// The number of connections that a client opens before it takes over the load.
const READY_CONNECTIONS: usize = 4;

#[derive(Clone)]
pub(super) struct Connections(watch::Sender<Arc<Client>>);

impl Connections {
    pub(super) fn new(client: Client) -> Connections {
        Connections(watch::Sender::new(Arc::new(client)))
    }

    pub(super) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.0.borrow())
    }

    /// Periodically moves the whole load to new connections.
    pub(super) async fn keep_renewing(self, clients: Clients, table: String) {
        let get = probe_request(&table);
        loop {
            sleep(CONNECTION_AGE_MAX).await;
            let client =
                clients.of_ingress(CALL_TIMEOUT).expect("the same URL was valid at startup");
            // If new connections fail, so do applications. The client therefore takes over whatever the outcomes are.
            join_all((0..READY_CONNECTIONS).map(|_| client.call(Operation::GetItem, &get))).await;
            self.0.send_replace(Arc::new(client));
        }
    }
}
