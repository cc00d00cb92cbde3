//! The web console. It renders pages on the server, from the admin and DynamoDB APIs of a cluster.
//!
//! # Invariants
//!
//! - Every call that a browser causes carries the credentials of that browser's session. Polled data and its
//!   history are shared, and are shown only to sessions that have the permission `read`.
//! - A GET request changes nothing in the cluster.
//! - No page waits for a node that is known to be down.
//!
//! `web` checks and routes requests, `access` holds sessions and permissions, `monitor` polls the cluster, `pages`
//! renders, and `actions` makes changes. Tested beside the code, and with a browser by `tests/console`.

mod access;
mod actions;
mod api;
mod app;
mod command_line;
mod item_json;
mod jobs;
mod monitor;
mod options;
mod pages;
mod parameters;
mod reports;
mod scenarios;
mod visit;
mod web;

pub use options::{Options, Owner, Source};

use anyhow::{Context as _, ensure};
use app::App;
use meridian_client::tls::Encryption;
use meridian_server::certificate_watch;
use meridian_server::listener::{HttpServer, ListenLimits};
use meridian_transport::Switch;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Longest wait for running commands when the console stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(180);

/// A running console.
pub struct Console {
    app: Arc<App>,
    url: String,
    server: HttpServer,
    /// The background tasks, which end when the console is dropped.
    _tasks: JoinSet<()>,
}

impl Console {
    /// Fails if the options are unsafe for the address of the listener.
    pub async fn start(listener: TcpListener, options: Options) -> anyhow::Result<Console> {
        let address = listener.local_addr()?;
        let app = Arc::new(App::new(options, address)?);
        if !address.ip().is_loopback() {
            check_exposure(&app, address).await?;
        } else if let Some(name) = app.options.public_host()
            && let Err(error) = access::probes::all_require_keys(&app.monitor.cluster()).await
        {
            meridian_client::stderr::line(format_args!(
                "warning: --host {name} lets a proxy serve the console to other machines. Until the cluster \
                 requires access keys, only the token in the URL below gives access: {error}"
            ));
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&app.monitor).run());
        let encryption = app.options.tls.clone().map(|tls| {
            tasks.spawn(certificate_watch::follow(tls.clone()));
            Encryption { tls, is_required: true }
        });
        let site = Arc::new(web::Site(Arc::clone(&app)));
        let limits = ListenLimits::for_admin();
        let server = HttpServer::start_with(listener, encryption, Switch::new(), limits, site)
            .context("cannot start the console's HTTP server")?;
        let host = match app.options.hosts.first() {
            Some(name) => format!("{name}:{}", address.port()),
            None => address.to_string(),
        };
        let mut url = format!("{}://{host}/", app.scheme());
        if let Some(token) = app.sessions.issue_token(&app.monitor.cluster()).await {
            url += &format!("?token={token}");
        }
        Ok(Console { app, url, server, _tasks: tasks })
    }

    /// The console's URL. It contains the one-time token if the cluster needs credentials.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Interrupts a running drill, and waits until all commands have ended or `stop_waiting` completes.
    pub async fn stop(self, stop_waiting: impl Future<Output = ()>) {
        self.server.stop(Duration::ZERO).await;
        if let Some(drill) = self.app.jobs.running_drill() {
            drill.interrupt();
        }
        let finished = async {
            for job in self.app.jobs.list().into_iter().filter(|job| job.is_running()) {
                meridian_client::stderr::line(format_args!(
                    "waiting for: {}",
                    job.description.title
                ));
                job.wait().await;
            }
        };
        tokio::select! {
            _ = tokio::time::timeout(STOP_TIMEOUT, finished) => {}
            () = stop_waiting => {}
        }
    }
}

async fn check_exposure(app: &App, address: SocketAddr) -> anyhow::Result<()> {
    ensure!(
        app.options.tls.is_some(),
        "{address} is not a loopback address, so the console requires TLS: specify --tls-cert and --tls-key"
    );
    ensure!(
        !address.ip().is_unspecified() || !app.options.hosts.is_empty(),
        "specify --host for each name or address that browsers use to reach {address}"
    );
    access::probes::all_require_keys(&app.monitor.cluster()).await.with_context(|| {
        format!("{address} is not a loopback address, so the cluster must require access keys")
    })
}
