//! `meridian console`, and the console that `dev` and `playground` start.
//!
//! Tested by `tests/console`.

use anyhow::{Context as _, ensure};
use clap::Args;
use meridian_client::stderr;
use meridian_client::tls::{Tls, TlsFiles};
use meridian_config::LogFormat;
use meridian_config::logging;
use meridian_console::{Console, Options, Owner, Source};
use meridian_drill::GlobalOptions;
use meridian_drill::workload::sample::Sample;
use meridian_server::process;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use tokio::net::TcpListener;

/// Arguments of `console`.
#[derive(Debug, Args)]
pub struct ConsoleArgs {
    /// Listen address; port 0 selects a free port. Any but a loopback address requires TLS and access keys.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// A name or address that browsers use for the console, besides the listen address; may be repeated.
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    host: Vec<String>,
    /// Serve HTTPS with this certificate.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The cluster secret, which records the history and which the one-time token grants [default: $MERIDIAN_ADMIN_SECRET_FILE].
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// An access key to use instead, as printed by `admin key add --output json`.
    #[arg(long, value_name = "FILE", conflicts_with = "cluster_secret_file")]
    pub access_key_file: Option<PathBuf>,
    /// The directory in which the reports of drills are kept.
    #[arg(long, value_name = "DIR", default_value = "drill-reports")]
    reports: PathBuf,
    /// A directory of scenario files to offer in addition to the shipped ones.
    #[arg(long, value_name = "DIR")]
    scenarios: Option<PathBuf>,
}

/// The console of `dev` and `playground`.
#[derive(Debug, Clone, Default, Args)]
pub struct EmbeddedArgs {
    /// Loopback address of the web console [default: a free port].
    #[arg(long, value_name = "ADDRESS", value_parser = parse_loopback_address)]
    listen_console: Option<SocketAddr>,
    /// Do not start the web console.
    #[arg(long, conflicts_with = "listen_console")]
    no_console: bool,
}

fn parse_loopback_address(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse::<SocketAddr>().map_err(|error| error.to_string())?;
    let advice = "it must be a loopback address; for others, use `meridian console` with TLS and access keys";
    if address.ip().is_loopback() { Ok(address) } else { Err(advice.to_owned()) }
}

fn host_name(text: &str) -> Result<String, String> {
    match text.parse::<std::net::Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]")),
        Err(_)
            if !text.is_empty()
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) =>
        {
            Ok(text.to_owned())
        }
        Err(_) => Err("give a host name or an IP address, without a scheme or a port".to_owned()),
    }
}

pub async fn run(
    args: ConsoleArgs,
    globals: &GlobalOptions,
    certificate: Option<(PathBuf, PathBuf)>,
) -> anyhow::Result<()> {
    logging::start(LogFormat::Text, "warn");
    let file = globals
        .cluster
        .clone()
        .context("no cluster is specified; give --cluster FILE, or set MERIDIAN_CLUSTER")?;
    for file in [Some(&file), args.cluster_secret_file.as_ref(), args.access_key_file.as_ref()]
        .into_iter()
        .flatten()
    {
        ensure!(
            file.is_file() || !file.exists(),
            "{} must be a regular file, because it is read repeatedly",
            file.display()
        );
    }
    let read_tls = |(certificate, key)| Tls::read(TlsFiles { certificate, key, authority: None });
    let options = Options {
        source: Source::File(file),
        owner: Owner {
            secret_file: args.cluster_secret_file,
            access_key_file: args.access_key_file,
            certificate,
        },
        is_protected: None,
        is_playground: false,
        sample: None,
        reports: args.reports,
        scenarios: args.scenarios,
        hosts: args.host,
        tls: args.tls_cert.zip(args.tls_key).map(read_tls).transpose()?,
    };
    let console = print_url(Console::start(process::bind(args.listen).await?, options).await?);
    process::termination_signal().await?;
    console.stop(async { drop(process::termination_signal().await) }).await;
    Ok(())
}

/// Prints the console's URL on stderr.
pub fn print_url(console: Console) -> Console {
    stderr::line(format_args!("console {}", console.url()));
    console
}

/// A console whose port is bound, and whose cluster is still starting.
pub struct Embedded {
    listener: TcpListener,
    is_protected: bool,
    reports: PathBuf,
}

impl Embedded {
    /// None with `--no-console`. `is_protected` says whether the cluster requires access keys.
    pub async fn bind(
        args: &EmbeddedArgs,
        is_protected: bool,
        data_dir: &Path,
    ) -> anyhow::Result<Option<Embedded>> {
        if args.no_console {
            return Ok(None);
        }
        let listener =
            process::bind(args.listen_console.unwrap_or((Ipv4Addr::LOCALHOST, 0).into())).await?;
        Ok(Some(Embedded { listener, is_protected, reports: data_dir.join("reports") }))
    }

    /// Starts the console. A `Source::File` means that the cluster is a playground.
    pub async fn start(
        self,
        mut source: Source,
        sample: Option<Sample>,
    ) -> anyhow::Result<Console> {
        if let Source::File(file) = &mut source {
            *file = relative_to_working_directory(file);
        }
        let options = Options {
            is_playground: matches!(source, Source::File(_)),
            source,
            sample,
            owner: Owner::default(),
            is_protected: Some(self.is_protected),
            reports: relative_to_working_directory(&self.reports),
            scenarios: None,
            hosts: Vec::new(),
            tls: None,
        };
        Console::start(self.listener, options).await
    }
}

/// Makes a path below the working directory relative, to shorten the commands that the console displays.
fn relative_to_working_directory(path: &Path) -> PathBuf {
    let relative = std::env::current_dir().ok().and_then(|base| path.strip_prefix(base).ok());
    relative.filter(|rest| !rest.to_string_lossy().starts_with('-')).unwrap_or(path).to_owned()
}

/// The URL at which this machine reaches a listener.
pub fn local_url(mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        let is_v4 = address.is_ipv4();
        address.set_ip(if is_v4 {
            Ipv4Addr::LOCALHOST.into()
        } else {
            std::net::Ipv6Addr::LOCALHOST.into()
        });
    }
    format!("http://{address}")
}
