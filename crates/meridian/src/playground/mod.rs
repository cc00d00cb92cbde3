//! `meridian playground`: several regions on this machine, as child processes.
//!
//! # Invariants
//!
//! - The playground reports that it is ready only when both control groups and every partition have a leader in
//!   every region and the router responds.
//! - The playground outlives its nodes.
//! - If the data is kept, a drill that the console is running undoes its changes before the nodes stop.
//! - A data directory holds one cluster, which resumes when a playground is started in that directory again.
//!
//! `shape` plans the topology, `child` manages one process, `supervisor` manages the nodes, and `routers` the routers.

mod args;
mod balancer;
mod banner;
mod child;
mod ready;
mod routers;
mod shape;
mod supervisor;
mod triggers;

pub use args::PlaygroundArgs;

use crate::console::{Embedded, print_url};
use crate::dev;
use crate::output::{Output, shell_word};
use crate::selection::{self, Sources};
use anyhow::Context;
use child::ChildProcess;
use meridian_client::tls::{Part, Role, Trust};
use meridian_config::logging;
use meridian_config::{LogFormat, TlsConfig};
use meridian_console::{Console, Source};
use meridian_drill::workload::sample::Sample;
use meridian_drill::{GlobalOptions, errln};
use meridian_server::admin::{AdminHandler, Guard};
use meridian_server::listener::{HttpServer, ListenLimits};
use meridian_server::metering::MetricsPage;
use meridian_server::process;
use meridian_transport::Switch;
use routers::Routers;
use shape::{Shape, loopback_address};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use supervisor::Supervisor;
use tokio::sync::{mpsc, oneshot};

/// The data directory. A temporary one is removed on exit.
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
        let absolute_path =
            std::path::absolute(named).context("cannot resolve the data directory")?;
        Ok(Folder::Named(absolute_path))
    }

    fn path(&self) -> &Path {
        match self {
            Folder::Named(path) => path,
            Folder::Temporary(folder) => folder.path(),
        }
    }
}

/// Runs a playground until it is asked to stop.
pub async fn run(args: &PlaygroundArgs, globals: &GlobalOptions) -> anyhow::Result<()> {
    // A program that starts a playground keeps its log, whereas a person needs to find the banner.
    let filter = if globals.output == Output::Json { "info" } else { dev::QUIET_LOG };
    logging::start(LogFormat::Text, filter);
    meridian_drill::cli::quick_build::print_quick_build_notice();
    let folder = Folder::new(args.data_dir.as_ref())?;
    let shape = Shape::of(args, folder.path())?;
    shape.store(folder.path())?;
    // Validate the file here too, so that an error is reported once instead of by every node.
    args.credentials.as_deref().map(dev::credentials).transpose()?;
    let credentials = args.credentials.as_ref().map(std::path::absolute).transpose()?;
    let (supervisor, exits) = Supervisor::new(shape, folder.path(), args, credentials)?;
    let supervisor = Arc::new(supervisor);
    let (started, mut console) = oneshot::channel::<Console>();
    let mut has_second_signal = false;
    // The router and the control listener keep running meanwhile, because a drill needs them to undo its changes.
    let stop = async {
        let signal = process::termination_signal().await?;
        tracing::info!(signal, "stopping the playground");
        if let (Ok(console), Folder::Named(_)) = (console.try_recv(), &folder) {
            console
                .stop(async { has_second_signal = process::termination_signal().await.is_ok() })
                .await;
        }
        anyhow::Ok(())
    };
    let outcome = tokio::select! {
        outcome = start_and_supervise(args, globals, supervisor.clone(), exits, started) => outcome,
        stopped = stop => stopped,
    };
    let second_signal = async {
        // A second signal cuts the graceful shutdown short.
        if !has_second_signal {
            let _ = process::termination_signal().await;
        }
    };
    supervisor.stop(second_signal).await;
    if let Folder::Temporary(folder) = folder {
        folder.close().context("cannot remove the temporary directory")?;
    }
    outcome
}

/// Starts the nodes, the router and the console, and then supervises the nodes indefinitely.
async fn start_and_supervise(
    args: &PlaygroundArgs,
    globals: &GlobalOptions,
    supervisor: Arc<Supervisor>,
    exits: mpsc::Receiver<(u64, ChildProcess)>,
    started: oneshot::Sender<Console>,
) -> anyhow::Result<()> {
    let shape = supervisor.shape().clone();
    let is_protected = args.require_access_keys || args.credentials.is_some();
    let folder = supervisor.folder().to_owned();
    let console = Embedded::bind(&args.console, is_protected, &folder).await?;
    check_ports_are_free(&shape)?;
    let tls = supervisor.tls(Role::Router.name(), Part::Role(Role::Router))?;
    if let Some(authority) = &tls.authority_file {
        Trust::install(Some(authority), None).map_err(anyhow::Error::msg)?;
    }
    supervisor.start_all().await?;
    ready::bootstrap(&supervisor).await?;
    ready::wait(&supervisor).await?;
    ready::declare_witness(&supervisor).await?;
    triggers::apply(&supervisor).await?;
    let routers = Routers::start(&supervisor, args.latency, tls.clone()).await?;
    let control = start_control_listener(&shape, supervisor.clone(), &tls).await?;
    let cluster = supervisor.publish(&routers.addresses, control.local()).await?;
    let sample = if is_protected { None } else { Some(Sample::new(&cluster.router)?) };
    if args.sample
        && let Some(sample) = &sample
    {
        sample.start().await?;
    }
    let mut console_url = None;
    if let Some(console) = console {
        let mut console = console.start(Source::File(supervisor.cluster_file()), sample).await?;
        if globals.output == Output::Json {
            console = print_url(console);
        }
        console_url = Some(console.url().to_owned());
        // Fails only if the playground is stopping.
        let _ = started.send(console);
    }
    let _registration = selection::register("playground", &cluster.router, &folder);
    let banner = banner::Banner {
        cluster: &cluster,
        supervisor: &supervisor,
        folder: &folder,
        console_url: console_url.as_deref(),
        authority: tls.authority_file.as_deref(),
        is_protected,
        has_sample: args.sample,
    };
    crate::output::print_result(globals.output, &serde_json::to_value(&cluster)?, |_| {
        banner.text()
    });
    tokio::select! {
        result = log_unexpected_exits(&supervisor, exits, globals.output) => result,
        never = triggers::report(&supervisor) => never,
    }
}

/// Starts the control listener, which serves requests to restart nodes.
async fn start_control_listener(
    shape: &Shape,
    supervisor: Arc<Supervisor>,
    tls: &TlsConfig,
) -> anyhow::Result<HttpServer> {
    let listener = process::bind(preferred_or_ephemeral_address(shape.base_port + 290)).await?;
    let handler =
        AdminHandler::new(supervisor, Guard::new(None), MetricsPage::install(), Switch::new());
    let limits = ListenLimits::for_admin();
    HttpServer::start_with(listener, tls.for_admin(), Switch::new(), limits, Arc::new(handler))
        .context("cannot open the control listener")
}

/// The local address with this port if the port is free, or else with port 0.
fn preferred_or_ephemeral_address(port: u16) -> SocketAddr {
    let preferred = loopback_address(port);
    if TcpListener::bind(preferred).is_ok() { preferred } else { loopback_address(0) }
}

/// Fails if any port is in use, with an error that lists those ports.
fn check_ports_are_free(shape: &Shape) -> anyhow::Result<()> {
    let node_ports = shape.nodes().flat_map(|s| [s.ports.client, s.ports.admin, s.ports.peer]);
    let router_ports = shape.regional_routers().flat_map(|it| [it.client, it.regional, it.admin]);
    let ports = node_ports.chain([shape.router_port()]).chain(router_ports);
    let taken: Vec<String> = ports
        .filter(|port| TcpListener::bind(loopback_address(*port)).is_err())
        .map(|port| port.to_string())
        .collect();
    if taken.is_empty() {
        return Ok(());
    }
    let running = Sources::from_environment().running();
    let is_on_port =
        |endpoint: &str| taken.iter().any(|port| endpoint.ends_with(&format!(":{port}")));
    let owner = match running.iter().find(|server| is_on_port(&server.endpoint)) {
        Some(server) => format!("your running `meridian {}`", server.name),
        None => "the `meridian dev` or other program that uses them".to_owned(),
    };
    anyhow::bail!(
        "these ports are in use: {}; stop {owner}, or choose others, as with --base-port {}",
        taken.join(", "),
        shape.base_port % 60_000 + 1000
    )
}

/// Logs each unexpected exit of a node process.
async fn log_unexpected_exits(
    supervisor: &Supervisor,
    mut exits: mpsc::Receiver<(u64, ChildProcess)>,
    output: Output,
) -> anyhow::Result<()> {
    while let Some((node, child)) = exits.recv().await {
        if supervisor.is_unexpected_exit(node, &child).await {
            let how = child.exit_status().unwrap_or_default();
            let folder = shell_word(&supervisor.folder().to_string_lossy());
            let command = format!("meridian admin node start {node} --cluster {folder}");
            match output {
                Output::Json => tracing::warn!(node, pid = child.pid(), how, command, "node ended"),
                Output::Text => errln!("Node {node} ended with {how}. To restart it: {command}"),
            }
        }
    }
    Ok(())
}
