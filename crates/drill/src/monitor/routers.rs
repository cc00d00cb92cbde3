//! The routers between which the monitor fails over, as a client behind a load balancer does.
//!
//! # Invariants
//!
//! - The monitor stays with a router until that one is not ready and another is.
//! - A request goes to a second router only if it was not sent to the first.
//!
//! Tested below, and by `monitor/tests.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::Client;
use tokio::time::{sleep, timeout};

use crate::cluster::admin::Admin;

const HEALTH_INTERVAL: Duration = Duration::from_millis(200);
const HEALTH_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Routers {
    /// The URLs for clients, beginning with the cluster file's `router`.
    urls: Vec<String>,
    /// The admin URL of each; empty if the cluster file has none.
    admin_urls: Vec<String>,
    current: Arc<AtomicUsize>,
}

impl Routers {
    /// Only the cluster file's `router`.
    pub(super) fn first_of(cluster: &Cluster) -> Routers {
        Routers {
            urls: vec![cluster.router.clone()],
            admin_urls: Vec::from_iter(cluster.router_admin.clone()),
            current: Arc::default(),
        }
    }

    /// A load balancer, which chooses the router or the region itself.
    pub(super) fn behind(url: String) -> Routers {
        Routers { urls: vec![url], admin_urls: Vec::new(), current: Arc::default() }
    }

    /// Whether the URL may be that of a load balancer, which moves clients without a handover.
    pub(super) fn is_balanced(&self) -> bool {
        self.admin_urls.is_empty()
    }

    /// Asks the other routers of the cluster file for their ports, and warns about those that do not tell.
    pub(super) async fn discover(cluster: &Cluster) -> Routers {
        let mut routers = Routers::first_of(cluster);
        let Some(first) = &cluster.router_admin else { return routers };
        for admin_url in cluster.router_admins.iter().filter(|url| *url != first) {
            match client_url(cluster, admin_url).await {
                Ok(url) => routers.add(url, admin_url.clone()),
                Err(error) => meridian_client::stderr::line(format!(
                    "warning: the monitor will not fail over to the router at {admin_url}, so it may report longer \
                     outages than clients see: {error:#}. Start it with --cluster-secret-file while every router runs"
                )),
            }
        }
        routers
    }

    pub(super) fn add(&mut self, url: String, admin_url: String) {
        self.urls.push(url);
        self.admin_urls.push(admin_url);
    }

    pub(super) fn describe(&self) -> String {
        self.urls.join(", ")
    }

    pub(super) fn client(&self, call_timeout: Duration) -> anyhow::Result<Client> {
        Client::of_any(&self.urls, Arc::clone(&self.current), call_timeout)
    }

    /// The admin URL of the router that is in use.
    pub(super) fn admin_url(&self) -> Option<&String> {
        self.admin_urls.get(self.current.load(Ordering::Relaxed))
    }

    /// Changes to another router whenever the current one is not ready. Returns at once if there is no other.
    pub(super) async fn follow_health(self) {
        let admins: Result<Vec<Admin>, _> =
            self.admin_urls.iter().map(|url| Admin::new(url, None)).collect();
        let Ok(admins) = admins else { return };
        while admins.len() > 1 {
            sleep(HEALTH_INTERVAL).await;
            let current = self.current.load(Ordering::Relaxed);
            let ready = join_all(admins.iter().map(is_ready)).await;
            if !ready[current]
                && let Some(next) = ready.iter().position(|is_ready| *is_ready)
            {
                self.current.store(next, Ordering::Relaxed);
            }
        }
    }
}

async fn is_ready(admin: &Admin) -> bool {
    timeout(HEALTH_TIMEOUT, admin.get_succeeds("/health/ready")).await.unwrap_or(false)
}

async fn client_url(cluster: &Cluster, admin_url: &str) -> anyhow::Result<String> {
    let admin = Admin::new(admin_url, cluster.secret.as_ref())?;
    let status = admin.send(&calls::router_status()).await?;
    let port = status.client_port.context("it does not report its port for clients")?;
    url_like(&cluster.router, admin_url, port)
}

/// The URL with the scheme of `first_url`, the host of `admin_url`, and `port`.
fn url_like(first_url: &str, admin_url: &str, port: u16) -> anyhow::Result<String> {
    let first: http::Uri = first_url.parse()?;
    let admin: http::Uri = admin_url.parse()?;
    let scheme = first.scheme_str().unwrap_or("http");
    let host = admin.host().context("its URL has no host")?;
    Ok(format!("{scheme}://{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_serves_clients_on_the_host_of_its_admin_listener() {
        assert_eq!(url_like("http://a:80", "https://b:81/", 82).unwrap(), "http://b:82");
        assert_eq!(url_like("https://a", "http://[::1]:81", 82).unwrap(), "https://[::1]:82");
    }
}
