//! The routers of a playground: one within its own process or, with a layout, one child process in each data region.
//!
//! # Invariants
//!
//! - A region's router runs while a node of that region does. It is killed when the last one has ended.
//! - Clients have one address in either case. With a layout, it is that of a load balancer.
//!
//! Tested by `tests/operations/drills/test_layout_playgrounds.py`.

use super::balancer::{self, Backend};
use super::child::ChildProcess;
use super::preferred_or_ephemeral_address;
use super::ready::READY_TIMEOUT;
use super::shape::{RouterSlot, loopback_address};
use super::supervisor::{RegionProcesses, RouterAddresses, Supervisor, write_config};
use anyhow::Context;
use meridian_admin::client::AdminClient;
use meridian_config::{RouterConfig, TlsConfig};
use meridian_router::Router;
use meridian_server::process;
use rustix::process::Signal;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The interval between the load balancer's health checks.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a router that has ended without its region is started again.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);

/// Dropping this stops the routers.
pub(super) struct Routers {
    pub(super) addresses: RouterAddresses,
    _embedded: Option<Router>,
    _tasks: JoinSet<()>,
}

impl Routers {
    /// Starts the routers, and waits until they can forward requests.
    pub(super) async fn start(
        supervisor: &Arc<Supervisor>,
        latency: Duration,
        tls: TlsConfig,
    ) -> anyhow::Result<Routers> {
        let mut config = supervisor.shape().router_config(supervisor.folder(), latency);
        config.tls = tls;
        match supervisor.shape().layout {
            Some(_) => Routers::start_in_regions(supervisor, &config).await,
            None => Routers::start_embedded(config).await,
        }
    }

    async fn start_embedded(config: RouterConfig) -> anyhow::Result<Routers> {
        let router = Router::start(config).await?;
        let ready = timeout(READY_TIMEOUT, router.ready()).await;
        ready.with_context(|| format!("the router found no node within {READY_TIMEOUT:?}"))?;
        let addresses = RouterAddresses {
            clients: router.local(),
            regional: router.local_regional(),
            admins: vec![router.local_admin()],
        };
        Ok(Routers { addresses, _embedded: Some(router), _tasks: JoinSet::new() })
    }

    async fn start_in_regions(
        supervisor: &Arc<Supervisor>,
        config: &RouterConfig,
    ) -> anyhow::Result<Routers> {
        let shape = supervisor.shape();
        let clients = process::bind(config.listen).await?;
        let regional =
            process::bind(preferred_or_ephemeral_address(shape.router_port() + 1)).await?;
        let mut tasks = JoinSet::new();
        let mut routers = Vec::new();
        for slot in shape.regional_routers() {
            let router = Arc::new(RegionRouter::configure(supervisor, slot, config.clone())?);
            tasks.spawn(router.clone().follow_region(supervisor.clone()));
            routers.push(router);
        }
        for router in &routers {
            router.await_ready().await?;
        }
        let addresses = RouterAddresses {
            clients: clients.local_addr()?,
            regional: Some(regional.local_addr()?),
            admins: routers.iter().map(|router| loopback_address(router.slot.admin)).collect(),
        };
        tasks.spawn(balancer::serve(
            clients,
            routers.iter().map(|it| it.backend(it.slot.client)).collect(),
        ));
        tasks.spawn(balancer::serve(
            regional,
            routers.iter().map(|it| it.backend(it.slot.regional)).collect(),
        ));
        Ok(Routers { addresses, _embedded: None, _tasks: tasks })
    }
}

struct RegionRouter {
    slot: RouterSlot,
    config_file: PathBuf,
    is_ready: Arc<AtomicBool>,
}

struct KilledOnDrop(ChildProcess);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        self.0.signal(Signal::KILL);
    }
}

impl RegionRouter {
    /// Writes the router's configuration.
    fn configure(
        supervisor: &Supervisor,
        slot: RouterSlot,
        mut config: RouterConfig,
    ) -> anyhow::Result<RegionRouter> {
        let folder = supervisor.folder().join("routers").join(&slot.region);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        config.listen = loopback_address(slot.client);
        config.listen_regional = Some(loopback_address(slot.regional));
        config.listen_admin = loopback_address(slot.admin);
        config.state_file = Some(folder.join("state.json"));
        let region = supervisor.shape().layout_region(&slot.region);
        let config_file = folder.join("router.toml");
        write_config(&config_file, config.to_toml(), region.and_then(|it| it.router_settings))?;
        Ok(RegionRouter { slot, config_file, is_ready: Arc::default() })
    }

    fn backend(&self, port: u16) -> Backend {
        Backend { address: loopback_address(port), is_ready: self.is_ready.clone() }
    }

    async fn await_ready(&self) -> anyhow::Result<()> {
        let ready = async {
            while !self.is_ready.load(Ordering::Relaxed) {
                sleep(HEALTH_INTERVAL).await;
            }
        };
        timeout(READY_TIMEOUT, ready).await.with_context(|| {
            let log =
                std::fs::read_to_string(self.config_file.with_extension("log")).unwrap_or_default();
            format!(
                "the router of {} is not ready after {READY_TIMEOUT:?}; its log ends with:\n{}",
                self.slot.region,
                log.lines().last().unwrap_or_default()
            )
        })
    }

    async fn follow_region(self: Arc<Self>, supervisor: Arc<Supervisor>) {
        let region = self.slot.region.as_str();
        loop {
            supervisor.await_region(region, RegionProcesses::Running).await;
            let outcome = self.run(&supervisor).await;
            self.is_ready.store(false, Ordering::Relaxed);
            if let Err(error) = outcome {
                tracing::warn!(region, error = format!("{error:#}"), "restarting a router");
                sleep(RESTART_BACKOFF).await;
            }
        }
    }

    /// Runs the router until its region has ended. Fails if the router ends first.
    async fn run(&self, supervisor: &Supervisor) -> anyhow::Result<()> {
        let router = KilledOnDrop(supervisor.launch("router", &self.config_file).await?);
        tokio::select! {
            () = supervisor.await_region(&self.slot.region, RegionProcesses::Ended) => {}
            how = router.0.wait() => anyhow::bail!("it ended with {how}"),
            never = self.check_health(supervisor) => never,
        }
        router.0.signal(Signal::KILL);
        // Its successor needs the ports.
        router.0.wait().await;
        Ok(())
    }

    async fn check_health(&self, supervisor: &Supervisor) -> ! {
        let url = supervisor.url(loopback_address(self.slot.admin));
        let admin = AdminClient::new(&url, None, HEALTH_TIMEOUT);
        loop {
            self.is_ready.store(admin.get_succeeds("/health/ready").await, Ordering::Relaxed);
            sleep(HEALTH_INTERVAL).await;
        }
    }
}
