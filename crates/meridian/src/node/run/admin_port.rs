//! The admin listener and the fault registry: the part of a process that also runs while its node is crashed.
//!
//! # Invariants
//!
//! - The blackhole switch never applies to this listener, because no request could then end a blackhole.
//! - Without faults to restore, the listener serves only after the node has started.
//!
//! Tested by `tests/faults.rs`.

use super::restart::{self, Handover};
use crate::node::launch;
use anyhow::Context;
use async_trait::async_trait;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::fault::{ActiveFault, Fault, FaultKind, Location, Member};
use meridian_api::identities::KnownKey;
use meridian_config::{EngineChoice, NodeConfig};
use meridian_node::{KnownKeys, Node};
use meridian_server::admin::{AdminHandler, Guard};
use meridian_server::audit::AuditLog;
use meridian_server::credentials::Signatures;
use meridian_server::faults::{ConfigCheck, FaultHost, FaultOptions, Faults};
use meridian_server::listener::{HttpServer, ListenLimits};
use meridian_server::metering::MetricsPage;
use meridian_server::{certificate_watch, process};
use meridian_transport::Switch;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Longest wait before a crash, first for admin requests in flight and then for the audit log.
const CRASH_GRACE: Duration = Duration::from_millis(25);
/// Longest wait for the last lines of the audit log when the process ends.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct AdminPort {
    pub switch: Switch,
    pub audit: Option<AuditLog>,
    pub faults: Arc<Faults>,
    /// Whether the process starts with faults, or after a crash.
    pub is_resuming: bool,
    local: SocketAddr,
    metrics: MetricsPage,
    backend: Arc<Backend>,
    listener: Mutex<Listener>,
    /// The background tasks, which are aborted when this set is dropped.
    _tasks: JoinSet<()>,
}

/// When the node starts again after its process has re-executed itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restart {
    /// The node starts when no injected crash is active.
    AfterCrashFault,
    /// The node also waits until the injected full disk ends.
    AfterFullDisk,
}

#[derive(Default)]
enum Listener {
    Bound(TcpListener),
    Serving(HttpServer),
    #[default]
    Closed,
}

impl AdminPort {
    /// Binds the listener and restores the faults that have not expired.
    pub async fn open(
        config: &NodeConfig,
        check_config: Option<ConfigCheck>,
    ) -> anyhow::Result<Self> {
        let metrics = MetricsPage::install();
        let listener = process::bind(config.listen_admin).await?;
        let audit = config.audit.as_ref().map(AuditLog::open).transpose()?;
        let switch = Switch::new();
        let options = fault_options(config, check_config);
        let faults = Arc::new(Faults::open(options, switch.clone(), audit.clone()));
        let handover = restart::inherited_handover();
        let is_resuming = handover.is_some() || !faults.list().faults.is_empty();
        let handover = handover.unwrap_or_default();
        let keys = KnownKeys::new(config.cluster_secret.as_ref());
        keys.learn(&handover.identities);
        let backend = Backend { node: OnceLock::new(), faults: faults.clone(), handover, keys };
        let mut tasks = JoinSet::new();
        tasks.spawn(faults.clone().expire());
        if let Some(tls) = config.tls.tls.clone() {
            tasks.spawn(certificate_watch::follow(tls));
        }
        if let Some(audit) = audit.clone() {
            let mut hangups = process::hangups()?;
            tasks.spawn(async move {
                while hangups.recv().await.is_some() {
                    audit.reopen();
                }
            });
        }
        Ok(AdminPort {
            switch,
            audit,
            faults,
            is_resuming,
            local: listener.local_addr()?,
            metrics,
            backend: Arc::new(backend),
            listener: Mutex::new(Listener::Bound(listener)),
            _tasks: tasks,
        })
    }

    pub fn local(&self) -> SocketAddr {
        self.local
    }

    /// Begins to serve requests, unless it already does.
    pub fn serve(&self, config: &NodeConfig) -> anyhow::Result<()> {
        let mut state = self.listener.lock().unwrap_or_else(PoisonError::into_inner);
        *state = match std::mem::take(&mut *state) {
            Listener::Bound(listener) => {
                let backend = self.backend.clone();
                let keys = self.backend.clone();
                let scan_checker = self.backend.clone();
                let nonces = self.backend.clone();
                let guard = Guard::new(config.cluster_secret.clone());
                let edge =
                    AdminHandler::new(backend, guard, self.metrics.clone(), self.switch.clone())
                        .with_signatures(Signatures::for_operators(Arc::new(move |id| {
                            keys.key(id)
                        })))
                        .with_nonce_rule(Arc::new(move || nonces.requires_nonces()))
                        .with_scan_check(Arc::new(move |sender, table, index| {
                            scan_checker.check_scan(sender, table, index)
                        }))
                        .with_audit(self.audit.clone())
                        .with_config(config.redacted())
                        .with_faults(self.faults.clone());
                let tls = config.tls.for_admin();
                let limits = ListenLimits::for_admin();
                let server =
                    HttpServer::start_with(listener, tls, Switch::new(), limits, Arc::new(edge));
                Listener::Serving(server.context("cannot start the admin listener")?)
            }
            other => other,
        };
        Ok(())
    }

    /// Routes admin requests and faults to a node that has started, and lets it expire metric series.
    pub fn attach(&self, node: &Arc<Node>) {
        self.faults.attach(Arc::new(Host(Arc::clone(node))));
        self.backend.node.get_or_init(|| Arc::clone(node));
        let node = Arc::downgrade(node);
        self.metrics.retain(move |series| {
            node.upgrade()
                .is_none_or(|node| meridian_node::has_metric_subject(&node.context, series))
        });
    }

    /// Waits until no fault keeps the node down.
    pub async fn wait_until_up(&self) {
        if let Some(active) = self.backend.blocking_fault() {
            tracing::warn!(
                id = active.fault.id,
                "only the admin port is open until the fault ends"
            );
        }
        self.faults.wait_until(|_| self.backend.blocking_fault().is_none()).await;
    }

    pub async fn wait_for_crash(&self) {
        self.faults.wait_until(|faults| faults.find(&FaultKind::Crash).is_some()).await;
    }

    /// Re-executes the process once the request that injected the crash has received its response. Returns only on
    /// failure.
    pub async fn crash(&self, restart: Restart) -> anyhow::Error {
        self.close(CRASH_GRACE, CRASH_GRACE).await;
        let identities = match self.backend.node.get() {
            Some(node) => node.context.control.global_state().identities().clone(),
            None => self.backend.handover.identities.clone(),
        };
        let requires_nonces = self.backend.requires_nonces();
        let waits_for_disk = restart == Restart::AfterFullDisk;
        let Err(error) = restart::exec(&Handover { identities, requires_nonces, waits_for_disk });
        anyhow::Error::new(error).context("the process cannot re-execute itself; start it again")
    }

    pub async fn stop(&self) {
        self.close(Duration::ZERO, AUDIT_TIMEOUT).await;
    }

    async fn close(&self, grace: Duration, audit_timeout: Duration) {
        let listener =
            std::mem::take(&mut *self.listener.lock().unwrap_or_else(PoisonError::into_inner));
        if let Listener::Serving(server) = listener {
            server.stop(grace).await;
        }
        if let Some(audit) = &self.audit {
            audit.settle(audit_timeout).await;
        }
    }
}

fn fault_options(config: &NodeConfig, check_config: Option<ConfigCheck>) -> FaultOptions {
    let region = config.region.clone();
    let zone = config.zone.clone();
    FaultOptions {
        location: Location { node: config.node_id, region, zone },
        allow_faults: config.allow_faults,
        is_playground: launch::is_playground(),
        data_dir: (config.engine != EngineChoice::Memory).then(|| config.data_dir.clone()),
        check_config,
    }
}

/// Forwards admin calls to the node once it runs. Until then, each call fails with the reason why the node is down.
struct Backend {
    node: OnceLock<Arc<Node>>,
    faults: Arc<Faults>,
    handover: Handover,
    /// The access keys that the previous process passed on in `handover`.
    keys: KnownKeys,
}

impl Backend {
    fn key(&self, id: &str) -> Result<Option<Arc<KnownKey>>, String> {
        match self.node() {
            Ok(node) => node.identities.access_key(id),
            Err(_) => self.keys.key(id).map(Some).ok_or_else(|| {
                "the node is not running and does not know this access key".to_owned()
            }),
        }
    }

    fn requires_nonces(&self) -> bool {
        self.node
            .get()
            .map_or(self.handover.requires_nonces, |node| node.identities.requires_nonces())
    }

    fn check_scan(
        &self,
        sender: &meridian_api::Sender,
        table: &str,
        index: Option<&str>,
    ) -> Result<(), String> {
        let node = self.node()?;
        let checked =
            meridian_api::check_scan(node, &node.context.options.region, sender, table, index);
        checked.map_err(|error| error.message().unwrap_or_default().to_owned())
    }

    /// The fault that keeps the node from starting.
    fn blocking_fault(&self) -> Option<ActiveFault> {
        let disk = self.faults.find(&FaultKind::FullDisk).filter(|_| self.handover.waits_for_disk);
        self.faults.find(&FaultKind::Crash).or(disk)
    }

    fn node(&self) -> Result<&Node, String> {
        self.node.get().map(Arc::as_ref).ok_or_else(|| match self.blocking_fault() {
            Some(ActiveFault { fault: Fault { id, kind, .. }, remaining_ms }) => format!(
                "the node is down for another {} s because of fault {id} ({kind}); `meridian admin fault stop \
                 {id}` ends it now",
                remaining_ms.unwrap_or_default().div_ceil(1000)
            ),
            None => "the node is starting".to_owned(),
        })
    }
}

#[async_trait]
impl AdminBackend for Backend {
    async fn ready(&self) -> Result<(), String> {
        self.node()?.ready()
    }

    async fn region_ready(&self) -> Result<(), String> {
        self.node()?.region_ready().await
    }

    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        AdminBackend::call(self.node().map_err(AdminError::Unavailable)?, call).await
    }
}

struct Host(Arc<Node>);

#[async_trait]
impl FaultHost for Host {
    fn apply(&self, faults: &[Fault]) {
        self.0.faults.set_faults(faults);
    }

    async fn check(&self, fault: &Fault) -> Result<(), AdminError> {
        self.0.faults.check_fault(fault).await
    }

    fn members(&self) -> Vec<Member> {
        self.0.faults.members()
    }
}
