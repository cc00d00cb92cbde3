//! `meridian playground`: several regions on this machine, as child processes.
//!
//! # Invariants
//!
//! - It says that it is ready only when both control groups and every partition have a leader in
//!   every region and the router answers.
//! - It outlives its nodes; its nodes never outlive it.
//! - If its data is kept, a drill of its console undoes its changes before the nodes stop.
//! - A data folder holds one cluster, which comes back when the playground is started there again.
//!
//! `shape` plans, `child` holds one process, `supervisor` all of them.

mod args;
mod child;
mod ready;
mod shape;
mod supervisor;
mod triggers;

pub use args::PlaygroundArgs;

use crate::console::Embedded;
use crate::dev;
use crate::output;
use anyhow::Context;
use child::Kept;
use meridian_client::cluster_file::Cluster;
use meridian_client::tls::{Part, Role, Trust};
use meridian_console::{Console, Source};
use meridian_drill::Shell;
use meridian_server::admin::{AdminEdge, Guard};
use meridian_server::config::{LogFormat, TlsConfig};
use meridian_server::listener::{HttpServer, ListenLimits};
use meridian_server::metering::MetricsPage;
use meridian_server::router::Router;
use meridian_server::{logging, process};
use meridian_transport::Switch;
use serde_json::json;
use shape::{Shape, local};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use supervisor::Supervisor;
use tokio::sync::{mpsc, oneshot};

/// How long the router waits for requests in flight at shutdown.
const ROUTER_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The folder of the data, removed when it is temporary.
enum Folder {
    Named(PathBuf),
    Temporary(tempfile::TempDir),
}

impl Folder {
    fn new(named: Option<&PathBuf>) -> anyhow::Result<Self> {
        let Some(named) = named else {
            let folder = tempfile::Builder::new().prefix("meridian-playground-").tempdir();
            return Ok(Folder::Temporary(folder.context("cannot create a temporary directory")?));
        };
        std::fs::create_dir_all(named)
            .with_context(|| format!("cannot create {}", named.display()))?;
        let whole = std::path::absolute(named).context("cannot resolve the data directory")?;
        Ok(Folder::Named(whole))
    }

    fn path(&self) -> &Path {
        match self {
            Folder::Named(path) => path,
            Folder::Temporary(folder) => folder.path(),
        }
    }
}

/// Runs a playground until it is asked to stop.
pub async fn run(args: &PlaygroundArgs, shell: &Shell) -> anyhow::Result<()> {
    logging::start(LogFormat::Text, "info");
    crate::serve::log_quick_build_notice();
    let folder = Folder::new(args.data_dir.as_ref())?;
    let shape = Shape::of(args, folder.path())?;
    shape.store(folder.path())?;
    // Read here too, so that a mistake is told once and not by nine nodes.
    args.credentials.as_deref().map(dev::credentials).transpose()?;
    let credentials = args.credentials.as_ref().map(std::path::absolute).transpose()?;
    let (supervisor, ended) = Supervisor::new(shape, folder.path(), args, credentials)?;
    let supervisor = Arc::new(supervisor);
    let (started, mut console) = oneshot::channel::<Console>();
    let mut is_hurried = false;
    // The router and the control listener keep running meanwhile, because a drill needs them to undo its changes.
    let stop = async {
        let signal = process::asked_to_stop().await?;
        tracing::info!(signal, "stopping the playground");
        if let (Ok(console), Folder::Named(_)) = (console.try_recv(), &folder) {
            console.stop(async { is_hurried = process::asked_to_stop().await.is_ok() }).await;
        }
        anyhow::Ok(())
    };
    let played = tokio::select! {
        played = play(args, shell, supervisor.clone(), ended, started) => played,
        stopped = stop => stopped,
    };
    let again = async {
        // A second request: hurry.
        if !is_hurried {
            let _ = process::asked_to_stop().await;
        }
    };
    supervisor.stop(again).await;
    if let Folder::Temporary(folder) = folder {
        folder.close().context("cannot remove the temporary directory")?;
    }
    played
}

/// Starts everything, then watches over it for ever.
async fn play(
    args: &PlaygroundArgs,
    shell: &Shell,
    supervisor: Arc<Supervisor>,
    ended: mpsc::Receiver<(u64, Kept)>,
    started: oneshot::Sender<Console>,
) -> anyhow::Result<()> {
    let shape = supervisor.shape().clone();
    let is_protected = args.require_access_keys || args.credentials.is_some();
    let folder = supervisor.cluster_file().with_file_name("");
    let console = Embedded::bind(&args.console, is_protected, &folder).await?;
    ports_are_free(&shape)?;
    let tls = supervisor.tls(Role::Router.name(), Part::Role(Role::Router))?;
    if let Some(authority) = &tls.authority_file {
        Trust::install(Some(authority), None).map_err(anyhow::Error::msg)?;
    }
    supervisor.start_all().await?;
    ready::found(&supervisor).await?;
    ready::wait(&supervisor).await?;
    ready::declare_witness(&supervisor).await?;
    triggers::apply(&supervisor).await?;
    let mut config = shape.router_config(&folder, args.latency);
    config.tls = tls.clone();
    let router = Router::start(config).await?;
    ready::router(&router).await?;
    let control = control(&shape, supervisor.clone(), &tls).await?;
    let cluster = supervisor.publish(&router, control.local()).await?;
    let mut console_url = None;
    if let Some(console) = console {
        let console = console.start(Source::File(supervisor.cluster_file())).await?;
        console_url = Some(console.url().to_owned());
        // Fails only if the playground is stopping.
        let _ = started.send(console);
    }
    announce(shell, &supervisor, &cluster, console_url.as_deref(), tls.authority_file.as_deref())?;
    let result = tokio::select! {
        result = watch(&supervisor, ended) => result,
        never = triggers::report(&supervisor) => match never {},
    };
    router.stop(ROUTER_STOP_TIMEOUT).await;
    result
}

/// The listener through which nodes are started again.
async fn control(
    shape: &Shape,
    supervisor: Arc<Supervisor>,
    tls: &TlsConfig,
) -> anyhow::Result<HttpServer> {
    let listener = process::bind(free_or_any(shape.base_port + 290)).await?;
    let edge = AdminEdge::new(supervisor, Guard::new(None), MetricsPage::install(), Switch::new());
    let limits = ListenLimits::for_admin();
    HttpServer::start_with(listener, tls.for_admin(), Switch::new(), limits, Arc::new(edge))
        .context("cannot open the control listener")
}

/// The port if it is free, else any.
fn free_or_any(port: u16) -> SocketAddr {
    let wanted = local(port);
    if TcpListener::bind(wanted).is_ok() { wanted } else { local(0) }
}

/// Fails naming every port that is in use.
fn ports_are_free(shape: &Shape) -> anyhow::Result<()> {
    let of_nodes = shape.nodes().flat_map(|s| [s.ports.client, s.ports.admin, s.ports.peer]);
    let ports = of_nodes.chain([shape.router_port()]);
    let taken: Vec<String> = ports
        .filter(|port| TcpListener::bind(local(*port)).is_err())
        .map(|port| port.to_string())
        .collect();
    anyhow::ensure!(taken.is_empty(), "these ports are in use: {}", taken.join(", "));
    Ok(())
}

fn announce(
    shell: &Shell,
    supervisor: &Supervisor,
    cluster: &Cluster,
    console_url: Option<&str>,
    authority: Option<&Path>,
) -> anyhow::Result<()> {
    let value = serde_json::to_value(cluster)?;
    output::result(shell.output, &value, |_| {
        let mut text = format!("router  {}\n", cluster.router);
        if let Some(url) = console_url {
            text.push_str(&format!("console {url}\n"));
        }
        for region in &cluster.regions {
            text.push_str(&format!("\n{}\n", region.name));
            for node in &region.nodes {
                text.push_str(&format!(
                    "  node {:<3} {}  admin {}\n",
                    node.id, node.endpoint, node.admin
                ));
            }
        }
        if let Some(file) = authority {
            text.push_str(&format!(
                "\nClients trust its certificates with AWS_CA_BUNDLE={}\n",
                file.display()
            ));
        }
        text + &format!("\n{}\nCtrl-C stops it.", supervisor.cluster_file().display())
    });
    Ok(())
}

/// Reports children that end, for ever.
async fn watch(
    supervisor: &Supervisor,
    mut ended: mpsc::Receiver<(u64, Kept)>,
) -> anyhow::Result<()> {
    while let Some((node, child)) = ended.recv().await {
        if supervisor.misses(node, &child).await {
            let how = child.ended().unwrap_or_default();
            let command = json!(format!(
                "meridian admin node start {node} --cluster {}",
                supervisor.cluster_file().display()
            ));
            tracing::warn!(node, pid = child.pid(), how, %command, "node ended");
        }
    }
    Ok(())
}
