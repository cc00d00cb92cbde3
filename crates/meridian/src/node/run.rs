//! A node in this process: its listeners, its start and its graceful stop.
//!
//! # Invariants
//!
//! - Every listener is bound before the data directory is opened, so a port conflict leaves the data unchanged.
//! - The node transfers its leaderships before the listeners close.
//!
//! Tested by `run/tests.rs` over sockets, with the data in memory and on disk.

mod admin_port;
#[cfg(test)]
mod identity_tests;
mod restart;
#[cfg(test)]
mod tests;

pub use restart::restore_process_name;

use super::kind::Kind;
use super::{dev_directory, dev_triggers};
use crate::console::{Embedded, local_url, print_url};
use crate::node::launch::{self, LaunchedNode};
use crate::output;
use admin_port::{AdminPort, Restart};
use anyhow::Context;
use meridian_api::trace::Attribute;
use meridian_client::open_files::Budget;
use meridian_config::NodeConfig;
use meridian_console::Source;
use meridian_node::Node;
use meridian_server::credentials::{FindKey, IsRegion, Signatures};
use meridian_server::faults::ConfigCheck;
use meridian_server::http::{DynamoEdge, EdgeLimits};
use meridian_server::listener::{HttpServer, ListenLimits};
use meridian_server::process;
use meridian_server::shutdown_notice::ShutdownNotice;
use meridian_server::traces::Sampler;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a stopping node waits for requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for transferring leaderships and persisting data when the node stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that fails within this time after an injected full disk is taken to have failed because of it.
const FULL_DISK_WINDOW: Duration = Duration::from_secs(30);
/// Interval between readiness checks of a `dev` node.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Runs a node until the process receives a stop signal or the node fails. `dev` writes its cluster file in
/// `dev_folder`.
///
/// # Errors
///
/// The node cannot start, or has failed and must be restarted.
pub async fn node(
    config: NodeConfig,
    kind: Kind,
    check_config: Option<ConfigCheck>,
    console: Option<Embedded>,
    dev_folder: Option<&Path>,
) -> anyhow::Result<()> {
    // The admin port may write to the data directory before the node starts.
    launch::check_upgrade(&config)?;
    let region = config.region.clone();
    let handlers = config.destinations.clone();
    let authority =
        config.tls.authority_file.clone().filter(|_| config.tls.for_clients().is_some());
    let admin = Arc::new(AdminPort::open(&config, check_config).await?);
    let mut stop = pin!(process::termination_signal());
    let running = if admin.is_resuming {
        tokio::select! {
            biased;
            signal = &mut stop => {
                tracing::info!(signal = signal?, "stopping the node");
                admin.stop().await;
                return Ok(());
            }
            running = RunningNode::resume(config, kind, &admin) => running?,
        }
    } else {
        RunningNode::launch(config, kind, &admin).await?
    };
    let endpoint = local_url(running.clients.local());
    let admin_url = local_url(admin.local());
    let _published = dev_folder
        .and_then(|folder| dev_directory::publish(folder, &region, &endpoint, &admin_url));
    let source = Source::Node { region, endpoint, admin: admin_url };
    let _console = match console {
        Some(console) => Some(print_url(console.start(source, None).await?)),
        None => None,
    };
    if kind == Kind::Dev {
        // This also installs the signal handlers before a script can react to the `ready` line.
        tokio::select! {
            biased;
            signal = &mut stop => {
                tracing::info!(signal = signal?, "stopping the node");
                running.stop().await;
                return Ok(());
            }
            () = running.ready() => {}
        }
        if let Err(error) = dev_triggers::apply(&running.node, &handlers).await {
            running.stop().await;
            return Err(error);
        }
        let clients = running.clients.local();
        let scheme = if authority.is_some() { "https" } else { "http" };
        if let Some(file) = authority {
            output::print_line(&format!(
                "AWS's SDKs and CLI trust it with AWS_CA_BUNDLE={}",
                file.display()
            ));
        }
        output::print_line(&format!("ready {scheme}://{clients}"));
    }
    let outcome = tokio::select! {
        signal = &mut stop => {
            tracing::info!(signal = signal?, "stopping the node");
            Ok(())
        }
        () = admin.wait_for_crash() => return Err(admin.crash(Restart::AfterCrashFault).await),
        never = dev_triggers::report(&running.node, &handlers), if kind == Kind::Dev => never,
        error = running.failure() => Err(error),
    };
    running.stop().await;
    outcome
}

/// A node and its listeners.
struct RunningNode {
    node: Arc<Node>,
    clients: HttpServer,
    notice: ShutdownNotice,
    admin: Arc<AdminPort>,
}

impl RunningNode {
    /// Serves the admin port immediately, and starts the node when no fault keeps it down.
    async fn resume(
        config: NodeConfig,
        kind: Kind,
        admin: &Arc<AdminPort>,
    ) -> anyhow::Result<Self> {
        admin.serve(&config)?;
        admin.wait_until_up().await;
        tokio::select! {
            running = RunningNode::launch(config, kind, admin) => running,
            () = admin.wait_for_crash() => Err(admin.crash(Restart::AfterCrashFault).await),
        }
    }

    async fn launch(
        mut config: NodeConfig,
        kind: Kind,
        admin: &Arc<AdminPort>,
    ) -> anyhow::Result<Self> {
        let clients = process::bind(config.listen_client).await?;
        let peers = process::bind(config.listen_peer).await?;
        for (local, configured, advertised) in [
            (clients.local_addr()?, config.listen_client, &mut config.advertise_client),
            (admin.local(), config.listen_admin, &mut config.advertise_admin),
            (peers.local_addr()?, config.listen_peer, &mut config.advertise_peer),
        ] {
            // The kernel has chosen the port.
            if configured.port() == 0 {
                *advertised = local.into();
            }
        }
        let launched = Box::pin(launch::start(&config, kind, peers, admin.switch.clone())).await?;
        let LaunchedNode { handler, node } = launched;
        admin.attach(&node);
        let state = node.context.control.watch_global();
        let is_region: IsRegion = Arc::new(move |name| state.borrow().regions().contains_key(name));
        let find_key: FindKey = {
            let node = Arc::clone(&node);
            Arc::new(move |id| node.identities.access_key(id))
        };
        let file_credentials = config.credentials.take();
        let signatures = config
            .require_access_keys
            .then(|| Signatures::new(file_credentials, find_key, &config.region, is_region));
        let slow_request =
            (config.slow_request_ms > 0).then(|| Duration::from_millis(config.slow_request_ms));
        let resource = [
            ("service.name", "meridian-node".to_owned()),
            ("service.instance.id", config.node_id.to_string()),
            ("cloud.region", config.region.clone()),
        ];
        let resource = resource.map(|(key, text)| (key, Attribute::Text(text))).into();
        let limits = EdgeLimits { slow_request, ..EdgeLimits::default() };
        let edge = DynamoEdge::new(&config.region, handler, limits)
            .with_signatures(signatures)
            .with_sampler(config.traces.as_ref().map(|traces| Sampler::start(traces, resource)))
            .with_audit(admin.audit.clone());
        let notice = edge.shutdown_notice();
        let limits = ListenLimits::for_clients(Budget::current().clients);
        let tls = &config.tls;
        let mut clients = edge
            .serve(clients, tls.for_clients(), admin.switch.clone(), limits)
            .context("cannot start the client listener")?;
        clients.report_exhaustion(node.context.exhausted_resource.clone());
        admin.serve(&config)?;
        tracing::info!(
            node = config.node_id,
            region = config.region,
            clients = %clients.local(),
            admin = %admin.local(),
            "node listens"
        );
        Ok(RunningNode { node, clients, notice, admin: Arc::clone(admin) })
    }

    /// Waits until the node fails. If an injected full disk is the cause, the process restarts itself,
    /// because it may have no supervisor.
    async fn failure(&self) -> anyhow::Error {
        let error = self.node.await_fatal_error().await;
        if self.admin.faults.had_full_disk(FULL_DISK_WINDOW) {
            tracing::warn!(why = %error, "the node failed under an injected full disk, and restarts when that ends");
            return self.admin.crash(Restart::AfterFullDisk).await;
        }
        tracing::error!(why = %error, "the node stops and must be restarted");
        anyhow::anyhow!("{error}; start the node again")
    }

    async fn ready(&self) {
        while self.node.ready().is_err() {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    async fn stop(self) {
        // An active blackhole would keep every connection open indefinitely.
        self.admin.switch.set(false);
        match tokio::time::timeout(HAND_OVER_TIMEOUT, self.node.hand_over()).await {
            Ok(still_led) if still_led.is_empty() => {}
            still_led => {
                let still_led = still_led.unwrap_or_default();
                let first = still_led.first().map(|group| self.node.context.describe_group(*group));
                tracing::warn!(
                    groups = still_led.len(),
                    first,
                    "leadership transfer timed out; continuing the shutdown"
                );
            }
        }
        self.notice.announce().await;
        self.clients.stop(DRAIN_TIMEOUT).await;
        if tokio::time::timeout(HAND_OVER_TIMEOUT, self.node.stop()).await.is_err() {
            tracing::warn!("shutdown timed out");
        }
        self.admin.stop().await;
    }
}
